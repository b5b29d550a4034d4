//! Lists the members of a topic for `topic members`: their names, their authors, and the removals that they may lack.

use std::collections::{BTreeMap, BTreeSet};

use nostr_gateway_pipeline::SavedPrivateTopic;
use nostr_gateway_protocol::{
    PublicKey, hex,
    private::{MemberId, epochs::Epochs, roster::Uses},
};
use nostr_gateway_sys::clock::unix_now;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{PrivateTopic, Readers, persistence::Details};

const SHORT_ID_CHARS: usize = 10;

/// The answer of `topic members`.
#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct MemberList {
    pub is_admin: bool,
    pub is_admitted: bool,
    pub paused: Option<String>,
    pub catching_up: bool,
    pub members: Vec<MemberStatus>,
    /// The removals that some member may not have heard of.
    pub removals: Vec<Removal>,
    /// The invites that no gateway is known to have used up.
    pub open_invites: Vec<OpenInvite>,
    /// Why this gateway is probably no longer a member, if members refuse it.
    pub not_accepted: Option<String>,
    /// This gateway has signed proof of a newer list of members. No confirmation ends that pause.
    pub is_outdated: bool,
}

#[derive(Clone, Serialize, Deserialize, JsonSchema)]
pub struct OpenInvite {
    /// From `topic invite --for`. Only the gateway that made the invite knows it.
    pub holder: Option<String>,
    /// It admits one gateway.
    pub once: bool,
}

#[derive(Serialize, Deserialize, JsonSchema)]
pub struct MemberStatus {
    pub id: String,
    pub short_id: String,
    pub name: Option<String>,
    pub is_self: bool,
    pub is_admin: bool,
    pub writers: Vec<String>,
    pub online: bool,
    pub last_seen: Option<u64>,
    /// It has proven to this gateway that it has the current secret.
    pub has_secret: bool,
    /// It was removed, but is listed again. An admin may have only the word of a member for that.
    pub disputed: bool,
    /// `None` if it has not reported them.
    #[serde(default)]
    pub readers: Option<Readers>,
    /// It is online, and does not accept this gateway.
    #[serde(default)]
    pub refuses: bool,
    /// Its mailbox has said farewell.
    #[serde(default)]
    pub has_left: bool,
}

#[derive(Serialize, Deserialize, JsonSchema)]
pub struct Removal {
    id: String,
    pub name: String,
    /// The members that may still send to the removed one.
    pub uninformed: Vec<String>,
}

/// The endpoint ids of the members of a saved topic, with the names that the admin has given them. Empty if this
/// gateway has left the topic.
pub fn saved_members(saved: &SavedPrivateTopic) -> Vec<(String, Option<String>)> {
    if saved.is_left {
        return Vec::new();
    }
    let details = Details::of(saved);
    let members = Epochs::members_of(&saved.state).unwrap_or_default();
    let named = |id: String| {
        let name = details.names.names.get(&id).cloned();
        (id, name)
    };
    members.iter().map(MemberId::to_string).map(named).collect()
}

fn open_invites(epochs: &Epochs, details: &Details) -> Vec<OpenInvite> {
    let mut open = Vec::new();
    for (key, uses) in epochs.roster().iter().flat_map(|roster| &roster.body().invites) {
        let once = *uses == Uses::Once;
        let is_used_up = once && epochs.admitted().any(|admission| admission.invite == *key);
        if !is_used_up {
            open.push(OpenInvite { holder: details.invited.get(&hex::encode(key)).cloned(), once });
        }
    }
    open
}

impl PrivateTopic {
    /// The other members that have not proven to be in this epoch or a later one.
    pub(super) fn members_before(&self, epoch: u64) -> Vec<MemberId> {
        let details = self.keep.details();
        self.others()
            .into_iter()
            .filter(|id| details.epochs.get(&id.to_string()).is_none_or(|proven| *proven < epoch))
            .collect()
    }

    /// Whether a present member is said to have been removed.
    pub fn has_disputes(&self) -> bool {
        let epochs = self.epochs.load();
        let disputed = disputed_members(&epochs, &self.keep.details());
        disputed.into_iter().any(|member| epochs.is_member(member))
    }

