//! The arguments of `nostr-gateway ban`, `unban`, `allow` and `unallow`.

use clap::{Arg, Args};

use super::{Failure, GlobalArgs, Outcome, Output, PreviewFlags, show};
use crate::{
    commands::{
        Command,
        preview::Irreversible,
        rules::{Ban, Rule, Unban},
    },
    pipeline::PeerId,
    protocol::{Network, input},
};

#[derive(Debug, Args)]
pub struct TargetArgs {
    /// A key (npub1…), an event (note1…, nevent1…), an IP address, a network like 203.0.113.0/24, or a peer's
    /// endpoint id. 64 hex digits are a key, unless they are a known peer
    #[arg(value_name = "TARGET")]
    target: String,
    /// The 64 hex digits are an event's id, not a key
    #[arg(long)]
    event: bool,
    /// The 64 hex digits are a key, not a peer
    #[arg(long, conflicts_with = "event")]
    key: bool,
    /// The 64 hex digits are a peer's endpoint id, not a key
    #[arg(long, conflicts_with_all = ["event", "key"])]
    peer: bool,
    #[command(flatten)]
    output: Output,
}

#[derive(Debug, Args)]
pub struct RuleArgs {
    /// A note for yourself and other admins; clients do not see it
    #[arg(long, value_name = "TEXT")]
    reason: Option<String>,
    /// Only say what would be destroyed or published
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    target: TargetArgs,
}

#[derive(Debug, Args)]
pub struct UnallowArgs {
    /// Only say what would be destroyed or published
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    target: TargetArgs,
}

impl From<UnallowArgs> for RuleArgs {
    fn from(UnallowArgs { dry_run, target }: UnallowArgs) -> Self {
        Self { reason: None, dry_run, target }
    }
}

/// Adapts the help for `allow` and `unallow`, which take no addresses and peers. The hidden flags still parse.
pub(super) fn for_allow_lists(arg: Arg) -> Arg {
    match arg.get_id().as_str() {
        "target" => arg.help("A key (npub1… or 64 hex digits) or an event (note1…, nevent1…, or hex digits with --event)"),
        "key" | "peer" => arg.hide(true),
        _ => arg,
    }
}

impl RuleArgs {
    pub(super) fn run<C: Irreversible>(
        self,
        command: fn(Rule) -> C,
        global: &GlobalArgs,
    ) -> Outcome {
        let flags = PreviewFlags { dry_run: self.dry_run, output: self.target.output };
        let rule = self.target.rule::<C>(self.reason)?;
        flags.run(&command(rule), global).map_err(explain_older_gateway)
    }
}

impl TargetArgs {
    pub(super) fn run<C: Command>(self, command: fn(Rule) -> C, global: &GlobalArgs) -> Outcome {
        let output = self.output;
        show(&command(self.rule::<C>(None)?), output, global).map_err(explain_older_gateway)
    }

    /// The error does not repeat the text, because it may be a secret key.
    fn rule<C: Command>(self, reason: Option<String>) -> Outcome<Rule> {
        let Self { target, event: is_event, key: is_key, peer: is_peer, .. } = self;
        let digits = PeerId::parse(&target);
        let empty =
            Rule { key: None, event: None, address: None, peer: None, key_or_peer: None, reason };
        if is_peer {
            let why = "not a peer; write the 64 hex digits of its endpoint id";
            let peer = Some(digits.ok_or_else(|| Failure::usage(why))?.to_string());
            return Ok(Rule { peer, ..empty });
        }
        let key = if is_event { None } else { input::public_key(&target).ok() };
        if is_key && key.is_none() {
            return Err(Failure::usage("not a key; write npub1… or 64 hex digits"));
        }
        if key.is_some()
            && digits.is_some()
            && !is_key
            && [Ban::NAME, Unban::NAME].contains(&C::NAME)
        {
            return Ok(Rule { key_or_peer: key, ..empty });
        }
        let event =
            input::event_id(&target).ok().filter(|_| key.is_none()).map(|id| id.to_string());
        let address = Network::parse(&target).filter(|_| !is_event);
        if key.is_none() && event.is_none() && address.is_none() {
            return Err(Failure::usage(if is_event {
                "not an event id; write note1…, nevent1… or 64 hex digits"
            } else {
                "not a key, an event or an address; write npub1…, 64 hex digits, note1… or 203.0.113.7"
            }));
        }
        Ok(Rule { key, event, address, ..empty })
    }
}

/// Replaces the error of a running version 0.1.0, which does not know `key_or_peer`.
fn explain_older_gateway(failure: Failure) -> Failure {
    if !failure.to_string().contains("unknown field `key_or_peer`") {
        return failure;
    }
    Failure::other(
        "the running gateway is an older version that cannot tell keys from peers; restart it, or pass --key",
    )
}
