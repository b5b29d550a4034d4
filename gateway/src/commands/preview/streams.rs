//! Previews of the commands that change streams. They apply the change to a copy of the saved state, and count what
//! that would owe.

use serde_json::json;

use super::{
    Counter, Irreversible, Preview, Previewed,
    describe::{CONTEXT_GOES_ALONG, past, relay_name},
    destination,
    relays::{FETCHED_LISTS_STAY_PUBLIC, has_private, source},
    selection,
};
use crate::{
    audit::Actor,
    clock::unix_now,
    commands::{
        CommandError,
        format::joined,
        upstream::{UpstreamAdd, UpstreamEdit, UpstreamRelease, UpstreamRemove, UpstreamResume},
    },
    pipeline::{UpstreamStore, sending::SendingStream},
    protocol::{Filter, input::date_text},
    upstream::{UpstreamConfig, config::History},
};

/// How much of the past a stream that begins now transfers.
fn past_from_now(history: History) -> String {
    match history {
        History::Seconds(_) => {
            format!("{}, since {}", past(history), date_text(history.since(unix_now())))
        }
        History::All | History::None => past(history),
    }
}

/// The saved state that a new stream inherits by its name.
async fn earlier_stream(
    add: &UpstreamAdd,
    counter: &Counter<'_>,
) -> Result<SendingStream, CommandError> {
    let taken = counter.configured_streams()?.into_iter().map(|stream| stream.name);
    let name = add
        .chosen_name(counter)
        .await?
        .unwrap_or(crate::config::free_stream_name(&add.normal_url()?, taken));
    Ok(counter.saved_streams().load(&name).await?)
}

/// The part of a new stream that selects events.
fn sending_config(
    add: &UpstreamAdd,
    name: &str,
    filter: &Filter,
) -> Result<UpstreamConfig, CommandError> {
    let keys = json!({
        "name": name,
        "urls": [add.normal_url()?],
        "direction": add.direction,
        "filter": filter,
        "topics": add.topics,
        "history": add.history,
        "context": add.context,
    });
    serde_json::from_str(&keys.to_string()).map_err(CommandError::invalid)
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
                "sends to {relay} {events}, in {source}: those that are written from now on, and {}",
                past_from_now(history)
            );

            let earlier = earlier_stream(self, counter).await?;
            let continues = !earlier.cursors.is_empty();
            if continues {
                preview.action += "; under the name of a removed stream, also all that has arrived since that one stopped";
            }
            if continues || history != History::None {
                let config = sending_config(self, &earlier.name, &filter)?;
                let stream = counter.saved_streams().configured(earlier, &config);
                preview.events = Some(counter.owed_by(&stream).await?.sent);
            }
            preview = preview.note_if(self.direction.is_down(), format!("it also {fetching}"));
        }

        Ok(preview
            .note_if(has_private(counter, &self.topics), FETCHED_LISTS_STAY_PUBLIC)
            .note_if(self.context, CONTEXT_GOES_ALONG)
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

impl Irreversible for UpstreamEdit {
    async fn preview(&self, counter: &Counter<'_>) -> Previewed {
        self.check_actor(counter)?;
        let old = counter.configured_stream(&self.name)?;
        let new = self.applied_to(&old)?;
        if new == old {
            return Ok(Preview::default());
        }

        let saved = counter.saved_streams();
        let mut before = saved.load(&self.name).await?;
        let has_sent = !before.cursors.is_empty();
        if has_sent {
            before = saved.configured(before, &old);
        }
        let after = saved.configured(before.clone(), &new);
        let owed = counter.owed_by(&after).await?;

        let events = selection(&new.filter);
        let relays = joined(new.urls.iter().chain(&new.discover).flat_map(|url| relay_name(url)));
        let fetching = format!(
            "fetches from {relays} {events}: new ones, and {}; they are shared in {}",
            past_from_now(new.history_down()),
            destination(&counter.private, &new.topics)
        );
        if !new.direction.is_up() {
            let waiting = format!("not sent yet, and waiting until it sends again: {}", owed.all());
            return Ok(Preview::of(fetching)
                .note_if(new.context, CONTEXT_GOES_ALONG)
                .note_if(
                    old.direction.is_up(),
                    "what is written while it only receives is not sent later",
                )
                .note_if(owed.all().count > 0, waiting));
        }

        let source = source(counter, &new.topics)?;
        let mut action =
            format!("sends to {relays} {events}, in {source}: new ones, and those that wait");
        if after.cursors.len() > before.cursors.len() {
            action +=
                &format!("; a relay that is new to it gets {}", past_from_now(new.history_up()));
        }
        let stopped = format!(
            "not sent, but listed for `problem retry stream_unsent` once the stream runs: {}",
            owed.stopped
        );
        let is_reselected = has_sent && (new.filter != old.filter || new.history != old.history);
        Ok(Preview {
            notes: Vec::from_iter(saved.left_unsent(&before, &after).await?),
            ..Preview::of(action)
        }
        .events(owed.sent)
        .note_if(owed.stopped.count > 0, stopped)
        .note_if(
            has_sent && !old.direction.is_up(),
            "what was written while it only received is not sent",
        )
        .note_if(
            is_reselected,
            "a wider filter or a longer history sends nothing older; `sync --direction up` does",
        )
        .note_if(new.direction.is_down(), format!("it also {fetching}"))
        .note_if(new.context, CONTEXT_GOES_ALONG))
    }
}

impl Irreversible for UpstreamRemove {
    async fn preview(&self, counter: &Counter<'_>) -> Previewed {
        let saved = counter.saved_streams();
        let before = saved.load(&self.name).await?;
        let mut after = before.clone();
        after.record.is_removed = true;

        let Some(unsent) = saved.left_unsent(&before, &after).await? else {
            return Ok(Preview::default());
        };
        Ok(Preview::of(format!("removes the stream {}, which still owes events", self.name))
            .note(unsent)
            .note_if(
                counter.actor == Actor::Page,
                "a bridge that you add on this page gets another name, and does not send them",
            )
            .note("`upstream edit` changes a stream, and keeps what it owes"))
    }
}

impl Irreversible for UpstreamResume {
    async fn preview(&self, counter: &Counter<'_>) -> Previewed {
        let config = counter.configured_stream(&self.name)?;
        let paused = counter.store.upstream_tables().paused().await?;
        if !config.direction.is_up() || paused.iter().all(|(name, _)| *name != self.name) {
            return Ok(Preview::default());
        }

        let events = selection(&config.filter);
        let source = source(counter, &config.topics)?;
        let action = format!(
            "sends what the stream {} has not sent yet of {events}, in {source}",
            self.name
        );
        let stream = counter.saved_streams().load(&self.name).await?;
        Ok(Preview::of(action)
            .events(counter.owed_by(&stream).await?.sent)
            .note_if(config.context, CONTEXT_GOES_ALONG))
    }
}

impl Irreversible for UpstreamRelease {
    async fn preview(&self, counter: &Counter<'_>) -> Previewed {
        let cause = self.cause()?;
        let ids = counter.store.kept_back_events(cause.clone()).await?;
        Ok(Preview::of(format!("lets streams and `sync` send what was {}", cause.text()))
            .events(counter.stored(&ids).await?)
            .note("that includes such events that arrive later, but none that is hidden again"))
    }
}
