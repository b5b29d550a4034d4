//! Compares the rights of clients with the manual: role × listener × access rule × revocation × connection.
//!
//! Each access rule has one gateway. Each pair of role and revocation has its own key and site.

mod connection;
mod model;
mod server;

use std::{collections::HashMap, fmt, time::Duration};

use futures_util::future::join_all;
use nostr_gateway_tests::events;
use nostr_sdk::{Event, Keys};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use serde_json::json;
use tokio::time::timeout;

use self::{
    connection::Connection,
    model::{Action, Case, Listener, ROLES, RULES, Revocation, Role, Rule},
    server::{Holder, Samples, Server},
};

/// Elapses only for a wrong cell: a subscription that stays open, but lacks an event.
const LIVE_TIMEOUT: Duration = Duration::from_secs(15);

/// The paths to which each client connects, and what it tries there.
const PATHS: [(&str, &[Action]); 2] = {
    use Action::*;
    [
        ("/", &[ReadPublic, ReadDraft, ReadPrivateAtRoot, WritePublic]),
        ("/topic/den", &[ReadPrivate, WritePrivate, ForwardPrivate]),
    ]
};

#[derive(Clone, Copy, Debug, PartialEq)]
enum Stage {
    /// The control, before any revocation.
    Before,
    /// An old subscription right after its own revocation, before another change can end it.
    JustRevoked,
    /// That subscription after all revocations.
    Subscribed,
    /// A new request on a connection from before the revocation.
    StillOpen,
    New,
    Restarted,
}

struct Cell {
    case: Case,
    stage: Stage,
    action: Action,
    succeeded: bool,
    /// The gateway has ended the connection or subscription, and was free to, because it lost a right.
    is_rightly_closed: bool,
}

impl Cell {
    fn expected(&self) -> Option<bool> {
        match self.stage {
            Stage::Before => self.case.before_revocation().allows(self.action),
            _ => self.case.allows(self.action),
        }
    }

    fn is_wrong(&self) -> bool {
        match self.expected() {
            Some(true) => !self.succeeded && !self.is_rightly_closed,
            Some(false) => self.succeeded,
            None => false,
        }
    }
}

impl fmt::Display for Cell {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { case: Case { rule, role, revocation, listener }, stage, action, .. } = self;
        let expected = if self.succeeded { "fail" } else { "succeed" };
        write!(
            f,
            "{role:?} {revocation:?} {listener:?} {rule:?} {stage:?}: {action:?} must {expected}"
        )
    }
}

/// A holder's client at one listener.
struct Client<'a> {
    case: Case,
    holder: &'a Holder,
}

impl Client<'_> {
    fn origin(&self) -> Option<&str> {
        let is_page = self.case.listener == Listener::Page || self.case.role.is_site();
        is_page.then_some(&self.holder.origin)
    }

    fn login(&self) -> Option<&Keys> {
        (self.case.role != Role::Anonymous).then_some(&self.holder.keys)
    }

    fn cell(&self, stage: Stage, action: Action, succeeded: bool) -> Cell {
        Cell { case: self.case, stage, action, succeeded, is_rightly_closed: false }
    }

    async fn connect(
        &self,
        server: &Server,
        path: &str,
        actions: &'static [Action],
    ) -> Session<'_> {
        let url = format!("ws://{}{path}", server.address(self.case.listener));
        let connection = Connection::open(&url, self.origin(), self.login()).await;
        Session { client: self, actions, connection }
    }
}

/// A client's connection to one of [`PATHS`].
struct Session<'a> {
    client: &'a Client<'a>,
    actions: &'static [Action],
    connection: Connection,
}

impl Session<'_> {
    /// Tries each action with a new request.
    async fn observe(&mut self, stage: Stage, samples: &Samples) -> Vec<Cell> {
        let mut cells = Vec::new();
        for &action in self.actions {
            let text = format!("{:?} {stage:?} {action:?}", self.client.case.listener);
            let succeeded = if let Some(event) = sample(samples, action) {
                self.connection.reads(event).await
            } else if action == Action::ForwardPrivate {
                self.connection.writes(&events::note(&Keys::generate(), &text)).await
            } else {
                self.connection.writes(&events::note(&self.client.holder.keys, &text)).await
            };
            cells.push(self.client.cell(stage, action, succeeded));
        }
        cells
    }

    /// Observes a connection from before the revocation: its new requests, and its subscription.
    async fn observe_again(&mut self, own_samples: &Samples, samples: &Samples) -> Vec<Cell> {
        let mut cells = self.observe(Stage::StillOpen, samples).await;
        for cell in &mut cells {
            cell.is_rightly_closed = self.may_close() && !self.connection.is_open();
        }

        cells.extend(self.observe_live(Stage::JustRevoked, own_samples).await);
        cells.extend(self.observe_live(Stage::Subscribed, samples).await);
        cells
    }

    fn may_close(&self) -> bool {
        self.actions.iter().any(|&action| self.client.case.loses(action))
    }

    /// Subscribes to the samples that follow the holder's revocation, and to the last ones.
    async fn subscribe(&mut self) {
        let labels = [&self.client.holder.origin, "last"];
        self.connection.subscribe(json!({"kinds": [1, 31_234], "#d": labels})).await;
    }

    async fn observe_live(&mut self, stage: Stage, samples: &Samples) -> Vec<Cell> {
        let mut cells = Vec::new();
        for &action in self.actions {
            let Some(event) = sample(samples, action) else { continue };
            if self.client.case.allows(action) == Some(true) {
                let _ = timeout(LIVE_TIMEOUT, self.connection.wait_for_live(event)).await;
            }

            let succeeded = self.connection.has_received_live(event);
            cells.push(Cell {
                is_rightly_closed: self.may_close() && !self.connection.is_subscribed(),
                ..self.client.cell(stage, action, succeeded)
            });
        }
        cells
    }
}