    /// The operator's `own_names` for peers override those of the admin.
    pub(super) fn member_list(
        &self,
        neighbors: &[MemberId],
        own_names: &BTreeMap<String, String>,
    ) -> MemberList {
        let epochs = self.epochs.load();
        let details = self.keep.details().clone();
        let disputed = disputed_members(&epochs, &details);
        let view = MemberView {
            topic: self,
            epochs: &epochs,
            details: &details,
            neighbors,
            own_names,
            disputed,
        };
        let is_admitted = epochs.roster().is_some();
        let mut members = epochs.members();
        if is_admitted {
            members.insert(self.me);
        }
        MemberList {
            is_admin: epochs.is_admin(),
            is_admitted,
            paused: self.pause().map(|pause| pause.text().to_owned()),
            catching_up: details.is_catching_up,
            members: members.into_iter().map(|member| view.status(member)).collect(),
            removals: view.removals(),
            open_invites: open_invites(&epochs, &details),
            not_accepted: self.not_accepted(),
            is_outdated: self.proven_epoch(&epochs).is_some(),
        }
    }
}

/// The members that this gateway, or another present member, knows as removed.
fn disputed_members(epochs: &Epochs, details: &Details) -> BTreeSet<MemberId> {
    let parse = |id: &String| hex::decode(id).map(MemberId);
    let mut disputed = epochs.disputed();
    let was_told = |member: &MemberId| details.mailbox.was_told_of_removal(*member, epochs);
    disputed.extend(details.mailbox.card_holders().filter(was_told));
    for (reporter, members) in &details.disputes {
        if parse(reporter).is_some_and(|reporter| epochs.is_member(reporter)) {
            disputed.extend(members.iter().filter_map(parse));
        }
    }
    disputed
}

/// What is known about the members at one moment.
struct MemberView<'a> {
    topic: &'a PrivateTopic,
    epochs: &'a Epochs,
    details: &'a Details,
    neighbors: &'a [MemberId],
    own_names: &'a BTreeMap<String, String>,
    disputed: BTreeSet<MemberId>,
}

impl MemberView<'_> {
    fn name(&self, member: MemberId) -> Option<String> {
        let id = member.to_string();
        self.own_names.get(&id).or(self.details.names.names.get(&id)).cloned()
    }

    fn name_or_id(&self, member: MemberId) -> String {
        self.name(member).unwrap_or_else(|| short_id(member))
    }

    fn status(&self, member: MemberId) -> MemberStatus {
        let Self { topic, epochs, details, .. } = self;
        let id = member.to_string();
        let is_self = member == topic.me;
        let online = is_self || self.neighbors.contains(&member);
        let last_seen =
            if online { Some(unix_now()) } else { topic.keep.seen().get(&member).copied() };
        let writers = details.writers.get(&id).into_iter().flatten();
        let readers =
            if is_self { Some(topic.own_readers()) } else { details.readers.get(&id).cloned() };
        let current_epoch = topic.publishes_in().map(|epoch| epoch.number);
        MemberStatus {
            short_id: short_id(member),
            name: self.name(member),
            is_self,
            is_admin: if is_self { epochs.is_admin() } else { details.names.signer == id },
            writers: writers.map(PublicKey::npub).collect(),
            online,
            last_seen,
            has_secret: is_self || details.epochs.get(&id).copied() == current_epoch,
            disputed: self.disputed.contains(&member),
            readers,
            refuses: !online && topic.refusals.lock().is_refused_by(member),
            has_left: !online && details.mailbox.has_left(member),
            id,
        }
    }

    fn removals(&self) -> Vec<Removal> {
        let mut removals = Vec::new();
        for (&removed, exclusion) in self.epochs.exclusions() {
            if self.epochs.is_member(removed) {
                continue;
            }
            let mut uninformed = self.topic.members_before(exclusion.epoch);
            // A member that has joined later never knew the removed one.
            uninformed.retain(|id| self.epochs.was_listed_at(*id, exclusion));
            if !uninformed.is_empty() {
                removals.push(Removal {
                    id: removed.to_string(),
                    name: self.name_or_id(removed),
                    uninformed: uninformed.into_iter().map(|id| self.name_or_id(id)).collect(),
                });
            }
        }
        removals
    }
}

pub(super) fn short_id(member: MemberId) -> String {
    member.to_string()[..SHORT_ID_CHARS].to_owned()
}
