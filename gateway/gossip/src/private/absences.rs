//! Counts for how long each member has been absent, for rotation policies.
//!
//! A member's silence means nothing while this gateway is off, asleep or offline. So absence is not the difference of
//! two times of day, but a sum of short intervals, in each of which this gateway could have heard from the member.

use std::{sync::Arc, time::Duration};

use nostr_gateway_pipeline::PeerId;
use nostr_gateway_protocol::private::MemberId;
use tokio_util::sync::CancellationToken;

use super::{member, state::PrivateTopic};
use crate::{net::stack::StackHandle, topics::registry::TopicRegistry};

/// A sleep of the machine, or a short return of the network, counts as this much at most.
const MAX_INTERVAL: Duration = Duration::from_secs(60);

/// How a member could reach this gateway at the moment.
#[derive(Clone, Copy)]
struct Reach {
    is_banned: bool,
    /// See [`StackHandle::is_online`].
    is_online: bool,
    /// Whether this gateway can read its mail. `None` unless both have a mailbox.
    reads_mail: Option<bool>,
}

impl Reach {
    /// Two members with mailboxes may never be online together, so only the mail shows that one is absent.
    fn is_open(self) -> bool {
        !self.is_banned && self.reads_mail.unwrap_or(self.is_online)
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

    while token.run_until_cancelled(tokio::time::sleep(interval)).await.is_some() {
        for swarm in registry.all() {
            let Some(topic) = swarm.state.private_topic().filter(|topic| topic.is_admin()) else {
                continue;
            };

            // A neighbor counts as seen even if it has sent nothing.
            let neighbors = Vec::from_iter(swarm.state.neighbors().iter().map(member));
            topic.mark_seen(neighbors.iter().copied());

            let mut absent = topic.others();
            absent.retain(|id| !neighbors.contains(id) && topic.can_hear(*id, &stack));
            topic.add_absence(absent, interval.as_secs());
        }
    }
}

impl PrivateTopic {
    pub(super) fn can_hear(&self, member: MemberId, stack: &StackHandle) -> bool {
        let reach = Reach {
            is_banned: stack.connection_tracker().blocked.is_banned(PeerId(member.0)),
            is_online: stack.is_online(),
            reads_mail: self.mailbox().and_then(|mailbox| mailbox.reads_mail_of(member)),
        };
        reach.is_open()
    }

    fn add_absence(&self, absent: impl IntoIterator<Item = MemberId>, seconds: u64) {
        let members = Vec::from_iter(self.others().iter().map(MemberId::to_string));
        let absences = &mut self.keep.details().absences;

        absences.retain(|id, _| members.contains(id));
        for member in absent {
            *absences.entry(member.to_string()).or_default() += seconds;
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
        for (is_banned, is_online, reads_mail, counts) in [
            (false, true, None, true),
            (false, false, None, false),
            (false, true, Some(true), true),
            (false, false, Some(true), true),
            (false, true, Some(false), false),
            (true, true, None, false),
            (true, true, Some(true), false),
        ] {
            let reach = Reach { is_banned, is_online, reads_mail };
            assert_eq!(reach.is_open(), counts, "{is_banned} {is_online} {reads_mail:?}");
        }
    }
}
