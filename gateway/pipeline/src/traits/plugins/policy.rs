//! Traits through which the pipeline and other modules consult plugins.

use std::{
    any::Any,
    net::IpAddr,
    sync::{Arc, mpsc},
};

use futures_util::future::BoxFuture;
use nostr_gateway_protocol::{Filter, Reason, TopicName, VerifiedEvent};

use crate::{Decision, Origin, Viewer, event::hiding::Effects};

/// The direction in which an event is about to go.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Direction<'a> {
    In,
    /// Outbound to the topics of the [`Context`].
    ToTopics,
    /// Outbound to another relay, through the stream of this name.
    ToUpstream(&'a str),
}

/// Context that the policy receives with the event.
#[derive(Debug)]
pub struct Context<'a> {
    pub direction: Direction<'a>,
    pub origin: &'a Origin,
    /// The topics chosen by routing. For [`Direction::ToTopics`]: those that the event is about to enter.
    pub topics: &'a [TopicName],
    /// Seconds since the Unix epoch.
    pub received_at: u64,
}

/// Decides about events. Implemented by the plugin chain.
pub trait Policy: Send + Sync + 'static {
    /// Creates the worker for one thread, on that thread. It stays there.
    fn worker(&self) -> Box<dyn PolicyWorker>;

    /// Whether any plugin checks events in this direction. If not, callers skip the policy.
    fn has_plugins_for(&self, direction: Direction<'_>) -> bool;

    /// The first of these plugins that is missing or disabled.
    fn missing_plugin(&self, plugins: &[String]) -> Option<String> {
        plugins.first().cloned()
    }
}

/// The result of one step of a policy worker.
pub enum PolicyStep {
    Decided(Decision),
    /// The decision needs an answer from outside this process. Other events are processed meanwhile.
    Asks(Box<dyn ExternalQuery>),
}

/// A query to something outside this process.
pub trait ExternalQuery: Send {
    /// Sends the query without blocking. `answered` is called at most once, on any thread, perhaps before
    /// this returns; it is dropped uncalled if no answer can come.
    fn put(self: Box<Self>, answered: Box<dyn FnOnce(ExternalAnswer) + Send>);
}

/// The answer to a [`ExternalQuery`]. Only the policy that sent the query can read it.
pub struct ExternalAnswer(pub Box<dyn Any + Send>);

/// Evaluates events on one thread, synchronously.
pub trait PolicyWorker {
    /// Decides about an inbound event, and blocks until external queries are answered.
    fn evaluate(&mut self, event: &VerifiedEvent, context: &Context<'_>) -> Decision;

    /// Decides about an inbound event without waiting for anything outside this process.
    fn begin_evaluation(&mut self, event: &VerifiedEvent, context: &Context<'_>) -> PolicyStep {
        PolicyStep::Decided(self.evaluate(event, context))
    }

    /// Continues with an event after its external query was answered. Any worker of the policy can do it.
    fn resume(
        &mut self,
        event: &VerifiedEvent,
        context: &Context<'_>,
        answer: ExternalAnswer,
    ) -> PolicyStep {
        let _ = (event, context, answer);
        PolicyStep::Decided(Decision::Reject(Reason::error("no query was pending")))
    }

    /// Whether some plugins get only public events, because they can send them elsewhere.
    fn has_public_only_plugins(&self) -> bool {
        false
    }

    /// Asks those plugins, after all others, about an inbound event that has proved to be public.
    fn evaluate_public(&mut self, event: &VerifiedEvent, context: &Context<'_>) -> Decision {
        let _ = (event, context);
        Decision::Reject(Reason::error("this policy has no plugins for public events"))
    }

    /// Takes the id of the plugin that rejected or withheld the event in the last call, if one did.
    fn take_rejecting_plugin(&mut self) -> Option<String> {
        None
    }

    /// Gets only the effects for an inbound event that was accepted earlier, and has been held since.
    fn collect_effects(&mut self, event: &VerifiedEvent, context: &Context<'_>) {
        let _ = (event, context);
    }

    /// Takes what plugins have added to the last decision about an inbound event.
    fn take_effects(&mut self) -> Effects {
        Effects::default()
    }

    /// Called between two events when the policy may have changed. Must drop all state of the previous
    /// policy.
    fn refresh(&mut self) {}

    /// Whether any plugin checks events in this direction. If not, callers skip the policy.
    fn has_plugins_for(&self, direction: Direction<'_>) -> bool;

    /// Decides about an outbound event: returns those of the context's topics that it may enter. For another
    /// relay the topics do not matter and are returned unchanged.
    ///
    /// # Errors
    /// When the event is withheld; for topics, when it may enter none of them.
    fn check_outbound(
        &mut self,
        event: &VerifiedEvent,
        context: &Context<'_>,
    ) -> Result<Vec<TopicName>, Withheld>;
}

/// Blocks until an event is decided, for workers whose [`PolicyWorker::begin_evaluation`] makes external queries.
pub fn wait_for_decision(
    worker: &mut dyn PolicyWorker,
    event: &VerifiedEvent,
    context: &Context<'_>,
) -> Decision {
    let mut evaluated = worker.begin_evaluation(event, context);
    loop {
        let query = match evaluated {
            PolicyStep::Decided(decision) => return decision,
            PolicyStep::Asks(query) => query,
        };
        let (answered, answer) = mpsc::sync_channel(1);
        query.put(Box::new(move |answer| drop(answered.send(answer))));
        evaluated = match answer.recv() {
            Ok(answer) => worker.resume(event, context, answer),
            Err(_) => {
                PolicyStep::Decided(Decision::Reject(Reason::error("the plugin did not answer")))
            }
        };
    }
}

/// The reason why an event is withheld.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Withheld {
    Because(Reason),
    /// Its sender must not notice.
    Silently,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, serde::Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum QueryVerb {
    #[default]
    Req,
    Count,
    NegOpen,
}

#[derive(Debug, Clone)]
pub struct ClientQuery {
    pub verb: QueryVerb,
    pub filters: Vec<Filter>,
    /// Of the client's URL.
    pub topic: Option<TopicName>,
    pub address: IpAddr,
    pub viewer: Arc<Viewer>,
}

/// Decides about the queries of clients. Implemented by the read hooks of plugins.
pub trait QueryPolicy: Send + Sync + 'static {
    /// If not, callers skip the policy.
    fn checks_queries(&self) -> bool;

    /// Returns the filters, perhaps with further conditions, or why the query is refused.
    fn check_query(&self, query: ClientQuery) -> BoxFuture<'_, Result<Vec<Filter>, Reason>>;
}

/// Decides which topics a client's visit may join. Implemented by plugins.
pub trait VisitPolicy: Send + Sync + 'static {
    /// May block as long as a plugin may run, so do not call it on an async worker thread.
    fn may_visit(&self, topic: &TopicName) -> bool;
}
