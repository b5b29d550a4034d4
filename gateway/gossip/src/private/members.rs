//! Knows the members of a topic as people: their names and authors, and what they have heard.

use std::collections::BTreeMap;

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
    /// Only those that a member may not have heard of.
    pub removals: Vec<Removal>,
    /// The invites that no gateway is known to have used up.
    pub open_invites: Vec<OpenInvite>,
    /// Why this gateway is probably no longer a member, if members refuse it.
    pub not_accepted: Option<String>,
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
    /// It has proven that to this gateway.
    pub has_secret: bool,
    /// It was removed, but is listed again. An admin may have only the word of a member for that.
    pub disputed: bool,
    /// `None` if it has not reported them.
    #[serde(default)]
    pub readers: Option<Readers>,
    /// It is online, and does not accept this gateway.
    #[serde(default)]
    pub refuses: bool,
}

#[derive(Serialize, Deserialize, JsonSchema)]
pub struct Removal {
    id: String,
    pub name: String,
    pub uninformed: Vec<String>,
}

/// The endpoint ids of the members of a saved topic, with the names that the admin has given them. None if it was
/// left.
pub fn saved_members(saved: &SavedPrivateTopic) -> Vec<(String, Option<String>)> {
    if saved.is_left {
        return Vec::new();
    }
    let details: Details = serde_json::from_str(&saved.details).unwrap_or_default();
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
        if !once || epochs.admitted().all(|admission| admission.invite != *key) {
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
            .filter(|id| details.epochs.get(&id.to_string()) < Some(&epoch))
            .collect()
    }

    /// The operator's `own` names of peers override those of the admin.
    pub(super) fn member_list(
        &self,
        neighbors: &[MemberId],
        own: &BTreeMap<String, String>,
    ) -> MemberList {
        let (epochs, details) = (self.epochs.load(), self.keep.details().clone());
        let (seen, mut disputed) = (self.keep.seen().clone(), epochs.disputed());
        disputed.extend(
            self.disputes
                .lock()
                .iter()
                .filter(|(by, _)| epochs.is_member(**by))
                .flat_map(|(_, ids)| ids),
        );
        let name = |id: MemberId| {
            own.get(&id.to_string()).or(details.names.names.get(&id.to_string())).cloned()
        };
        let short_id = |id: MemberId| id.to_string()[..SHORT_ID_CHARS].to_owned();
        let label = |id| name(id).unwrap_or_else(|| short_id(id));
        let mut ids = epochs.members();
        ids.extend(epochs.roster().map(|_| self.me));
        let members = ids.into_iter().map(|member| {
            let (id, is_self) = (member.to_string(), member == self.me);
            let online = is_self || neighbors.contains(&member);
            MemberStatus {
                short_id: short_id(member),
                name: name(member),
                is_self,
                is_admin: if is_self { epochs.is_admin() } else { details.names.signer == id },
                writers: details
                    .writers
                    .get(&id)
                    .into_iter()
                    .flatten()
                    .map(PublicKey::npub)
                    .collect(),
                online,
                last_seen: online.then(unix_now).or(seen.get(&member).copied()),
                has_secret: is_self
                    || details.epochs.get(&id).copied()
                        == self.publishes_in().map(|epoch| epoch.number),
                disputed: disputed.contains(&member),
                readers: if is_self {
                    Some(self.own_readers())
                } else {
                    details.readers.get(&id).cloned()
                },
                refuses: !online && self.refusals.lock().is_refused_by(member),
                id,
            }
        });
        let removals = epochs
            .exclusions()
            .iter()
            .filter(|(id, _)| !epochs.is_member(**id))
            .filter_map(|(id, exclusion)| {
                let was_member = |id: &MemberId| {
                    epochs.member_since(*id).is_some_and(|since| since <= exclusion.issued_at)
                };
                let uninformed = Vec::from_iter(
                    self.members_before(exclusion.epoch).into_iter().filter(was_member).map(label),
                );
                (!uninformed.is_empty()).then(|| Removal {
                    id: id.to_string(),
                    name: label(*id),
                    uninformed,
                })
            });
        MemberList {
            is_admin: epochs.is_admin(),
            is_admitted: epochs.roster().is_some(),
            paused: self.pause().map(|pause| pause.text().to_owned()),
            catching_up: details.is_catching_up,
            members: members.collect(),
            removals: removals.collect(),
            open_invites: open_invites(&epochs, &details),
            not_accepted: self.not_accepted().map(str::to_owned),
        }
    }
}
