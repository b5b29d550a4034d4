//! Previews of the commands that exchange events with other relays.

use super::{
    Counter, EventCount, Irreversible, Preview, Previewed,
    describe::{self, past, relay_name, usual_destination},
    destination, selection,
};
use crate::{
    clock::unix_now,
    commands::{
        CommandError,
        key_or_peer::check_not_secret,
        owner::bring::OwnerBring,
        problem::Resolve,
        sync::RelaySync,
        timeline::TimelineOn,
        upstream::{UpstreamAdd, UpstreamResume},
    },
    pipeline::{
        EventReader, Placement, Role, StreamRelay, UpstreamStore, WayOut, problems::ProblemCode,
    },
    protocol::{Event, Filter, TopicName, input::date_text, normal_url},
    upstream::{PublishSelection, StreamError, config::History},
};

/// See `docs/spec/sharing.md`: what a relay serves is no secret.
const FETCHED_LISTS_STAY_PUBLIC: &str =
    "profiles and lists that were fetched before count as public, so streams may send them";

fn has_private(counter: &Counter<'_>, topics: &[TopicName]) -> bool {
    topics.iter().any(|topic| counter.private.contains(topic))
}

/// Where the events are that a command sends.
fn source(counter: &Counter<'_>, topics: &[TopicName]) -> Result<String, CommandError> {
    if has_private(counter, topics) {
        return Err(CommandError::refused("private topics are never sent to relays"));
    }
    Ok(describe::source(&counter.private, topics))
}

/// The stored events that `sync` may send. Plugins may withhold some of them.
async fn sendable(
    counter: &Counter<'_>,
    filter: Filter,
    topic: Option<&TopicName>,
    gets_local: bool,
) -> Result<EventCount, CommandError> {
    let now = unix_now();
    let mut is_sent = |event: &Event, _: &Placement| WayOut::Relay.bars(event, now).is_none();
    counter.matching(filter, topic, Role::Relay { gets_local }, &mut is_sent).await
}

impl Irreversible for RelaySync {
    async fn preview(&self, counter: &Counter<'_>) -> Previewed {
        let relay = relay_name(&self.url)?;
        let filter = self.selection()?;
        let topics = self.topic.as_slice();
        topics.iter().try_for_each(|topic| counter.require_joined(topic))?;

        let events = selection(&filter);
        let place = match topics {
            [] if !self.local => usual_destination(counter)?,
            topics => destination(&counter.private, topics),
        };
        let fetching = format!("fetches from {relay} {events}, and shares them in {place}");
        if !self.up {
            return Ok(Preview::of(fetching)
                .note_if(has_private(counter, topics), FETCHED_LISTS_STAY_PUBLIC));
        }

        let source = source(counter, topics)?;
        let gets_local = filter.authors.is_some();
        Ok(Preview::of(format!("sends to {relay} what it lacks of {events}, in {source}"))
            .events(sendable(counter, filter, self.topic.as_ref(), gets_local).await?)
            .note_if(
                gets_local,
                "that includes local events, because the filter names their authors",
            )
            .note_if(self.down, format!("it also {fetching}")))
    }
}

impl Irreversible for OwnerBring {
    async fn preview(&self, counter: &Counter<'_>) -> Previewed {
        check_not_secret(counter, self.key).await?;

        let npub = self.key.npub();
        let action = match &self.topic {
            Some(topic) => {
                counter.require_joined(topic)?;
                format!(
                    "shares the profile, follows, relay lists and all posts of {npub} that the relays have, of any age, in {}",
                    destination(&counter.private, self.topic.as_slice())
                )
            }
            None => format!("fetches the events of {npub}, and shares them in no topic"),
        };
        Ok(Preview::of(action)
            .note_if(has_private(counter, self.topic.as_slice()), FETCHED_LISTS_STAY_PUBLIC)
            .note_if(
                !counter.owners.contains(&self.key),
                "the key becomes an owner, whose phone can read all private topics",
            ))
    }
}

impl Irreversible for TimelineOn {
    async fn preview(&self, counter: &Counter<'_>) -> Previewed {
        self.check_key(counter).await?;
        Ok(Preview::of(format!("tells relays the key {}, to find who it follows", self.key.npub())))
    }
}

/// How much of the past a stream that begins now transfers.
fn past_from_now(history: History) -> String {
    match history {
        History::Seconds(_) => {
            format!("{}, since {}", past(history), date_text(history.since(unix_now())))
        }
        History::All | History::None => past(history),
    }
}

