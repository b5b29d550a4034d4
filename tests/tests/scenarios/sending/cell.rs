//! One cell of the table: a gateway, its destination, and the events that must and must not arrive there.

use std::{collections::HashMap, fs};

use nostr_gateway_tests::{RawClient, ScriptedRelay, events, plugins::replace};
use nostr_sdk::{Event, EventId, Keys};

use super::{
    destination::{Node, inbox, mail_member, neighbor, readable, wait_for_mail},
    support::{
        DAY_S, TIMEOUT, bridge, builder, eventually, note, publish, relay, relay_list, run,
        wait_until_acknowledged, with_outbox,
    },
};

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Way {
    Stream,
    Outbox,
    Inbox,
    Topic,
    Mail,
}

/// The gateway's state during a change. If only a running gateway can make it, `Stopped` adds a restart.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Mode {
    Running,
    Stopped,
}

#[derive(Clone, Copy, PartialEq)]
pub enum Fate {
    Sent,
    Withheld,
    /// The change checks this event itself.
    Either,
}

pub struct Cell {
    pub way: Way,
    pub mode: Mode,
    pub gateway: Node,
    /// The destination of a stream or of the outbox, or the relay of the mailboxes.
    pub relay: ScriptedRelay,
    /// The destination of the other ways.
    pub peer: Option<Node>,
    /// The owner of the outbox, or of the peer's inbox.
    pub user: Keys,
    /// How far ahead new events are dated, in seconds.
    pub clock_offset: u64,
    /// Whether the destination was checked after the last change of a fate.
    pub is_checked: bool,
    is_relay_away: bool,
    events: Vec<Event>,
    fates: HashMap<EventId, Fate>,
}

impl Cell {
    /// Starts a cell with the events "unselected", "delivered" and "owed". Its destination is away.
    pub async fn start(name: &str, way: Way, mode: Mode) -> Self {
        let user = Keys::generate();
        let builder = match way {
            Way::Outbox => with_outbox(builder(name), &user),
            Way::Inbox => builder(name).set("inbox", "direct", "true"),
            _ => builder(name),
        };
        let mut cell = Self {
            way,
            mode,
            gateway: Node::start(builder.topics(&[])).await,
            relay: relay().await,
            peer: None,
            user,
            clock_offset: 0,
            is_checked: false,
            is_relay_away: false,
            events: Vec::new(),
            fates: HashMap::new(),
        };

        // Only a topic that a command has joined can be left by one.
        run(&cell.gateway, "topic join town").await;

        // An old note is a client's copy on `/`, and on the topic's URL it precedes the stream.
        let unselected = events::event(&Keys::generate(), 1, "unselected", &[], cell.now() - DAY_S);
        let gateway = &cell.gateway;
        let url = if way == Way::Topic { gateway.url() } else { gateway.topic_url("town") };
        publish(&url, &unselected).await;
        cell.expect(&unselected, Fate::Withheld);

        cell.connect().await;
        cell.deliver_and_cut_off().await;
        cell.write("owed", Fate::Sent).await;
        cell
    }

    async fn connect(&mut self) {
        match self.way {
            Way::Stream => {
                self.append(&bridge(&self.relay.url()));
                run(&self.gateway, "config reload").await;
                let is_live = |stream: &serde_json::Value| stream["relays"][0]["state"] == "live";
                self.gateway.wait_for_stream("bridge", "it is live", TIMEOUT, is_live).await;
            }
            Way::Outbox => self.publish(&relay_list(&self.user, &self.relay, 60), Fate::Sent).await,
            Way::Inbox => self.peer = Some(inbox(&self.gateway, &self.user).await),
            Way::Topic => self.peer = Some(neighbor(&self.gateway).await),
            Way::Mail => self.peer = Some(mail_member(&self.gateway, &self.relay).await),
        }
    }

    /// Delivers an event, waits until the gateway knows that, and stops the destination.
    async fn deliver_and_cut_off(&mut self) {
        let event = self.write("delivered", Fate::Sent).await;
        self.compare().await;
        match self.way {
            Way::Topic => drop(run(&self.gateway, "topic sync town").await),
            Way::Mail => wait_for_mail(&self.gateway, "collected").await,
            _ => wait_until_acknowledged(&self.gateway, &event).await,
        }

        self.relay.stop();
        self.is_relay_away = true;
        if let Some(peer) = &mut self.peer {
            peer.stop().await;
            let is_alone =
                async || self.gateway.topic_status(self.topic()).await["neighbors"][0].is_null();
            assert!(eventually(is_alone).await, "the neighbor stays");
        }
    }

    pub fn now(&self) -> u64 {
        events::now() + self.clock_offset
    }

