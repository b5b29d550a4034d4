//! What defines a command.

use std::{sync::Arc, time::Duration};

use futures_util::{FutureExt, future::BoxFuture};
use serde::{Serialize, de::DeserializeOwned};
use serde_json::{Value, json};

use super::{CommandError, Context, Gateway, Reply, execution};
use crate::{audit::Actor, page::Role};

/// What a command needs. All but the first also work on the files of a gateway that is not running.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Needs {
    RunningGateway,
    Store,
    /// Also rights, bans and topics. No plugin runs, and no limit removes anything.
    Rules,
    /// Also the pipeline, with limits, bans and plugins.
    Pipeline,
    /// Also the gateway's key.
    Key,
    /// The rules and the key, for a dry run that authenticates at a relay.
    RulesAndKey,
}

/// The action and the details of a line in the audit file.
pub type Audited = Option<(&'static str, Value)>;

/// A command with its arguments. They may be secret, so they are never logged.
pub trait Command: Clone + Serialize + DeserializeOwned + Send + Sync + 'static {
    /// Its name on the control socket.
    const NAME: &str;
    const NEEDS: Needs = Needs::RunningGateway;
    /// How long a client waits for the reply.
    const TIMEOUT: Duration = Duration::from_secs(120);
    /// Its text has escape sequences and is printed as it is, so it must not contain foreign text.
    const HAS_COLORS: bool = false;

    /// Fields that a release adds need `#[serde(default)]`, because the running gateway may be older.
    type Reply: Serialize + DeserializeOwned + Send + Sync;

    fn run(
        &self,
        gateway: &Context,
    ) -> impl Future<Output = Result<Self::Reply, CommandError>> + Send;

    /// Its line in the audit file, without secrets; `None` if nothing changes. There is no reply when the
    /// command starts, fails or is interrupted.
    fn audit(&self, reply: Option<&Self::Reply>) -> Audited;

    /// The role with which the page may run it. A stolen session must not read direct messages or admin
    /// keys, export events, or name files.
    fn page_role(&self) -> Option<Role> {
        None
    }

    /// The relays that the gateway may begin to contact because of it. It is refused if that would pass by a proxy.
    fn new_relays(&self) -> Vec<String> {
        Vec::new()
    }

    /// The reply for standard output.
    fn text(&self, reply: &Self::Reply) -> String {
        format!("{}\n", json!(reply))
    }

    /// What to do with that text, for standard error.
    fn advice(&self, _: &Self::Reply) -> Option<String> {
        None
    }
}

/// A command that reports its progress, after [`Context::begin`].
pub trait LongCommand: Command {
    type Step: Serialize + DeserializeOwned + Send;
}

/// A command of any type.
pub trait AnyCommand: Send {
    fn name(&self) -> &'static str;
    fn needed_role(&self) -> Option<Role>;
    fn execute(self: Box<Self>, gateway: Arc<Gateway>, actor: Actor) -> BoxFuture<'static, Reply>;
}

impl<C: Command> AnyCommand for C {
    fn name(&self) -> &'static str {
        C::NAME
    }

    fn needed_role(&self) -> Option<Role> {
        self.page_role()
    }

    fn execute(self: Box<Self>, gateway: Arc<Gateway>, actor: Actor) -> BoxFuture<'static, Reply> {
        execution::execute(*self, gateway, actor).boxed()
    }
}

/// A command in the list of its group.
pub struct Entry {
    pub name: &'static str,
    /// For the table in `docs/reference/commands.md`.
    pub fields: &'static str,
    pub parse: fn(Value) -> serde_json::Result<Box<dyn AnyCommand>>,
}

pub const fn entry<C: Command>(fields: &'static str) -> Entry {
    Entry { name: C::NAME, fields, parse: |fields| Ok(Box::new(C::deserialize(fields)?)) }
}
