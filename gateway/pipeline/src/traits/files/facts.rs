//! What the store knows about a file, and the trait through which it is read and changed.

use std::collections::BTreeSet;

use futures_util::future::BoxFuture;
use nostr_gateway_protocol::{PublicKey, TopicName};

use super::{FileHash, LinkSecret, TopicFile};
use crate::{PeerId, StoreError};

#[derive(Debug, Clone, Default)]
pub struct FileFacts {
    pub uploads: Vec<Upload>,
    pub notes: Vec<FileNote>,
    /// The topics that it has entered, each with a member that never evicts it, if one is known.
    pub entered: Vec<(TopicName, Option<PeerId>)>,
}

/// The uploads of one file by one key.
#[derive(Debug, Clone)]
pub struct Upload {
    pub uploader: PublicKey,
    pub is_guest: bool,
    /// Each upload adds a claim, and each stored note of the uploader uses one.
    pub claims: u32,
    /// Of the latest upload, in Unix seconds.
    pub uploaded_at: u64,
    /// A note of its uploader has named it.
    pub is_named: bool,
}

/// Which notes count.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Notes {
    /// Members also get the files of hidden notes.
    All,
    /// Those that clients are shown.
    Shown,
}

/// A topic in which a note names a file.
pub struct NamingTopic {
    pub topic: TopicName,
    /// The file has entered the topic. Until then, the note gives no right to it.
    pub has_entered: bool,
}

/// A note that names a file in one private topic.
#[derive(Debug, Clone)]
pub struct FileNote {
    pub topic: TopicName,
    pub author: PublicKey,
    pub time: NoteTime,
    pub state: NoteState,
    /// A client has published it here.
    pub is_local: bool,
    /// See [`super::has_web_link`].
    pub has_web_link: bool,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct NoteTime {
    pub created_at: u64,
    /// Orders the notes of one second.
    pub arrival: i64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NoteState {
    Stored,
    /// It waits for a review or a job, or may return after a restore or a repair.
    Expected,
    /// It was expected, and will not come.
    Ended,
}

pub enum FileChange {
    /// Adds a claim. The file enters each topic in which a stored note of the uploader names it.
    Uploaded { hash: FileHash, uploader: PublicKey, is_guest: bool },
    /// Ends the claims of an uploader.
    Withdrawn(FileHash, PublicKey),
    /// A member has delivered the file, so it enters the topic. The peer never evicts it.
    Delivered(TopicFile, Option<PeerId>),
    /// Deletes the file's ended notes.
    Pruned(FileHash),
    /// Takes a file out of a topic, unless a note there names it.
    Left(TopicFile),
    /// Deletes the uploads of a file that has left the disk.
    Dropped(FileHash),
    /// Saves for how many files of removed members the operator has dismissed the warning.
    DismissedOrphans(u64),
}

pub type Stored<'a, T> = BoxFuture<'a, Result<T, StoreError>>;

pub trait FileStore: Send + Sync + 'static {
    /// Finds the notes that are not indexed after an upgrade or a repair.
    fn complete_file_index(&self) -> Stored<'_, ()>;

    /// A page of all files that have facts, in the order of their hashes. Empty at the end.
    fn files_after(&self, hash: Option<FileHash>) -> Stored<'_, Vec<FileHash>>;

    /// In the order of `hashes`.
    fn file_facts(&self, hashes: Vec<FileHash>) -> Stored<'_, Vec<FileFacts>>;

    /// Commits the changes together.
    fn change_files(&self, changes: Vec<FileChange>) -> Stored<'_, ()>;

    /// The files that have gained or lost a note since the last call. The end of an expected note is not reported.
    fn take_changed_files(&self) -> BTreeSet<FileHash>;

    /// Completes when [`Self::take_changed_files`] may have something new.
    fn has_changed_files(&self) -> BoxFuture<'_, ()>;

    /// The topics in which a stored note names a hash.
    fn topics_of(&self, hash: FileHash, notes: Notes) -> Stored<'_, Vec<NamingTopic>>;

    /// Whether a note that clients are shown in the topic links the file with this secret.
    fn is_linked(&self, file: TopicFile, secret: LinkSecret) -> Stored<'_, bool>;

    /// See [`FileChange::DismissedOrphans`].
    fn dismissed_orphans(&self) -> Stored<'_, u64>;

    /// The bytes that may be written before the disk is nearly full.
    fn room(&self) -> u64;
}