/// Whether a removed stream has sent to the relay, and the new one may get its name.
async fn continues_earlier_stream(
    add: &UpstreamAdd,
    counter: &Counter<'_>,
) -> Result<bool, CommandError> {
    let names = counter.store.upstream_tables().streams_sending_to(add.normal_url()?).await?;
    let exists =
        |name: &str| counter.running().is_ok_and(|running| running.streams.show(name).is_some());
    Ok(names.iter().any(|name| !exists(name) && add.name.as_ref().is_none_or(|own| own == name)))
}

impl Irreversible for UpstreamAdd {
    async fn preview(&self, counter: &Counter<'_>) -> Previewed {
        let relay = relay_name(&self.url)?;
        let filter = self.whole_filter()?;
        self.check_names(counter).await?;
        let events = selection(&filter);

        let origin =
            if self.follow.is_empty() { &relay } else { "the relays of the followed people" };
        let fetching = format!(
            "fetches from {origin} {events}: new ones, and {}; they are shared in {}",
            past_from_now(self.history.unwrap_or(History::All)),
            destination(&counter.private, &self.topics)
        );

        let mut preview = Preview::of(&fetching);
        if self.direction.is_up() {
            let history = self.history.unwrap_or(History::None);
            let source = source(counter, &self.topics)?;
            preview.action = format!(
                "sends to {relay} {events}, in {source}: those that arrive from now on, and {}",
                past_from_now(history)
            );
            if history != History::None {
                let selection = PublishSelection {
                    stream: self.name.as_deref().unwrap_or_default().into(),
                    url: self.normal_url()?.into(),
                    filter: filter.clone(),
                    topics: self.topics.clone(),
                    private: counter.private.clone(),
                };
                let cursor = history.first_cursor(*counter.store.head().borrow(), unix_now());
                preview.events = Some(counter.unsent(&[(selection, cursor)]).await?);
            }
            if continues_earlier_stream(self, counter).await? {
                preview.action += "; under the name of a removed stream, also all that has arrived since that one stopped";
                preview.events = None;
            }
            preview = preview.note_if(self.direction.is_down(), format!("it also {fetching}"));
        }

        Ok(preview
            .note_if(has_private(counter, &self.topics), FETCHED_LISTS_STAY_PUBLIC)
            .note_if(
                self.context,
                "profiles, answers and what they answer go along, also older ones",
            )
            .note_if(
                filter.search.is_some(),
                "a relay that does not know this search delivers more",
            )
            .note_if(
                self.history.is_none(),
                "--history chooses how much of the past, like --history 30d",
            ))
    }
}

impl Irreversible for UpstreamResume {
    async fn preview(&self, counter: &Counter<'_>) -> Previewed {
        let stream = counter.running()?.streams.show(&self.name);
        let (config, _) = stream.ok_or_else(|| StreamError::Unknown(self.name.clone()))?;
        let tables = counter.store.upstream_tables();
        if !config.direction.is_up()
            || tables.paused().await?.iter().all(|(name, _)| *name != self.name)
        {
            return Ok(Preview::default());
        }

        let mut relays = Vec::new();
        for url in config.urls.iter().filter_map(|url| normal_url(url)) {
            let selection = PublishSelection::new(&config, url.into(), counter.private.clone());
            let relay =
                StreamRelay { stream: selection.stream.clone(), url: selection.url.clone() };
            let first =
                || config.history_up().first_cursor(*counter.store.head().borrow(), unix_now());
            relays.push((selection, tables.publish_cursor(relay).await?.unwrap_or_else(first)));
        }

        let events = selection(&config.filter);
        let source = source(counter, &config.topics)?;
        let action = format!(
            "sends what the stream {} has not sent yet of {events}, in {source}",
            self.name
        );
        Ok(Preview::of(action).events(counter.unsent(&relays).await?))
    }
}

impl<const RETRY: bool> Irreversible for Resolve<RETRY> {
    async fn preview(&self, counter: &Counter<'_>) -> Previewed {
        let mut problems = self.select(counter).await?;
        problems.retain(|problem| problem.code == ProblemCode::DeliveryFailed);
        if problems.is_empty() {
            return Ok(Preview::default());
        }

        let action = if RETRY {
            "sends the events of these failed deliveries again"
        } else {
            "gives up these deliveries, so that `problem retry` no longer finds them"
        };
        let notes = problems.into_iter().map(|problem| problem.effect).collect();
        Ok(Preview { notes, ..Preview::of(action) })
    }
}
