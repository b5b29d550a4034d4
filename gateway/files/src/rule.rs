//! The one rule that says why a file is kept. It has no I/O and no clock.
//!
//! An expected note is one that waits for a review or a job, or that a restore or a repair has lost. It keeps a file as
//! a stored note does, so that the file is still here when the note returns. But it does not make the file readable,
//! and no file is fetched for it.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use nostr_gateway_pipeline::{
    PeerId,
    traits::files::{FileFacts, FileNote, NoteState, NoteTime, Upload},
};
use nostr_gateway_protocol::{PublicKey, TopicName};

const DAY_S: u64 = 86_400;
const GUEST_CLAIM_S: u64 = DAY_S;
/// A further upload of a posted file is for a second draft, or only a client's retry. That must not last forever.
const REPEATED_CLAIM_S: u64 = 30 * DAY_S;
/// The store does not report the end of an expected note.
const EXPECTED_INTERVAL_S: u64 = 60;

/// Why a file is kept. If several apply, the last one counts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Reason {
    /// Only the notes of other members name it.
    Copy,
    /// The same, but the gateway that kept it may no longer be a member.
    Orphan,
    /// A client has published a note here that names it, or its author is in `files.keep_authors`.
    Published,
    /// It was uploaded here.
    Uploaded,
    /// A note of an owner names it.
    Owner,
}

impl Reason {
    /// Own files are never evicted, and count against `files.uploads_bytes`.
    pub fn is_own(self) -> bool {
        self >= Self::Published
    }
}

/// Files are fetched from the highest rank down, and evicted from the lowest up.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Rank {
    pub reason: Reason,
    /// Of the file's newest note.
    pub time: NoteTime,
}

/// What the rule says about a file that has a reason to be here.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FileRetention {
    pub rank: Rank,
    /// Only guests have uploaded it.
    pub is_from_guest: bool,
    /// Its bytes may stay: it is an upload, or has entered the topic of a note. Otherwise a member must deliver it.
    pub is_admitted: bool,
    /// The topics in which a stored note names it.
    pub places: Vec<Place>,
    /// The Unix time at which the rule must be applied again, even if no change is reported.
    pub valid_until: Option<u64>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Place {
    pub topic: TopicName,
    pub has_entered: bool,
    /// Another member that never evicts the file.
    pub keeper: Option<PeerId>,
    /// All notes link it with `https`.
    pub has_web_link: bool,
}

/// The inputs of the rule that are the same for all files.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Rule {
    pub owners: Arc<BTreeSet<PublicKey>>,
    pub kept_authors: BTreeSet<PublicKey>,
    /// Of each joined topic.
    pub members: BTreeMap<TopicName, Members>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Members {
    /// Without this gateway. So a file is an orphan if others rely on it, and it has lost its own reason in a move.
    pub others: BTreeSet<PeerId>,
    /// A gateway that has joined later does not know of a removal.
    pub has_removals: bool,
}

impl Rule {
    /// Returns `None` for a file that has no reason to be here.
    pub fn apply(&self, facts: &FileFacts, now: u64) -> Option<FileRetention> {
        let notes =
            Vec::from_iter(facts.notes.iter().filter(|note| note.state != NoteState::Ended));
        let is_in_topic = notes.iter().any(|note| entry(facts, &note.topic).is_some());
        let uploads = Vec::from_iter(facts.uploads.iter().filter(|upload| {
            has_claim(upload, now)
                || upload.is_named && is_in_topic
                || notes.iter().any(|note| note.author == upload.uploader)
        }));

        let of_notes = notes.iter().map(|note| self.reason_of_note(note, facts));
        let of_uploads = uploads.iter().map(|_| Reason::Uploaded);
        let reason = of_notes.chain(of_uploads).max()?;
        let time = notes.iter().map(|note| note.time).max().unwrap_or_default();

        let claims = facts.uploads.iter().filter(|upload| has_claim(upload, now));
        let mut deadlines = Vec::from_iter(claims.filter_map(end_of_claim));
        if notes.iter().any(|note| note.state == NoteState::Expected) {
            deadlines.push(now + EXPECTED_INTERVAL_S);
        }
        Some(FileRetention {
            rank: Rank { reason, time },
            is_from_guest: reason == Reason::Uploaded
                && uploads.iter().all(|upload| upload.is_guest),
            is_admitted: is_in_topic || !uploads.is_empty(),
            places: places(facts),
            valid_until: deadlines.into_iter().min(),
        })
    }

    fn reason_of_note(&self, note: &FileNote, facts: &FileFacts) -> Reason {
        if self.owners.contains(&note.author) {
            Reason::Owner
        } else if note.is_local || self.kept_authors.contains(&note.author) {
            Reason::Published
        } else if let Some((topic, keeper)) = entry(facts, &note.topic) {
            self.reason_of_copy(topic, *keeper)
        } else {
            Reason::Copy
        }
    }

    /// The rank that a file gets when it enters a topic with this keeper.
    pub fn rank_with_keeper(&self, rank: Rank, topic: &TopicName, keeper: Option<PeerId>) -> Rank {
        if rank.reason.is_own() {
            rank
        } else {
            Rank { reason: self.reason_of_copy(topic, keeper), ..rank }
        }
    }

    /// The reason for another member's file. Without a known keeper, any removed member may have been the one.
    pub fn reason_of_copy(&self, topic: &TopicName, keeper: Option<PeerId>) -> Reason {
        let is_orphan = self.members.get(topic).is_some_and(|members| match keeper {
            Some(keeper) => !members.others.contains(&keeper),
            None => members.has_removals,
        });
        if is_orphan { Reason::Orphan } else { Reason::Copy }
    }

    /// The topics that a file enters if it is on the disk, and the database has lost how it came there.
    pub fn adopting_topics<'a>(&self, facts: &'a FileFacts) -> BTreeSet<&'a TopicName> {
        let is_of_owner = |note: &&FileNote| {
            note.state == NoteState::Stored && self.owners.contains(&note.author)
        };
        facts.notes.iter().filter(is_of_owner).map(|note| &note.topic).collect()
    }
}

/// Whether an upload still waits for a note.
fn has_claim(upload: &Upload, now: u64) -> bool {
    upload.claims > 0 && end_of_claim(upload).is_none_or(|end| now < end)
}

fn end_of_claim(upload: &Upload) -> Option<u64> {
    if upload.is_guest {
        Some(upload.uploaded_at.saturating_add(GUEST_CLAIM_S))
    } else if upload.is_named {
        Some(upload.uploaded_at.saturating_add(REPEATED_CLAIM_S))
    } else {
        None
    }
}

fn entry<'a>(facts: &'a FileFacts, topic: &TopicName) -> Option<&'a (TopicName, Option<PeerId>)> {
    facts.entered.iter().find(|(entered, _)| entered == topic)
}

fn places(facts: &FileFacts) -> Vec<Place> {
    let mut places: Vec<Place> = Vec::with_capacity(1);
    for note in facts.notes.iter().filter(|note| note.state == NoteState::Stored) {
        if let Some(place) = places.iter_mut().find(|place| place.topic == note.topic) {
            place.has_web_link &= note.has_web_link;
        } else {
            let entry = entry(facts, &note.topic);
            places.push(Place {
                topic: note.topic.clone(),
                has_entered: entry.is_some(),
                keeper: entry.and_then(|(_, keeper)| *keeper),
                has_web_link: note.has_web_link,
            });
        }
    }
    places
}