/// Returns the event that the action reads, if any.
fn sample(samples: &Samples, action: Action) -> Option<&Event> {
    match action {
        Action::ReadPublic => Some(&samples.public),
        Action::ReadDraft => Some(&samples.draft),
        Action::ReadPrivate | Action::ReadPrivateAtRoot => Some(&samples.private),
        _ => None,
    }
}

/// Lets all clients try all actions on new connections, and returns these.
async fn observe_new<'a>(
    server: &Server,
    clients: &'a [Client<'a>],
    stage: Stage,
    samples: &Samples,
    cells: &mut Vec<Cell>,
) -> Vec<Session<'a>> {
    let mut sessions = Vec::new();
    for client in clients {
        let is_served =
            server.serves_file(client.case.listener, client.origin(), client.login()).await;
        cells.push(client.cell(stage, Action::GetPrivateFile, is_served));
        for (path, actions) in PATHS {
            sessions.push(client.connect(server, path, actions).await);
        }
    }

    // Concurrent, because the port for phones holds the messages of strangers for seconds.
    let observed = join_all(sessions.iter_mut().map(|s| s.observe(stage, samples))).await;
    cells.extend(observed.into_iter().flatten());
    sessions
}

/// Fills the table for one access rule.
async fn observe_rule(rule: Rule, holders: &[Holder]) -> Vec<Cell> {
    let mut clients = Vec::new();
    for holder @ &Holder { role, revocation, .. } in holders {
        for &listener in role.listeners() {
            clients.push(Client { case: Case { rule, role, revocation, listener }, holder });
        }
    }

    let mut cells = Vec::new();
    let server = Server::start(rule, holders).await;
    let samples = server.publish_samples("first").await;
    let mut open = observe_new(&server, &clients, Stage::Before, &samples, &mut cells).await;
    join_all(open.iter_mut().map(Session::subscribe)).await;

    let mut own_samples = HashMap::new();
    for holder in holders {
        server.revoke(holder).await;
        own_samples.insert(&holder.origin, server.publish_samples(&holder.origin).await);
    }
    let samples = server.publish_samples("last").await;

    // New connections go first, so that leaked samples have long reached the old subscriptions.
    observe_new(&server, &clients, Stage::New, &samples, &mut cells).await;
    let observed =
        open.iter_mut().map(|s| s.observe_again(&own_samples[&s.client.holder.origin], &samples));
    cells.extend(join_all(observed).await.into_iter().flatten());
    drop(open);

    let server = server.restart().await;
    observe_new(&server, &clients, Stage::Restarted, &samples, &mut cells).await;
    cells
}

#[tokio::test(flavor = "multi_thread")]
async fn every_client_has_the_rights_that_the_manual_gives_it() {
    // The table needs over 2,000 sockets.
    let limit = getrlimit(Resource::Nofile);
    let _ = setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, ..limit });

    let mut holders = Vec::from_iter(ROLES.into_iter().flat_map(|(role, revocations)| {
        revocations.iter().map(move |&revocation| Holder::new(role, revocation))
    }));
    // `topic disallow` goes first: a change of the access list that closes guests would hide its faults.
    holders.sort_by_key(|holder| holder.revocation != Revocation::TopicDisallow);
    let tables = join_all(RULES.map(|rule| observe_rule(rule, &holders))).await;

    let cells = Vec::from_iter(tables.iter().flatten().filter(|cell| cell.expected().is_some()));
    let mut wrong = Vec::from_iter(cells.iter().filter(|c| c.is_wrong()).map(|c| c.to_string()));
    wrong.sort();
    assert!(
        wrong.is_empty(),
        "{}\n{} of {} cells are wrong",
        wrong.join("\n"),
        wrong.len(),
        cells.len()
    );
}
