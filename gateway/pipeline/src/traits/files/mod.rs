//! The traits in which the crate `files` meets the store, gossip and the relay.

mod facts;
mod link_secret;
mod links;

use std::{collections::BTreeSet, io, pin::Pin};

use futures_util::future::BoxFuture;
use nostr_gateway_protocol::{OwnUrls, PublicKey, TopicName};
use tokio::io::AsyncRead;

pub use facts::{
    FileChange, FileFacts, FileNote, FileStore, NamingTopic, NoteState, NoteTime, Notes, Stored,
    Upload,
};
pub use link_secret::LinkSecret;
pub(crate) use links::{MAX_PER_NOTE, links_loopback, names_too_many};
pub use links::{has_web_link, hash_in, named_by};

use crate::PeerId;

/// The folder of the files, in the data directory. Each file has its hash as its name.
pub const FOLDER: &str = "files";
/// Files in one call of [`FilePeers::holdings`].
pub const MAX_HOLDINGS: usize = 500;

/// The SHA-256 of a file.
pub type FileHash = [u8; 32];

/// A file in a private topic.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TopicFile {
    pub topic: TopicName,
    pub hash: FileHash,
}

/// A member's copy of a file in one topic.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Holding {
    pub size: u64,
    /// This member never evicts it.
    pub is_kept: bool,
    /// A member that never evicts it, as far as this one knows.
    pub keeper: Option<PeerId>,
}

/// A member's answer to a request for a file.
pub struct FileResponse {
    /// The size of the whole file.
    pub size: u64,
    /// Its bytes from the requested offset on.
    pub body: Pin<Box<dyn AsyncRead + Send>>,
}

/// Which members of a topic are asked.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MemberScope {
    Neighbors,
    /// Also the others, which must be dialed and may be offline.
    All,
}

/// The other members of private topics. Implemented by gossip.
pub trait FilePeers: Send + Sync + 'static {
    /// Other members of a private topic, the neighbors first. Never an excluded one.
    fn members(&self, topic: &TopicName, scope: MemberScope) -> Vec<PeerId>;

    /// Whether a reconciliation is in flight, which may bring further notes.
    fn is_reconciling(&self, topic: &TopicName) -> bool;

    /// A member's copies, in the order of `hashes`. Fails within seconds if the member is unreachable, or its release
    /// is too old.
    fn holdings<'a>(
        &'a self,
        peer: PeerId,
        topic: &'a TopicName,
        hashes: &'a [FileHash],
    ) -> BoxFuture<'a, io::Result<Vec<Option<Holding>>>>;

    /// Fails within seconds if the member is unreachable or too old, or lacks the file.
    fn request<'a>(
        &'a self,
        peer: PeerId,
        file: &'a TopicFile,
        offset: u64,
    ) -> BoxFuture<'a, io::Result<FileResponse>>;

    /// Counts a violation.
    fn report_wrong_bytes(&self, peer: PeerId);
}

/// What gossip sends to members.
pub trait FileSource: Send + Sync + 'static {
    /// `None` unless the file has entered the topic, and is on the disk. `offset` is where the member will read.
    fn open<'a>(
        &'a self,
        file: &'a TopicFile,
        offset: u64,
    ) -> BoxFuture<'a, Option<tokio::fs::File>>;

    /// This gateway's copies, in the order of `hashes`.
    fn holdings<'a>(
        &'a self,
        topic: &'a TopicName,
        hashes: Vec<FileHash>,
    ) -> Stored<'a, Vec<Option<Holding>>>;
}

/// The client of an HTTP request about files, as the relay sees it.
pub struct FileClient {
    /// Its rights if it has signed the request with this key, or with none.
    pub rights: Box<dyn Fn(Option<PublicKey>) -> FileRights + Send + Sync>,
    /// The gateway's page, which may name the uploader without a signature.
    pub is_own_page: bool,
    /// The topics in which a [`LinkSecret`] lets it read a file.
    pub link_topics: BTreeSet<TopicName>,
    pub own_urls: OwnUrls,
    /// The URL under which the client reaches this gateway, without a slash at the end.
    pub base_url: String,
}

#[derive(Default)]
pub struct FileRights {
    /// The private topics that it may read.
    pub topics: BTreeSet<TopicName>,
    /// It acts for the user of this machine, and reads all uploads.
    pub is_trusted: bool,
    pub is_owner: bool,
    pub may_upload: bool,
}
