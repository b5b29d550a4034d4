//! Which files an event names, and the traits in which the crate `files` meets the store, gossip and the relay.

use std::{collections::BTreeSet, io, pin::Pin};

use futures_util::future::BoxFuture;
use nostr_gateway_protocol::{Event, EventId, OwnUrls, PublicKey, TopicName, hex};
use tokio::io::AsyncRead;
use url::{Host, Url};

use crate::{PeerId, Seq, StoreError};

/// In the data directory. Each file has its hash as its name.
pub const FOLDER: &str = "files";
/// Further hashes in a note are ignored.
const MAX_PER_NOTE: usize = 32;

/// The SHA-256 of a file.
pub type FileHash = [u8; 32];

/// The hash in a name like `HASH` or `HASH.jpg`.
pub fn hash_in(name: &str) -> Option<FileHash> {
    let (hash, rest) = name.split_at_checked(64)?;
    hex::decode(hash).filter(|_| !rest.starts_with(char::is_alphanumeric) && !rest.contains('/'))
}

/// The links to files in a text, each with its hash.
fn links(text: &str) -> impl Iterator<Item = (&str, FileHash)> {
    text.split_whitespace().filter(|word| word.len() > 64).filter_map(|word| {
        let url = word[word.find("http")?..].split(['?', '#', '"', ')', '>']).next()?;
        Some((url, hash_in(url.rsplit_once('/')?.1)?))
    })
}

fn texts(event: &Event) -> impl Iterator<Item = &str> {
    let tags = event
        .tags
        .iter()
        .filter(|tag| tag.first().is_some_and(|name| name == "imeta" || name == "url"));
    tags.flatten().chain([&event.content]).map(String::as_str)
}

/// The files that an event names: in links, `imeta` tags (NIP-92) and `x` tags (NIP-94). Deletion requests,
/// reposts and reports name none, because their authors only repeat what others wrote.
pub fn named_by(event: &Event) -> BTreeSet<FileHash> {
    let listed =
        texts(event).filter_map(|text| text.strip_prefix("x ")).chain(event.tag_values("x"));
    let mut hashes =
        listed.filter_map(hex::decode).chain(texts(event).flat_map(links).map(|(_, hash)| hash));
    let mut named = BTreeSet::new();
    while !matches!(event.kind, 5 | 6 | 16 | 1_984)
        && named.len() < MAX_PER_NOTE
        && let Some(hash) = hashes.next()
    {
        named.insert(hash);
    }
    named
}

/// Whether an event links a file at an address that works only on this machine.
pub(crate) fn links_loopback(event: &Event) -> bool {
    texts(event).flat_map(links).filter_map(|(url, _)| Url::parse(url).ok()).any(|url| {
        match url.host() {
            Some(Host::Ipv4(address)) => address.is_loopback(),
            Some(Host::Ipv6(address)) => address.is_loopback(),
            host => host == Some(Host::Domain("localhost")),
        }
    })
}

/// A file in a private topic.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct TopicFile {
    pub topic: TopicName,
    pub hash: FileHash,
}

#[derive(Debug, Clone)]
pub struct Upload {
    pub hash: FileHash,
    pub uploader: PublicKey,
    pub is_guest: bool,
    /// A note of its uploader has named it.
    pub is_named: bool,
}

pub enum FileChange {
    /// The notes of the log up to this position, with their authors.
    Notes(Vec<(TopicFile, EventId, PublicKey)>, Seq),
    Uploaded(Upload),
    Withdrawn(FileHash, PublicKey),
    Delivered(TopicFile),
    /// Ends the rights to these results of [`FileStore::outdated`] that have lost their reason.
    Ended(Vec<FileHash>),
}

pub type Stored<'a, T> = BoxFuture<'a, Result<T, StoreError>>;

pub trait FileStore: Send + Sync + 'static {
    /// The last position of [`FileChange::Notes`].
    fn position(&self) -> Stored<'_, Seq>;

    /// Commits a change. A file enters each topic in which a note of its uploader names it.
    fn change_files(&self, change: FileChange) -> Stored<'_, ()>;

    /// The topics in which a stored note names a hash, each with whether the file has entered it. For clients,
    /// hidden notes do not count.
    fn topics_of(&self, hash: FileHash, for_client: bool) -> Stored<'_, Vec<(TopicName, bool)>>;

    /// Of one file, or of all.
    fn uploads(&self, hash: Option<FileHash>) -> Stored<'_, Vec<Upload>>;

    /// The newest files that notes name, and that have not entered their topic.
    fn wanted(&self) -> Stored<'_, Vec<TopicFile>>;

    /// Hashes with a removed note, or an expired upload.
    fn outdated(&self) -> Stored<'_, Vec<FileHash>>;

    /// The files that are uploads, or in a topic.
    fn kept(&self) -> Stored<'_, Vec<FileHash>>;

    /// The bytes that may be written before the disk is nearly full.
    fn room(&self) -> u64;
}

/// A file's whole size, and its bytes from the requested offset on.
pub type FileResponse = (u64, Pin<Box<dyn AsyncRead + Send>>);

/// The other members of private topics. Implemented by gossip.
pub trait FilePeers: Send + Sync + 'static {
    /// The neighbors in a private topic, and with `all` then its other members. Never an excluded one.
    fn members(&self, topic: &TopicName, all: bool) -> Vec<PeerId>;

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
    /// `None` unless the file has entered the topic, and is on the disk.
    fn open<'a>(&'a self, file: &'a TopicFile) -> BoxFuture<'a, Option<tokio::fs::File>>;
}

/// The client of an HTTP request about files, as the relay sees it.
pub struct FileClient {
    /// Its rights if it has signed the request with this key, or with none.
    pub rights: Box<dyn Fn(Option<PublicKey>) -> FileRights + Send + Sync>,
    /// The gateway's page, which may name the uploader without a signature.
    pub is_own_page: bool,
    pub own_urls: OwnUrls,
    /// Under which it reaches this gateway, without a slash at the end.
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
