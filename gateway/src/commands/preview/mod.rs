//! Says beforehand what a command would destroy or publish. The command line and the page show the same lines.
//!
//! Such a command implements [`Irreversible`], and is listed in [`PreviewRequest::parse`]. Commands that only the
//! command line has, like `plugin apply`, build their [`Preview`] there.

mod count;
mod describe;
mod events;
mod relays;
pub mod settings;
mod streams;
mod topics;

use std::time::Duration;

use futures_util::{FutureExt, future::BoxFuture};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

pub use count::{Counter, EventCount};
pub use describe::{destination, relay_name, selection};

use super::{
    Audited, Command, CommandError, Context, Entry, entry,
    events::{Delete, Import, Share},
    format::escaped,
    hiding::Unhide,
    owner::{InboxOff, OwnerRemove, bring::OwnerBring},
    plugin::removal::PluginRemove,
    problem::{ProblemDismiss, ProblemRetry},
    review::ReviewDecide,
    rules::{Allow, Ban, Unallow},
    setting::ConfigSet,
    sync::RelaySync,
    timeline::TimelineOn,
    topic::{
        TopicAllow, TopicConfirm, TopicInvite, TopicLeave, TopicMailbox, TopicRemove, TopicRotate,
    },
    upstream::{UpstreamAdd, UpstreamEdit, UpstreamRelease, UpstreamRemove, UpstreamResume},
};
use crate::{page::Role, plural::pluralize};

pub const ALL: &[Entry] = &[entry::<PreviewRequest>(
    "`request`: a command that destroys or publishes, which is not run [`exact`: true]",
)];

/// What a command would do that cannot be undone. The default is for one that does no such thing.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
pub struct Preview {
    /// What it has understood. It continues the word "this", like `deletes the events of kind 7`.
    pub action: String,
    /// The events that it touches, if they are known.
    pub events: Option<EventCount>,
    /// Further effects, and how to choose otherwise.
    pub notes: Vec<String>,
}

impl Preview {
    pub fn of(action: impl Into<String>) -> Self {
        Self { action: action.into(), ..Self::default() }
    }

    /// Of a command that deletes these events.
    pub fn deleting(action: String, events: EventCount) -> Self {
        let files = "pictures and other files that only these events name are deleted, too";
        Self::of(action)
            .events(events)
            .note_if(events.unsent > 0, unsent_note(events.unsent))
            .note_if(events.private > 0, files)
    }

    /// For a decision that other replicas obey.
    #[must_use]
    pub fn on_replicas(mut self, gateway: &Context) -> Self {
        if gateway.store.is_replica() && !self.action.is_empty() {
            self.action += ", on all replicas";
        }
        self
    }

    #[must_use]
    pub fn events(self, events: EventCount) -> Self {
        Self { events: Some(events), ..self }
    }

    #[must_use]
    pub fn note(self, note: impl Into<String>) -> Self {
        self.note_if(true, note)
    }

    #[must_use]
    pub fn note_if(mut self, applies: bool, note: impl Into<String>) -> Self {
        self.notes.extend(applies.then(|| note.into()));
        self
    }

    /// Empty if there is no action.
    pub fn lines(&self) -> Vec<String> {
        if self.action.is_empty() {
            return Vec::new();
        }
        let mut lines = vec![format!("this {}", self.action)];
        lines.extend(self.events.iter().map(ToString::to_string));
        lines.extend(self.notes.iter().cloned());
        lines.iter().map(|line| escaped(line)).collect()
    }
}

/// Says that so many of the events to be deleted have yet to leave the gateway.
pub fn unsent_note(events: u64) -> String {
    format!(
        "not sent yet, or not confirmed by another member: {}",
        pluralize(events, "event", "events")
    )
}

/// A command that can destroy or publish something for good.
pub trait Irreversible: Command {
    /// Says what it would do now. Changes nothing, and contacts no other machine.
    fn preview(&self, counter: &Counter<'_>) -> impl Future<Output = Previewed> + Send;
}

pub type Previewed = Result<Preview, CommandError>;

/// Such a command of any type.
trait AnyIrreversible: Send + Sync {
    fn role(&self) -> Option<Role>;
    fn boxed_preview<'a>(&'a self, counter: &'a Counter<'a>) -> BoxFuture<'a, Previewed>;
}

impl<C: Irreversible> AnyIrreversible for C {
    fn role(&self) -> Option<Role> {
        self.page_role()
    }

    fn boxed_preview<'a>(&'a self, counter: &'a Counter<'a>) -> BoxFuture<'a, Previewed> {
        self.preview(counter).boxed()
    }
}

#[derive(Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PreviewRequest {
    /// The command, as the control socket takes it.
    pub request: Value,
    /// Counts all events, however long that takes.
    #[serde(default)]
    pub exact: bool,
}

#[derive(Serialize, Deserialize, JsonSchema)]
pub struct PreviewReply {
    #[serde(flatten)]
    pub preview: Preview,
    lines: Vec<String>,
}

impl PreviewRequest {
    fn parse(&self) -> Result<Box<dyn AnyIrreversible>, CommandError> {
        let (name, fields) = super::name_and_fields(self.request.clone())?;
        macro_rules! one_of {
            ($($command:ty),+) => {
                $(if name == <$command>::NAME {
                    return Ok(Box::new(<$command>::deserialize(fields).map_err(super::invalid)?));
                })+
            };
        }

        one_of!(Delete, Import, Share, Ban, Allow, Unhide, ReviewDecide, OwnerRemove, InboxOff);
        one_of!(RelaySync, OwnerBring, ProblemRetry, ProblemDismiss);
        one_of!(UpstreamAdd, UpstreamEdit, UpstreamRemove, UpstreamResume, UpstreamRelease);
        one_of!(TopicLeave, TopicInvite, TopicAllow, TopicMailbox);
        one_of!(TopicConfirm, TopicRemove, TopicRotate, TimelineOn);
        one_of!(ConfigSet, PluginRemove, Unallow);
        Err(CommandError::invalid(format!("the command {name:?} has no preview")))
    }
}

impl Command for PreviewRequest {
    const NAME: &str = "preview";
    const TIMEOUT: Duration = Duration::from_secs(3_600);
    type Reply = PreviewReply;

    async fn run(&self, gateway: &Context) -> Result<PreviewReply, CommandError> {
        let command = self.parse()?;
        let preview = command.boxed_preview(&Counter::new(gateway, self.exact).await?).await?;
        Ok(PreviewReply { lines: preview.lines(), preview })
    }

    fn audit(&self, _: Option<&PreviewReply>) -> Audited {
        None
    }

    /// Otherwise a stolen session could count direct messages with filters of its choice.
    fn page_role(&self) -> Option<Role> {
        self.parse().ok()?.role()
    }
}
