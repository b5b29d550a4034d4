//! Carries the introductions of members: names, and who writes and reads at each. The mailbox does not look inside.

use std::sync::Arc;

use sha2::{Digest, Sha256};

use super::{
    Mailbox, Sending,
    encoding::{encoded_array, serde_as_hex, truncate},
};
use crate::private::MemberId;

/// Identifies an introduction. Zeros stand for none.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct PeopleDigest([u8; 8]);

encoded_array!(PeopleDigest);
serde_as_hex!(PeopleDigest);

impl PeopleDigest {
    pub fn of(json: &[u8]) -> Self {
        Self(truncate(&Sha256::digest(json)))
    }
}

/// This gateway's introduction.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct People {
    pub json: Arc<[u8]>,
    pub digest: PeopleDigest,
    /// What the topic could send when it was made. One from before a pause says too much.
    sending: Sending,
}

impl Mailbox {
    /// Takes the JSON that this gateway would send in an introduction now, without the fields of the mailbox.
    pub fn set_people(&mut self, json: &[u8]) {
        let digest = PeopleDigest::of(json);
        self.people = Some(People { json: json.into(), digest, sending: self.sending() });
    }

    /// Returns the introductions that mail has brought since the last call. They count as known from now on.
    pub fn take_people(&mut self) -> Vec<(MemberId, Arc<[u8]>)> {
        let received = Vec::from_iter(std::mem::take(&mut self.received_people));
        for (member, json) in &received {
            if let Some(progress) = self.saved.progress.get_mut(member) {
                progress.their_people = PeopleDigest::of(json);
            }
        }
        received
    }

    /// This gateway's introduction, if a member is not known to have it.
    pub(super) fn people_for(&self, member: MemberId) -> Option<&People> {
        let known = self.saved.progress.get(&member)?.my_people;
        let people = self.people.as_ref()?;
        (people.digest != known && people.sending == self.sending()).then_some(people)
    }
}
