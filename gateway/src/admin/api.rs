//! Commands for a running gateway, and their replies.

use std::{collections::BTreeMap, fmt, net::SocketAddr, path::PathBuf, sync::Arc};

use futures_util::{future::BoxFuture, stream::BoxStream};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

pub use crate::audit::Actor;
use crate::{
    pipeline::refusals::Cause,
    protocol::{Network, PublicKey, TopicName, limits::MAX_EVENT_BYTES},
};

/// Maximum event JSON per import command, in bytes, unless a single event is longer.
pub const IMPORT_PART: usize = 1 << 20;
/// Maximum length of an imported event, in bytes. Escapes can make it longer than its canonical form.
pub const IMPORT_LINE: usize = 2 * MAX_EVENT_BYTES;

/// Commands of the control socket, as JSON like `{"command": "topic_join", "topic": "cats"}`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "command", rename_all = "snake_case", deny_unknown_fields)]
pub enum Command {
    /// The state of all parts.
    Status,
    /// The local endpoint and the neighbors in all topics.
    Peers,
    /// The network checks of `doctor`.
    Doctor,
    TopicList,
    TopicShow {
        name: TopicName,
    },
    TopicPeers {
        name: TopicName,
    },
    TopicCreate {
        name: TopicName,
        #[serde(default)]
        private: bool,
    },
    TopicJoin {
        topic: NameOrInvite,
    },
    TopicLeave {
        name: TopicName,
        /// Leave even if the topic's admin key is stored here, and delete that key.
        #[serde(default)]
        forget_admin_key: bool,
    },
    /// Creates a link to this gateway in a public topic.
    TopicLink {
        name: TopicName,
    },
    /// Asks the neighbors which topics they list.
    TopicDiscover,
    /// Creates an invite to a private topic.
    TopicInvite {
        name: TopicName,
        /// The invite admits only one gateway.
        #[serde(default)]
        once: bool,
    },
    /// Rotates the secret of a private topic.
    TopicRotate {
        name: TopicName,
        /// Endpoint ids of members to exclude.
        #[serde(default)]
        exclude: Vec<String>,
        /// Seconds for which the old secret is still accepted; `None` for the default.
        #[serde(default)]
        grace_s: Option<u64>,
    },
    /// Returns the admin key of a private topic.
    TopicExportAdmin {
        name: TopicName,
    },
    /// Makes this gateway an admin of a private topic.
    TopicImportAdmin {
        key: AdminKeyText,
    },
    /// Reconciles with all neighbors now.
    TopicSync {
        name: TopicName,
    },
    /// Lets a web site use a private topic.
    TopicAllow {
        name: TopicName,
        origin: String,
    },
    /// Undoes that, or dismisses the site's request.
    TopicDisallow {
        name: TopicName,
        origin: String,
    },
    /// Adds a stored event to a topic, even a private or a local one.
    Share {
        id: String,
        topic: TopicName,
    },
    /// Imports events, as if a client had published them.
    Import {
        /// One event per line. In a request of type `application/jsonl`, they follow the command's line.
        #[serde(default)]
        events: Lines,
        /// The line number of the first event, for messages.
        first: u64,
        /// Topics for the events, instead of those that routing assigns.
        #[serde(default)]
        topics: Option<Vec<TopicName>>,
    },
    /// Returns all stored events, in the order in which they were stored.
    Export {
        /// A filter of NIP-01, as JSON.
        #[serde(default)]
        filter: Option<String>,
        /// Only events of this topic, in the order in which they were added to it.
        #[serde(default)]
        topic: Option<TopicName>,
    },
    /// Returns matching stored events, newest first.
    Scan {
        /// A filter of NIP-01, as JSON. `limit` and `search` are supported.
        filter: String,
        #[serde(default)]
        topic: Option<TopicName>,
        /// Return only the number of events.
        #[serde(default)]
        count: bool,
    },
    /// Deletes matching events. Peers and relays cannot bring them back.
    Delete {
        /// A filter of NIP-01, as JSON.
        filter: String,
        #[serde(default)]
        topic: Option<TopicName>,
    },
    /// Returns the events that plugins hold for review.
    ReviewList,
    /// Approves or rejects one of them.
    ReviewDecide {
        id: String,
        approve: bool,
    },
    /// Returns refusals of events, newest first.
    Refused(RefusalQuery),
    /// Bans a key, an event or an address, and deletes the stored events of a key or event.
    Ban(RuleRequest),
    Unban(RuleRequest),
    /// Adds a key to the list of `[access]`, or exempts an event from bans of authors and kinds.
    Allow(RuleRequest),
    Unallow(RuleRequest),
    /// Returns everything that is banned or allowed.
    Banned,
    /// Synchronizes this gateway with a relay, once.
    Sync {
        /// `ws://` or `wss://`.
        url: RelayText,
        #[serde(default = "yes")]
        down: bool,
        #[serde(default)]
        up: bool,
        /// A filter of NIP-01, as JSON; all events without one.
        #[serde(default)]
        filter: Option<String>,
        /// Events from the relay are added to this topic, and only its events are sent.
        #[serde(default)]
        topic: Option<TopicName>,
        /// Only count the events.
        #[serde(default)]
        dry_run: bool,
        /// Authenticate with the gateway's key when the relay asks for it (NIP-42).
        #[serde(default)]
        auth: bool,
        /// Without a topic, events from the relay are not shared.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        local: bool,
    },
    /// Writes a backup to a file.
    Backup {
        /// An absolute path on the gateway's machine.
        file: PathBuf,
        /// Include the key of the encrypted secrets.
        #[serde(default)]
        with_key: bool,
    },
    /// Restores a backup. After replying, the gateway restarts with it.
    Restore {
        /// An absolute path on the gateway's machine.
        file: PathBuf,
        /// Replace an existing database, which is moved aside.
        #[serde(default)]
        force: bool,
    },
    Owner {
        request: OwnerRequest,
    },
    UpstreamList,
    UpstreamShow {
        name: String,
    },
    /// Stops a stream until it is resumed.
    UpstreamPause {
        name: String,
    },
    UpstreamResume {
        name: String,
    },
    /// Creates a token that signs one browser in to the web page.
    PageToken,
    /// Ends all sessions of the web page.
    PageSignOut,
    /// Reloads the configuration.
    ConfigReload,
    PluginList,
    PluginShow {
        id: String,
    },
    /// Checks plugins and grants for changes now, and returns the result.
    PluginLook {
        /// The plugin folder with this name is complete, so do not wait for further changes.
        #[serde(default)]
        folder: Option<String>,
    },
    /// Deletes the stored data of a plugin that was removed.
    PluginForget {
        id: String,
    },
    /// Ends a quarantine.
    PluginLift {
        id: String,
    },
    /// Enables a plugin and ends its quarantine. Grants no capabilities.
    PluginEnable {
        id: String,
    },
    PluginDisable {
        id: String,
    },
}

