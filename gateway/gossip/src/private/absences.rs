//! Counts for how long each member has been absent, for rotation policies.
//!
//! A member's silence means nothing while this gateway is off, asleep or offline. So absence is not the difference of
//! two times of day, but a sum of short intervals, in each of which this gateway could have heard from the member.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use iroh::EndpointId;
use nostr_gateway_pipeline::PeerId;
use nostr_gateway_protocol::private::MemberId;
use nostr_gateway_sys::clock::unix_now;
use tokio_util::sync::CancellationToken;

use super::{endpoint, member, persistence::Details, state::PrivateTopic};
use crate::{net::stack::StackHandle, topics::registry::TopicRegistry};

/// A sleep of the machine, or a short return of the network, counts as this much at most.
const MAX_INTERVAL: Duration = Duration::from_secs(60);
/// A member may be online without being a neighbor. So absent ones are called this often, and neighbors are asked about
/// them.
const INTERVALS_PER_CALL: u64 = 5;

/// By the endpoint id of a member, the time of the last contact in Unix seconds.
pub(super) type Contacts = BTreeMap<String, u64>;

/// How a member could reach this gateway at the moment.
#[derive(Clone, Copy)]
struct Reach {
    is_banned: bool,
    /// See [`StackHandle::is_online`].
    is_online: bool,
    /// It may be unreachable from here, and in contact with a neighbor that does not report its contacts.
    may_be_unreported: bool,
    /// Whether mail passes between it and this gateway. `None` unless both have a mailbox.
    reads_mail: Option<bool>,
}

impl Reach {
    /// Two members with mailboxes may never be online together, so only the mail shows that one is absent.
    fn is_open(self) -> bool {
        !self.is_banned && self.reads_mail.unwrap_or(self.is_online && !self.may_be_unreported)
    }
}

/// Counts in every topic whose admin key this gateway has, until shutdown. It also counts while there is no policy,
/// because one may be installed later.
pub async fn count_absences(
    registry: Arc<TopicRegistry>,
    stack: Arc<StackHandle>,
    interval: Duration,
    token: CancellationToken,
) {
    let interval = interval.min(MAX_INTERVAL);
    let own_topics = || {
        let swarms = registry.all().into_iter();
        swarms.filter_map(|swarm| {
            let topic = swarm.state.private_topic().filter(|topic| topic.is_admin())?.clone();
            Some((topic, Vec::from_iter(swarm.state.neighbors().iter().map(member))))
        })
    };

    let mut intervals = 0_u64;
    while token.run_until_cancelled(tokio::time::sleep(interval)).await.is_some() {
        intervals += 1;
        for (topic, neighbors) in own_topics() {
            // A neighbor counts as seen even if it has sent nothing.
            topic.mark_seen(neighbors.iter().copied());

            let mut absent = topic.others();
            absent.retain(|id| !neighbors.contains(id) && topic.can_hear(*id, &stack));
            topic.add_absence(absent, interval.as_secs());

            if intervals.is_multiple_of(INTERVALS_PER_CALL) {
                topic.call_absent.notify_one();
            }
        }
    }

    // The counts of short runs must add up. If this fails, members only stay longer.
    for (topic, _) in Vec::from_iter(own_topics()) {
        drop(topic.save_details().await);
    }
}

impl PrivateTopic {
    pub(super) fn can_hear(&self, member: MemberId, stack: &StackHandle) -> bool {
        let reach = Reach {
            is_banned: stack.connection_tracker().blocked.is_banned(PeerId(member.0)),
            is_online: stack.is_online(),
            may_be_unreported: !stack.has_iroh_relays() && self.has_neighbor_without_reports(),
            reads_mail: self.mailbox().and_then(|mailbox| mailbox.reads_mail_of(member)),
        };
        reach.is_open()
    }

    fn has_neighbor_without_reports(&self) -> bool {
        let neighbors = self.neighbors.lock().clone();
        let without_reports = self.without_contact_reports.lock();
        neighbors.iter().any(|neighbor| without_reports.contains(neighbor))
    }

    fn add_absence(&self, absent: impl IntoIterator<Item = MemberId>, seconds: u64) {
        let members = Vec::from_iter(self.others().iter().map(MemberId::to_string));
        let Details { absences, reported_contacts, .. } = &mut *self.keep.details();

        absences.retain(|id, _| members.contains(id));
        reported_contacts.retain(|id, at| members.contains(id) && *at <= unix_now());
        for member in absent {
            *absences.entry(member.to_string()).or_default() += seconds;
        }
    }

    /// The members whose absence has begun.
    pub(super) fn absent_members(&self) -> Vec<EndpointId> {
        let mut members = self.others();
        let details = self.keep.details();
        members.retain(|member| details.absences.contains_key(&member.to_string()));
        members.into_iter().filter_map(endpoint).collect()
    }

    /// When this gateway was last in contact with each member, for its introduction. Empty during a pause.
    pub(super) fn contacts(&self) -> Contacts {
        if !self.is_confirmed() {
            return Contacts::new();
        }

        let mut contacts = self.keep.seen().clone();
        contacts.extend(self.neighbors.lock().iter().map(|neighbor| (*neighbor, unix_now())));
        contacts.into_iter().map(|(member, at)| (member.to_string(), at)).collect()
    }

    /// A member may reach this gateway only through others. So a newer contact of another member ends its absence, too.
    pub(super) fn take_contacts(&self, peer: MemberId, contacts: Option<Contacts>) {
        let Some(contacts) = contacts else {
            self.without_contact_reports.lock().insert(peer);
            return;
        };
        self.without_contact_reports.lock().remove(&peer);
        if !self.is_admin() {
            return;
        }

        for member in self.others() {
            let id = member.to_string();
            let Some(at) = contacts.get(&id).map(|at| unix_now().min(*at)) else { continue };
            let seen_at = self.keep.seen().get(&member).copied();

            let mut details = self.keep.details();
            if Some(at) > seen_at.max(details.reported_contacts.get(&id).copied()) {
                details.reported_contacts.insert(id, at);
                drop(details);
                self.end_absence(member);
            }
        }
    }

    /// Ends the absence of a member that was in contact.
    pub(super) fn end_absence(&self, member: MemberId) {
        // Saved at once, because the old absence would return after a crash.
        if self.keep.details().absences.remove(&member.to_string()).is_some() {
            self.unsaved.notify_one();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn silence_counts_only_while_the_member_could_be_heard() {
        for (is_banned, is_online, may_be_unreported, reads_mail, counts) in [
            (false, true, false, None, true),
            (false, false, false, None, false),
            (false, true, true, None, false),
            (false, true, false, Some(true), true),
            (false, false, false, Some(true), true),
            (false, true, true, Some(true), true),
            (false, true, false, Some(false), false),
            (true, true, false, None, false),
            (true, true, false, Some(true), false),
        ] {
            let reach = Reach { is_banned, is_online, may_be_unreported, reads_mail };
            assert_eq!(
                reach.is_open(),
                counts,
                "{is_banned} {is_online} {may_be_unreported} {reads_mail:?}"
            );
        }
    }
}
