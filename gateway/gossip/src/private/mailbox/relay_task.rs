//! Does the requests of a mailbox at one relay, and listens there for new mail.

use std::{future::pending, pin::pin, sync::Arc, time::Duration};

use futures_util::{FutureExt, StreamExt, stream::BoxStream};
use nostr_gateway_pipeline::traits::mail_relays::{MailConnection, MailRelays, RelayUse};
use nostr_gateway_protocol::{
    Event, Filter,
    private::mailbox::{Action, RelayError, Request},
};
use tokio::time::Instant;

use super::TopicMailbox;

/// The connection to a relay of another member stays open this long, because more letters often follow.
const LINGER: Duration = Duration::from_secs(60);
/// A relay that ends the subscription is read this often.
const RESUBSCRIBE_INTERVAL: Duration = Duration::from_secs(300);

pub(super) struct RelayTask {
    mailbox: Arc<TopicMailbox>,
    relays: Arc<dyn MailRelays>,
    url: String,
    connection: Option<Arc<dyn MailConnection>>,
    subscription: Option<Subscription>,
    used_at: Instant,
}

struct Subscription {
    filter: Filter,
    /// `None` once the relay has ended it.
    events: Option<BoxStream<'static, Event>>,
    opened_at: Instant,
}

impl RelayTask {
    pub fn new(mailbox: Arc<TopicMailbox>, relays: Arc<dyn MailRelays>, url: String) -> Self {
        Self { mailbox, relays, url, connection: None, subscription: None, used_at: Instant::now() }
    }

    /// Runs until it is aborted. The state machine then repeats the request that was in flight.
    pub async fn run(mut self) {
        let mut rounds = self.mailbox.rounds.subscribe();
        loop {
            rounds.mark_unchanged();
            self.maintain_connection().await;
            match self.mailbox.with(|machine, context| machine.next_request(&self.url, context)) {
                Some(request) => self.perform(request).await,
                // The mailbox holds the sender.
                None => drop(self.while_listening(rounds.changed()).await),
            }
        }
    }

    /// Notices a lost connection, closes one that is not needed, and keeps the subscription up to date.
    async fn maintain_connection(&mut self) {
        let Some(connection) = self.connection.clone() else { return };
        if connection.closed().now_or_never().is_some() {
            self.subscription = None;
            self.connection = None;
            return self.mailbox.change(|machine, _| machine.on_disconnected(&self.url));
        }
        let Some(filter) = self.mailbox.with(|machine, _| machine.subscription(&self.url)) else {
            self.subscription = None;
            self.connection.take_if(|_| self.used_at.elapsed() >= LINGER);
            return;
        };
        let is_current = self.subscription.as_ref().is_some_and(|open| {
            open.filter == filter
                && (open.events.is_some() || open.opened_at.elapsed() < RESUBSCRIBE_INTERVAL)
        });
        if !is_current {
            self.subscription = None;
            let events = Some(connection.subscribe(filter.clone()).await);
            self.subscription = Some(Subscription { filter, events, opened_at: Instant::now() });
            self.mailbox.change(|machine, _| machine.read_heads_again(&self.url));
        }
    }

    async fn perform(&mut self, request: Request) {
        let answer = match self.connect().await {
            Ok(connection) => {
                let mailbox = self.mailbox.clone();
                self.while_listening(exchange(&mailbox, &*connection, &request)).await
            }
            Err(error) => Some(Err(error)),
        };
        self.used_at = Instant::now();
        let Some(answer) = answer else { return };
        if let Err(error) = &answer {
            tracing::debug!(url = self.url, %error, "a request of the mailbox has failed");
        }
        self.mailbox.change(|machine, now| machine.on_answer(request, answer, now));
    }

    async fn connect(&mut self) -> Result<Arc<dyn MailConnection>, RelayError> {
        if let Some(connection) = &self.connection {
            return Ok(connection.clone());
        }
        let is_chosen = self.mailbox.with(|machine, _| machine.is_chosen(&self.url));
        let usage = if is_chosen { RelayUse::Chosen } else { RelayUse::Listed };
        let connection = self.relays.connect(&self.url, usage).await?;
        self.connection = Some(connection.clone());
        self.used_at = Instant::now();
        // Subscribes before the heads are read, so that no letter falls between the two.
        self.maintain_connection().await;
        Ok(connection)
    }

    /// Passes live events on until some work is done.
    async fn while_listening<T>(&mut self, work: impl Future<Output = T>) -> T {
        let mut work = pin!(work);
        loop {
            let event = tokio::select! {
                result = &mut work => return result,
                event = next_event(self.subscription.as_mut()) => event,
            };
            self.mailbox.change(|machine, now| machine.on_live_event(&self.url, &event, now));
        }
    }
}

/// Waits forever if there is no subscription, or it ends.
async fn next_event(subscription: Option<&mut Subscription>) -> Event {
    if let Some(subscription) = subscription
        && let Some(events) = &mut subscription.events
    {
        match events.next().await {
            Some(event) => return event,
            None => subscription.events = None,
        }
    }
    pending().await
}

/// Returns the relay's answer, or `None` if the event may no longer be sent.
async fn exchange(
    mailbox: &TopicMailbox,
    connection: &dyn MailConnection,
    request: &Request,
) -> Option<Result<Vec<Event>, RelayError>> {
    let event = match &request.action {
        Action::Read(filter) => return Some(connection.fetch(filter).await),
        Action::Write(event) => Arc::new(Event::clone(event)),
    };
    let may_write = || mailbox.with(|machine, context| machine.may_write(request, context.now));
    let last_check = async { mailbox.withdraw_removed().await.map(|()| may_write()) };
    match connection.send(event, last_check.boxed()).await {
        Ok(is_sent) => is_sent.then(|| Ok(Vec::new())),
        Err(error) => Some(Err(error)),
    }
}