/// Conditions for refusals. All that are set must hold.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct RefusalQuery {
    /// Unix seconds.
    pub since: Option<u64>,
    pub author: Option<PublicKey>,
    pub id: Option<String>,
    pub cause: Option<Cause>,
    pub limit: Option<u64>,
    /// `next` of the previous reply, to get older refusals.
    pub before: Option<u64>,
}

/// The target of a rule: exactly one of `key`, `event` and `address`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct RuleRequest {
    pub key: Option<PublicKey>,
    pub event: Option<String>,
    pub address: Option<Network>,
    pub reason: Option<String>,
}

/// Commands about owners and their events. They name people, so the admin listener has none of them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "action", rename_all = "snake_case", deny_unknown_fields)]
pub enum OwnerRequest {
    Status,
    Where { id: String },
    List,
    Add { key: PublicKey },
    Remove { key: PublicKey },
    InboxOn { key: PublicKey, address: Option<SocketAddr> },
    InboxOff { key: PublicKey },
    Lists { owner: Option<PublicKey> },
    RestoreList { owner: Option<PublicKey>, name: String, version: Option<i64>, exact: bool },
}

const fn yes() -> bool {
    true
}

/// Why a delete filter cannot have a `search`.
pub const NO_WORDS: &str = "the filter: `search` does not find all matches; delete by \"ids\"";

/// A topic's name or an invite. Invites are secret, so it is not logged.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct NameOrInvite(pub String);

impl fmt::Debug for NameOrInvite {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("…")
    }
}

/// A relay's URL as entered. It may contain a password by mistake, so it is not logged.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct RelayText(pub String);

impl fmt::Debug for RelayText {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("…")
    }
}

/// Events to import. They may be private, so they are not logged.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Lines(pub String);

impl fmt::Debug for Lines {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} bytes", self.0.len())
    }
}

/// The result of an import.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Imported {
    /// New events, including ephemeral ones that were delivered.
    pub added: u64,
    /// Stored already, or replaced by a newer version.
    pub known: u64,
    #[serde(default)]
    pub expired: u64,
    /// New events of private topics that this gateway does not have.
    #[serde(default)]
    pub isolated: u64,
    pub refused: u64,
    /// Refused events that may be accepted later, because a plugin or the store failed.
    #[serde(default)]
    pub undecided: u64,
    /// Reasons for refusals, and how often each occurred.
    pub reasons: BTreeMap<String, u64>,
    /// The first refusals, with their line numbers.
    pub lines: Vec<(u64, String)>,
}