    fn topic(&self) -> &'static str {
        if self.way == Way::Mail { "den" } else { "town" }
    }

    /// The URL of the gateway or its peer at which clients use this way.
    pub fn url_of(&self, node: &Node) -> String {
        match self.way {
            Way::Outbox | Way::Inbox => node.url(),
            _ => node.topic_url(self.topic()),
        }
    }

    /// Signs an event that this way selects.
    pub fn sign(&self, text: &str, created_at: u64) -> Event {
        let (author, recipient) = (Keys::generate(), self.user.public_key().to_hex());
        match self.way {
            Way::Outbox => events::event(&self.user, 1, text, &[], created_at),
            Way::Inbox => events::event(&author, 1_059, text, &[&["p", &recipient]], created_at),
            _ => events::event(&author, 1, text, &[], created_at),
        }
    }

    /// Finds an earlier event by its content.
    pub fn event(&self, text: &str) -> Event {
        self.events.iter().find(|event| event.content == text).unwrap().clone()
    }

    pub fn expect(&mut self, event: &Event, fate: Fate) {
        self.is_checked = false;
        if self.fates.insert(event.id, fate).is_none() {
            self.events.push(event.clone());
        }
    }

    pub async fn publish(&mut self, event: &Event, fate: Fate) {
        publish(&self.url_of(&self.gateway), event).await;
        self.expect(event, fate);
    }

    pub async fn write(&mut self, text: &str, fate: Fate) -> Event {
        let event = self.sign(text, self.now());
        self.publish(&event, fate).await;
        event
    }

    /// Starts a member of `town` that has this event, and lets the gateway synchronize with it.
    pub async fn member_with(&mut self, event: &Event, fate: Fate) -> Node {
        let (member, ordinary) = (neighbor(&self.gateway).await, note("by a member"));
        for (event, fate) in [(event, fate), (&ordinary, Fate::Sent)] {
            publish(&member.topic_url("town"), event).await;
            self.expect(event, fate);
        }
        self.synchronize().await;
        member
    }

    pub async fn synchronize(&self) {
        self.gateway.wait_for_neighbors("town", 1, TIMEOUT).await;
        run(&self.gateway, "topic sync town").await;
    }

    pub async fn stop_in_stopped_mode(&mut self) {
        if self.mode == Mode::Stopped {
            self.gateway.stop().await;
        }
    }

    pub async fn restart_in_stopped_mode(&mut self) {
        self.stop_in_stopped_mode().await;
        self.gateway.resume().await;
    }

    /// Runs a command in the cell's mode, and returns its output.
    pub async fn command(&mut self, line: &str) -> String {
        self.stop_in_stopped_mode().await;
        let output = run(&self.gateway, line).await;
        self.gateway.resume().await;
        output
    }

    pub fn config(&self) -> String {
        fs::read_to_string(self.gateway.config_file()).unwrap()
    }

    pub fn append(&self, table: &str) {
        replace(&self.gateway.config_file(), format!("{}\n{table}", self.config()).as_bytes());
    }

    /// Replaces text of the configuration file in the cell's mode.
    pub async fn edit_file(&mut self, old: &str, new: &str) {
        self.stop_in_stopped_mode().await;
        let text = self.config();
        assert!(text.contains(old), "{old:?} is not in {text:?}");
        replace(&self.gateway.config_file(), text.replace(old, new).as_bytes());

        match self.mode {
            Mode::Running => drop(run(&self.gateway, "config reload").await),
            Mode::Stopped => self.gateway.resume().await,
        }
    }

    /// Makes another relay the destination, which must not get what the first one has.
    pub fn move_to(&mut self, relay: ScriptedRelay) {
        (self.relay, self.is_relay_away) = (relay, false);
        self.expect(&self.event("delivered"), Fate::Withheld);
    }

    pub async fn resume_relay(&mut self) {
        if std::mem::take(&mut self.is_relay_away) {
            self.relay.restart().await;
        }
    }

    /// Lets the destination return, and checks that it gets all that is meant and nothing else.
    pub async fn check(&mut self) {
        self.resume_relay().await;
        if self.way == Way::Mail {
            self.write("marker", Fate::Sent).await;
            run(&self.gateway, "topic mailbox den").await;
            wait_for_mail(&self.gateway, "at_relays").await;
            return self.check_mail().await;
        }

        if let Some(peer) = &mut self.peer {
            peer.resume().await;
        }
        self.pass_marker().await;
        // A marker can overtake members' events, which a stream delays.
        if self.way == Way::Stream {
            let is_idle = async || {
                let waiting = self.gateway.command_after_edit(&["waiting", "--json"]).await;
                waiting.json()["total"] == 0
            };
            assert!(eventually(is_idle).await, "{:?}", run(&self.gateway, "waiting").await);
        }
        self.pass_marker().await;
    }

    async fn pass_marker(&mut self) {
        self.write(&format!("marker {}", self.events.len()), Fate::Sent).await;
        self.compare().await;
    }

    /// Lets the member collect its mail. The gateway is stopped, so that nothing takes a direct connection.
    pub async fn check_mail(&mut self) {
        self.gateway.stop().await;
        let member = self.peer.as_mut().unwrap();
        member.resume().await;
        run(member, "topic mailbox den").await;
        self.compare().await;
    }

    /// Returns the ids that were offered to the relay, or that the peer has.
    pub async fn received(&self) -> Vec<String> {
        let Some(peer) = &self.peer else {
            return self.relay.counts().events.into_keys().collect();
        };

        let url = self.url_of(peer);
        let mut client = RawClient::connect(&url).await;
        if self.way == Way::Inbox {
            let tags: &[&[&str]] = &[&["relay", &url], &["challenge", &client.challenge().await]];
            assert!(
                client.send_auth(&events::event(&self.user, 22_242, "", tags, self.now())).await.0
            );
        }
        readable(&mut client, &self.events).await
    }

    /// Waits for all that is meant, and checks that nothing else has arrived by then.
    pub async fn compare(&mut self) {
        let select = |received: &[String], fate: Fate, is_received: bool| {
            let events = self.events.iter().filter(|event| {
                self.fates[&event.id] == fate
                    && received.contains(&event.id.to_hex()) == is_received
            });
            Vec::from_iter(events.map(|event| &event.content))
        };
        eventually(async || select(&self.received().await, Fate::Sent, false).is_empty()).await;

        let received = self.received().await;
        let lost = select(&received, Fate::Sent, false);
        let mut leaked = select(&received, Fate::Withheld, true);
        let known = events::ids(&self.events);
        leaked.extend(received.iter().filter(|id| !known.contains(id)));
        assert!(lost.is_empty() && leaked.is_empty(), "lost {lost:?}, leaked {leaked:?}");
        self.is_checked = true;
    }
}
