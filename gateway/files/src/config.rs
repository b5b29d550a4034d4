//! The `[files]` section of the configuration.

use nostr_gateway_pipeline::{section, settings::Unit};
use nostr_gateway_protocol::PublicKey;

const MAX_BYTES: i128 = 1_000_000_000_000_000;

section! {
    /// Pictures and other files in private topics.
    FilesConfig ["files"] {
        /// The largest file that is accepted from a client or a member, in bytes.
        max_file_bytes: u64 = 50_000_000, Amount(Unit::Bytes, 0, MAX_BYTES);
        /// Bytes for the files of other members. Those of the oldest notes are removed first, and fetched on demand.
        others_bytes: u64 = 2_000_000_000, Amount(Unit::Bytes, 0, MAX_BYTES);
        /// Bytes for the files that are never evicted: uploads, and the files of notes that an owner wrote or a client
        /// published here. Beyond it, uploads are refused. All guests together may use half of it.
        uploads_bytes: u64 = 10_000_000_000, Amount(Unit::Bytes, 0, MAX_BYTES);
        /// Public keys whose files are never evicted, and count against `uploads_bytes`. This grants them nothing.
        keep_authors: Vec<PublicKey> = Vec::new(), PublicKeys;
    }
}
