//! Compares the tables of files with the disk, also beside a running gateway.

use std::{collections::BTreeSet, path::Path};

use nostr_gateway_pipeline::{
    StoreError,
    traits::files::{FOLDER, FileFacts, FileHash},
};
use nostr_gateway_protocol::{PublicKey, hex};
use sha2::{Digest, Sha256};

use super::facts;
use crate::{database::open, tables::rights};

/// The files that were uploaded or delivered, and are not on the disk.
pub struct AbsentFiles {
    pub files: Vec<FileFacts>,
    /// They decide which of these were to be kept.
    pub owners: BTreeSet<PublicKey>,
}

impl AbsentFiles {
    /// Reads them, and changes nothing. Blocks.
    ///
    /// # Errors
    /// When the database cannot be read, or has an earlier format.
    pub fn find(data_dir: &Path) -> Result<Self, StoreError> {
        let connection = open::reader(&data_dir.join("gateway.db"))?;
        let snapshot = connection.unchecked_transaction()?;
        let mut listed =
            snapshot.prepare("SELECT hash FROM file_uploads UNION SELECT hash FROM file_topics")?;

        let mut files = Vec::new();
        for hash in listed.query_map([], |row| row.get::<_, FileHash>(0))? {
            let hash = hash?;
            // A crash or a full disk can leave only the name.
            let found = data_dir.join(FOLDER).join(hex::encode(&hash)).metadata();
            if !found
                .is_ok_and(|found| found.len() > 0 || hash == FileHash::from(Sha256::digest([])))
            {
                files.push(facts::read(&snapshot, &hash)?);
            }
        }
        Ok(Self { files, owners: rights::saved_owners(&snapshot)? })
    }
}