/// A topic's admin key, as printed by `topic export-admin`. It is secret, so it is not logged.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct AdminKeyText(pub String);

impl fmt::Debug for AdminKeyText {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("…")
    }
}

/// The kind of error for which a command failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum CommandErrorKind {
    /// The command is invalid.
    #[serde(rename = "wrong")]
    InvalidArgument,
    /// Something that the command names does not exist.
    Unknown,
    /// The gateway's state or configuration does not allow it.
    Refused,
    /// An operation failed unexpectedly.
    Failed,
}

/// The error of a command that was not carried out.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CommandError {
    pub cause: CommandErrorKind,
    /// A message for the user.
    pub error: String,
}

impl CommandError {
    pub fn new(cause: CommandErrorKind, error: impl ToString) -> Self {
        Self { cause, error: error.to_string() }
    }
}

/// The reply to a command.
pub enum Reply {
    /// Sent within an hour.
    Done(Value),
    Refused(CommandError),
    /// For long commands: reports progress from time to time, with up to minutes in between. Each line is
    /// `{"progress": …}`, the last one `{"done": …}` or `{"refused": …}`.
    Lines(BoxStream<'static, Line>),
}

/// A line of a reply with progress.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Line {
    Progress(Value),
    Done(Value),
    Refused(CommandError),
}

/// Carries out commands.
pub trait Control: Send + Sync + 'static {
    /// Runs a command. The audit file names the actor if it changes something.
    fn run_as(self: Arc<Self>, actor: Actor, command: Command) -> BoxFuture<'static, Reply>;

    /// Runs a command of the operator.
    fn run(self: Arc<Self>, command: Command) -> BoxFuture<'static, Reply> {
        self.run_as(Actor::Operator, command)
    }
}

/// The command for a GET request on the admin listener. Web pages can send such requests, so these commands
/// change nothing and take no arguments.
pub fn readable(path: &str) -> Option<Command> {
    match path {
        "/status" => Some(Command::Status),
        "/peers" => Some(Command::Peers),
        "/topics" => Some(Command::TopicList),
        "/upstreams" => Some(Command::UpstreamList),
        "/plugins" => Some(Command::PluginList),
        _ => None,
    }
}

impl CommandError {
    pub(super) fn json(&self) -> Value {
        json!({ "cause": self.cause, "error": self.error })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_parse_as_documented() {
        let read = |text: &str| serde_json::from_str::<Command>(text);
        assert_eq!(read(r#"{"command":"status"}"#).unwrap(), Command::Status);
        let join = read(r#"{"command":"topic_join","topic":"cats"}"#).unwrap();
        assert_eq!(join, Command::TopicJoin { topic: NameOrInvite("cats".into()) });
        assert!(!format!("{join:?}").contains("cats"), "an invite is a secret");
        let import = read(r#"{"command":"topic_import_admin","key":"a secret"}"#).unwrap();
        assert!(!format!("{import:?}").contains("secret"));
        let sync = read(r#"{"command":"sync","url":"wss://me:password@relay.example"}"#).unwrap();
        assert!(!format!("{sync:?}").contains("password"));
        let name = TopicName::new("cats").unwrap();
        let leave = read(r#"{"command":"topic_leave","name":"cats"}"#).unwrap();
        assert_eq!(leave, Command::TopicLeave { name: name.clone(), forget_admin_key: false });
        let restore = read(r#"{"command":"restore","file":"/a"}"#).unwrap();
        assert_eq!(restore, Command::Restore { file: "/a".into(), force: false });
        let rotate = read(r#"{"command":"topic_rotate","name":"cats"}"#).unwrap();
        assert_eq!(rotate, Command::TopicRotate { name, exclude: Vec::new(), grace_s: None });
        for wrong in [
            "",
            "{}",
            r#"{"command":"stop"}"#,
            r#"{"command":"ban","key":"me"}"#,
            r#"{"command":"refused","cause":"mood"}"#,
            r#"{"command":"refused","until":1}"#,
            r#"{"command":"topic_leave"}"#,
            r#"{"command":"topic_leave","name":""}"#,
            r#"{"command":"topic_leave","name":"a","force":true}"#,
        ] {
            assert!(read(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn get_requests_cannot_change_anything() {
        for path in ["/", "/control", "/topics/join", "/topic_join", "/refused", "/banned"] {
            assert_eq!(readable(path), None, "{path}");
        }
    }
}
