//! Synchronizes with a relay once.

mod left_out;

use std::time::Duration;

use serde::{Deserialize, Serialize};
use serde_json::json;
use url::Url;

use super::{
    Audited, Command, CommandError, Context, Entry, LongCommand, Needs, entry,
    events::{shortened, unlimited_selection},
    format::reasons,
    proxy::UsesProxy,
};
use crate::{
    page::Role,
    plural::pluralize,
    protocol::{Filter, TopicName, input},
    tasks,
    upstream::{
        self,
        one_time_sync::{self, RelaySyncError, SharedSyncCounts, SyncCounts, SyncRequest},
        relays::ProxyRules,
    },
};

pub const ALL: &[Entry] = &[
    entry::<RelaySync>(
        "`url` [`down`: false, `up`: true, `filter`, `topic`, `dry_run`: true, `auth`: true, `local`: true, `proxy`]",
    ),
    entry::<UsesProxy>("`url`, `proxy`"),
];

const PROGRESS_INTERVAL: Duration = Duration::from_millis(250);

#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RelaySync {
    pub url: String,
    #[serde(default = "yes")]
    pub down: bool,
    #[serde(default)]
    pub up: bool,
    pub filter: Option<String>,
    /// Events from the relay are added to this topic, and only its events are sent.
    pub topic: Option<TopicName>,
    #[serde(default)]
    pub dry_run: bool,
    /// Authenticate with the gateway's key when the relay asks for it (NIP-42).
    #[serde(default)]
    pub auth: bool,
    /// Without a topic, events from the relay are not shared.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub local: bool,
    /// The URL of a proxy that replaces that of the gateway.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub proxy: Option<String>,
}

const fn yes() -> bool {
    true
}

impl RelaySync {
    pub(super) fn selection(&self) -> Result<Filter, CommandError> {
        unlimited_selection(self.filter.as_deref())
    }
}

impl LongCommand for RelaySync {
    /// If it fails, the last step has the counts so far.
    type Step = SyncCounts;
}

impl Command for RelaySync {
    const NAME: &str = "sync";
    const NEEDS: Needs = Needs::Pipeline;
    type Reply = SyncCounts;

    fn new_relays(&self) -> Vec<String> {
        // It brings the proxy of the terminal along.
        if self.proxy.is_some() { Vec::new() } else { vec![self.url.clone()] }
    }

    async fn run(&self, gateway: &Context) -> Result<SyncCounts, CommandError> {
        let Self { down, up, dry_run, local, .. } = *self;
        let mut services = gateway.core()?.sync_services();
        if let Some(name) = &self.topic {
            gateway.require_joined(name)?;
            if up && services.private.contains(name) {
                let why = "private topics are never sent to relays; use --direction down";
                return Err(CommandError::refused(why));
            }
        }
        let filter = self.selection()?;
        let address = input::relay_url(&self.url).map_err(CommandError::invalid)?;
        let written = input::relay_url_as_written(&self.url).map_err(CommandError::invalid)?;
        let url = Url::parse(&written).map_err(CommandError::invalid)?;
        if let Some(proxy) = &self.proxy {
            services.options = services.options.with_proxy(ProxyRules::only(proxy));
        }
        if self.auth {
            let key = upstream::own_key(gateway.secrets()?).await;
            let no_key = |error| CommandError::failed(format!("no key (--auth): {error}"));
            services.options.auth = Some(key.map_err(no_key)?);
        }
        let (since, topic) = (filter.since.unwrap_or(0), self.topic.clone());
        let request = SyncRequest { url, down, up, filter, topic, dry_run, local };
        let (steps, counts) = (gateway.begin(self), SharedSyncCounts::default());
        // A separate task, so that the transfer continues while a line is written.
        let mut transfer =
            tasks::spawn_owned("sync", one_time_sync::run(services, request, counts.clone()));
        let mut tick = tokio::time::interval(PROGRESS_INTERVAL);
        let result = loop {
            tokio::select! {
                biased;
                result = &mut transfer => break result,
                _ = tick.tick() => steps.send(counts.stats()).await,
            }
        };

        // A run whose only fault is that the relay has rejected events has still done everything.
        if let Some(Ok(()) | Err(RelaySyncError::Rejected { .. })) = result {
            // A stream's relay may have returned only part of the events of one second; this has the rest.
            if let Some(running) = gateway.running.as_ref().filter(|_| down && !dry_run) {
                running.streams.synced(&address, since);
            }

            if up {
                let mut left_out = counts.stats().left_out;
                self.count_left_out(gateway, &mut left_out).await?;
                counts.set_left_out(left_out);
            }
        }

        let error = match result {
            Some(Ok(())) => return Ok(counts.stats()),
            Some(Err(error @ RelaySyncError::TooMany)) => CommandError::refused(error),
            Some(Err(error)) => CommandError::failed(error),
            None => CommandError::failed("the task stopped unexpectedly"),
        };
        steps.send(counts.stats()).await;
        Err(error)
    }

    fn audit(&self, _: Option<&SyncCounts>) -> Audited {
        let Self { down, up, topic, .. } = self;
        // Path and query may contain a token.
        let relay = Url::parse(&input::with_scheme(&self.url))
            .ok()
            .map(|url| url.origin().ascii_serialization());
        let filter = self.filter.as_deref().map(shortened);
        let details =
            json!({ "relay": relay, "down": down, "up": up, "filter": filter, "topic": topic });
        (!self.dry_run).then_some((Self::NAME, details))
    }

    /// The page sends one event to a relay: a restored list.
    fn page_role(&self) -> Option<Role> {
        let ids = Filter::parse(self.filter.as_ref()?).ok()?.ids?;
        (self.up && !self.down && !self.auth && self.proxy.is_none() && ids.len() == 1)
            .then_some(Role::Operator)
    }

    fn text(&self, counts: &SyncCounts) -> String {
        let SyncCounts { received, added, known, refused, sent, not_taken, stayed, .. } = counts;
        let missing = |count: u64, whose: &str, place: &str| {
            let verb = if count == 1 { "is" } else { "are" };
            format!("{} of {whose} {verb} missing {place}\n", pluralize(count, "event", "events"))
        };
        let mut text = String::new();
        if self.down && self.dry_run {
            text += &missing(counts.missing_here, "the relay", "here");
        } else if self.down {
            text +=
                &format!("{received} received: {added} new, {known} known, {refused} refused\n");
            text += &reasons(&counts.reasons);
            if counts.withheld > 0 {
                let events = pluralize(counts.withheld, "event", "events");
                text += &format!("the relay lists and withholds {events}\n");
            }
            if counts.cut_seconds > 0 {
                let seconds = pluralize(counts.cut_seconds, "second", "seconds");
                text += &format!("the relay returned only part of the events of {seconds}\n");
            }
        }
        if self.up && self.dry_run {
            text += &missing(counts.missing_there, "this gateway", "there");
        } else if self.up {
            text += &format!("{sent} sent, {not_taken} rejected by the relay, {stayed} withheld\n");
            text += &reasons(&counts.reasons_there);
            if counts.superseded > 0 {
                let events = pluralize(counts.superseded, "event", "events");
                text += &format!("the relay keeps another version of {events}\n");
            }
        }
        if counts.unauthenticated {
            text +=
                "the relay has not let the gateway authenticate, so it may have left out events\n";
        }
        text
    }

    fn advice(&self, counts: &SyncCounts) -> Option<String> {
        left_out::text(&counts.left_out)
    }
}
