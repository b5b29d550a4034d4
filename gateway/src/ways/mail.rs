//! The mailboxes of private topics as a way out.

use std::collections::BTreeMap;

use futures_util::FutureExt;

use super::{Asked, Details, Effort, Owed, OwedEvent, Recipient, Report, Way, Ways};
use crate::{
    clock::unix_now, gossip::MailReach, pipeline::sending::Standing,
    protocol::private::mailbox::MailState, store::owners::deferred_sharing::LocatedEvent,
};

pub(super) struct Mail<'a>(pub &'a Ways);

impl Way for Mail<'_> {
    fn standing<'a>(&'a self, stored: &'a LocatedEvent, effort: Effort) -> Asked<'a, Vec<Report>> {
        async move {
            let Ways { store, routing, gossip, .. } = self.0;
            let event = &stored.event;
            let mut reports = Vec::new();
            if effort == Effort::Brief {
                return Ok(reports);
            }

            for topic in &stored.placement.topics {
                let Ok(mailbox) = gossip.mailbox(topic) else { continue };
                if routing.private.way_out(topic).bars(event, unix_now()).is_some() {
                    continue;
                }

                let names = store
                    .peer_names()
                    .await?
                    .into_iter()
                    .map(|(peer, name)| (peer.to_string(), name));
                for reach in mailbox.locate(event.id, &names.collect()).await? {
                    let standing = standing_of(&reach, event.created_at);
                    reports.push(Report { standing, details: Details::Mail(topic.clone(), reach) });
                }
            }
            Ok(reports)
        }
        .boxed()
    }

    fn owed(&self) -> Asked<'_, Owed> {
        async {
            let Ways { routing, gossip, .. } = self.0;
            let mut owed = Owed::default();
            for topic in routing.private.names() {
                let Ok(mailbox) = gossip.mailbox(&topic) else { continue };
                let status = mailbox.status(&BTreeMap::new()).await?;
                if status.waiting_mail().next().is_none() {
                    continue;
                }

                let to = Recipient::Mail(topic.clone());
                let waiting = mailbox.events_waiting_here().into_iter();
                owed.events.extend(waiting.map(|(since, id)| OwedEvent {
                    id,
                    to: to.clone(),
                    since,
                }));

                // The topic itself names its pause.
                if routing.private.pause(&topic).is_none() {
                    owed.obstacles.push((topic, status.summary));
                }
            }
            Ok(owed)
        }
        .boxed()
    }
}

pub(super) fn standing_of(reach: &MailReach, since: u64) -> Standing {
    match reach.mail.state {
        MailState::WaitingHere => Standing::Owed { since },
        MailState::AtRelays | MailState::Collected => Standing::Delivered,
        MailState::NoMailbox | MailState::NeedsConnection | MailState::Banned => {
            Standing::NotSelected(reach.text.clone())
        }
    }
}
