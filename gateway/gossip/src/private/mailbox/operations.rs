//! What the operator does with a mailbox: turns it on and off, checks it, and stops the gateway.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use futures_util::{
    FutureExt,
    future::{join_all, ready},
};
use nostr_gateway_pipeline::traits::mail_relays::{MailRelays, RelayUse};
use nostr_gateway_protocol::{
    TopicName,
    private::mailbox::{ConsentError, Mailbox, Probe, RelayError, RelayFailure},
};
use tokio::{
    sync::oneshot,
    time::{Instant, sleep, timeout},
};

use super::TopicMailbox;
use crate::{
    Gossip, TopicError,
    private::{PrivateTopicError, state::with_moment},
};

/// How long a command waits for relays. The work goes on afterwards, unless the mailbox is off.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(20);
/// How long the gateway's stop waits for them.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);
/// How long both wait for further relays once all mail is at one.
const PATIENCE: Duration = Duration::from_secs(6);
const PROBE_TIMEOUT: Duration = Duration::from_secs(60);
/// Some relays refuse an address for a second after each of its connections has ended.
const RECONNECT_DELAY: Duration = Duration::from_secs(2);

#[derive(Debug, thiserror::Error)]
pub enum MailboxError {
    #[error(transparent)]
    Consent(#[from] ConsentError),
    #[error("{relay} cannot hold mail: {error}; nothing was changed")]
    Probe { relay: String, error: RelayError },
    #[error(transparent)]
    Topic(#[from] TopicError),
}

impl From<PrivateTopicError> for MailboxError {
    fn from(error: PrivateTopicError) -> Self {
        Self::Topic(error.into())
    }
}

impl TopicMailbox {
    /// Tries the relays, and makes them those of this member.
    ///
    /// # Errors
    /// If a URL is wrong, a relay fails, the topic has too many mailboxes, or the choice cannot be saved.
    pub async fn turn_on(self: &Arc<Self>, urls: &[String]) -> Result<(), MailboxError> {
        let relays = self.services.relays.get().ok_or(TopicError::Stopping)?;
        // The neighbors may know of more mailboxes.
        self.call_all(self.topic.others()).await;
        let urls = self.with(|machine, _| machine.check_relays(urls))?;
        let results = join_all(urls.iter().map(|url| probe(&**relays, url))).await;
        for (url, result) in urls.iter().zip(results) {
            result.map_err(|error| MailboxError::Probe { relay: url.clone(), error })?;
        }
        self.change(|machine, now| machine.turn_on(&urls, now))?;
        self.topic.tell_members.notify_one();
        self.topic.save_details().await?;
        tracing::info!(topic = %self.topic.name(), relays = ?urls, "turned the mailbox on");
        self.call_all(self.topic.others()).await;
        self.check().await;
        Ok(())
    }

    /// Turns the mailbox off, and empties its boxes. Returns the relays at which that has failed.
    ///
    /// # Errors
    /// If the choice cannot be saved.
    pub async fn turn_off(self: &Arc<Self>) -> Result<Vec<RelayFailure>, MailboxError> {
        // On a full disk, fail before anything is withdrawn.
        self.topic.save().await?;
        // A task of its own completes this, even if the command is interrupted.
        let (done, closed) = oneshot::channel();
        let own = self.clone();
        self.tasks.spawn("closing a mailbox", async move {
            let _ = done
                .send(own.tasks.token().run_until_cancelled(own.close(Mailbox::turn_off)).await);
        });
        let failures = closed.await.ok().flatten().ok_or(TopicError::Stopping)?;
        self.topic.save_details().await?;
        Ok(failures)
    }

    /// Writes the last letters after `end` has turned the mailbox off, or has said farewell.
    pub(in crate::private) async fn close(
        self: &Arc<Self>,
        end: fn(&mut Mailbox, u64),
    ) -> Vec<RelayFailure> {
        let is_closing = self.change(|machine, now| {
            end(machine, now);
            machine.may_use_relays()
        });
        if !is_closing {
            return Vec::new();
        }
        tracing::info!(topic = %self.topic.name(), "turned the mailbox off");
        self.topic.tell_members.notify_one();
        self.check().await;
        let failures = self.with(|machine, context| machine.unfinished_relays(context.now));
        self.change(|machine, now| machine.end_closing(now));
        for RelayFailure { relay, error } in &failures {
            tracing::warn!(topic = %self.topic.name(), relay, error, "mail may be left at a relay");
        }
        failures
    }

    /// Reads all boxes again, and waits until what they lack is written.
    pub async fn check(self: &Arc<Self>) {
        self.end_backoffs();
        self.change(|machine, _| machine.check_again());
        let _ = timeout(COMMAND_TIMEOUT, self.hurry(COMMAND_TIMEOUT)).await;
    }

    /// Writes what is due now, and waits for that.
    pub async fn flush(self: &Arc<Self>) {
        let _ = timeout(COMMAND_TIMEOUT, self.hurry(PATIENCE)).await;
    }

    fn end_backoffs(&self) {
        let Some(relays) = self.services.relays.get() else { return };
        for url in self.with(|machine, _| machine.relays_in_use()) {
            relays.end_backoff(&url);
        }
        self.change(|machine, _| machine.end_backoffs());
    }

    /// Lifts the rate limit until nothing is left to do, or until `patience` is over and all mail is at a relay.
    async fn hurry(self: &Arc<Self>, patience: Duration) {
        let started_at = Instant::now();
        let mut rounds = self.rounds.subscribe();
        while self.load_log().await.is_ok() {
            self.exchange_people();
            let is_enough = || started_at.elapsed() >= patience && !self.has_waiting_mail();
            let is_idle = || self.with(|machine, context| machine.is_idle(context.now));
            if !self.awaits_renewal() && (is_idle() || is_enough()) {
                return;
            }
            self.with(|machine, _| machine.hurry());
            // This mailbox holds the sender.
            let _ = rounds.changed().await;
        }
    }

    fn has_waiting_mail(&self) -> bool {
        self.known_status(&BTreeMap::new()).waiting_mail().next().is_some()
    }

    /// Mails what is left, also to neighbors, because the gateway stops or leaves the topic.
    async fn flush_all(self: &Arc<Self>) {
        let finishing = async {
            // Neighbors say what they have, so that only the rest is mailed.
            drop(self.load_log().await);
            self.call_all(self.with(|machine, _| machine.partners()).into_iter().collect()).await;
            self.change(|machine, _| machine.prepare_stop());
            if self.has_waiting_mail() {
                self.end_backoffs();
            }
            self.hurry(PATIENCE).await;
        };
        // The status says what is left.
        if self.with(|machine, _| machine.may_use_relays()) {
            let _ = timeout(STOP_TIMEOUT, finishing).await;
        }
    }

    /// Sends what is left, because the topic is about to be left. That may still fail.
    pub async fn prepare_leaving(self: &Arc<Self>) {
        self.flush_all().await;
        self.change(|machine, _| machine.cancel_stop());
    }

    async fn prepare_stop(self: &Arc<Self>) {
        if !self.with(|machine, _| machine.may_use_relays()) {
            return;
        }
        self.flush_all().await;
        let topic = self.topic.name();
        if self.has_waiting_mail() {
            tracing::warn!(%topic, "some mail is at no relay, and waits for the next start");
        }
        if let Err(error) = self.topic.save_details().await {
            tracing::warn!(%topic, %error, "cannot save the mailbox; some mail will be sent again");
        }
    }
}

/// Writes an event of the largest size, and reads it on another connection.
async fn probe(relays: &dyn MailRelays, url: &str) -> Result<(), RelayError> {
    let Probe { event, filter, blank } = with_moment(Probe::new);
    let probing = async {
        let writer = relays.connect(url, RelayUse::Probe).await?;
        writer.send(Arc::new(event.clone()), ready(Ok(true)).boxed()).await?;
        drop(writer);
        let reader = match relays.connect(url, RelayUse::Probe).await {
            Ok(reader) => reader,
            Err(_) => {
                sleep(RECONNECT_DELAY).await;
                relays.end_backoff(url);
                relays.connect(url, RelayUse::Probe).await?
            }
        };
        if !reader.fetch(&filter).await?.contains(&event) {
            return Err(RelayError::NotStored);
        }
        reader.send(Arc::new(blank), ready(Ok(true)).boxed()).await.map(drop)
    };
    let slow = || Err(RelayError::Unreachable("it has not answered in time".to_owned()));
    timeout(PROBE_TIMEOUT, probing).await.unwrap_or_else(|_| slow())
}

impl Gossip {
    /// Lets mailboxes reach relays from now on.
    pub fn use_mail_relays(&self, relays: Arc<dyn MailRelays>) {
        self.membership.launcher.mail.relays.get_or_init(|| relays);
        for mailbox in self.mailboxes() {
            mailbox.wake.notify_one();
        }
    }

    /// # Errors
    /// If this is no private topic of this gateway.
    pub fn mailbox(&self, name: &TopicName) -> Result<Arc<TopicMailbox>, TopicError> {
        self.membership.private_topic(name)?.mailbox().ok_or(TopicError::Stopping)
    }

    pub(crate) fn mailboxes(&self) -> Vec<Arc<TopicMailbox>> {
        let topics = self.membership.registry.all();
        topics.iter().filter_map(|topic| topic.state.private_topic()?.mailbox()).collect()
    }

    /// Brings the remaining mail of all topics to their relays, before the gateway stops.
    pub async fn send_remaining_mail(&self) {
        join_all(self.mailboxes().iter().map(TopicMailbox::prepare_stop)).await;
    }
}
