//! The text of a job: `[refetchable ]PUBKEY[ NAME]`.
//!
//! A profile waits for a job with its name. Other events wait for one without, which also refreshes a result. The
//! jobs are separate, because a run sees only its oldest events, and could miss the profile.

use std::fmt;

use nostr_gateway_plugin::{Context, OriginKind};

const REFETCHABLE: &str = "refetchable ";

#[derive(Clone, Copy)]
pub struct Job<'a> {
    pub pubkey: &'a str,
    pub name: Option<&'a str>,
    pub source: Source,
}

/// Where the waiting events are from.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Source {
    /// A client or a file. What is refused is lost, so it waits long.
    OneTime,
    /// A peer or a stream. It waits briefly, so that others get their turn, and is fetched again once the name
    /// can be verified.
    Refetchable,
}

impl Source {
    pub const ALL: [Self; 2] = [Self::OneTime, Self::Refetchable];

    pub fn of(context: &Context) -> Self {
        match context.origin.kind {
            OriginKind::Client | OriginKind::Import => Self::OneTime,
            // The command `sync` ends before the verdicts.
            OriginKind::Upstream if context.origin.detail == "sync" => Self::OneTime,
            OriginKind::Gossip | OriginKind::Fetch | OriginKind::Upstream => Self::Refetchable,
        }
    }

    /// Seconds that events wait for their author's profile.
    pub const fn profile_timeout_s(self) -> u64 {
        match self {
            Self::OneTime => 900,
            Self::Refetchable => 30,
        }
    }
}

impl<'a> Job<'a> {
    pub fn parse(text: &'a str) -> Self {
        let (source, rest) = match text.strip_prefix(REFETCHABLE) {
            Some(rest) => (Source::Refetchable, rest),
            None => (Source::OneTime, text),
        };
        match rest.split_once(' ') {
            Some((pubkey, name)) => Self { pubkey, name: Some(name), source },
            None => Self { pubkey: rest, name: None, source },
        }
    }
}

impl fmt::Display for Job<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.source == Source::Refetchable {
            f.write_str(REFETCHABLE)?;
        }
        f.write_str(self.pubkey)?;
        self.name.iter().try_for_each(|name| write!(f, " {name}"))
    }
}
