//! Previews of the commands that open a private topic to others, or give up its secrets or members.

use std::collections::BTreeSet;

use super::{Counter, EventCount, Irreversible, Preview, Previewed};
use crate::{
    commands::{
        CommandError,
        format::joined,
        topic::{
            Members, TopicAllow, TopicConfirm, TopicInvite, TopicLeave, TopicMailbox, TopicRemove,
            TopicRotate, uncollected_mail,
        },
    },
    pipeline::Awaited,
    plural::pluralize,
    protocol::{Filter, TopicName, input},
    ways::Recipient,
};

const ENDS_INVITES: &str =
    "all open invites end, and files that only a removed member has are lost";

async fn private_events(
    counter: &Counter<'_>,
    name: &TopicName,
) -> Result<EventCount, CommandError> {
    if !counter.private.contains(name) {
        return Err(CommandError::unknown(format!("there is no private topic {name:?}")));
    }
    counter.all(Filter::default(), Some(name)).await
}

/// A line for each member that has not collected all its mail.
async fn withdrawn_mail(counter: &Counter<'_>, name: &TopicName) -> Vec<String> {
    let members =
        uncollected_mail(counter, name).await.into_iter().filter(|member| member.mail.events > 0);
    let lines = members.map(|member| {
        let events = pluralize(member.mail.events as u64, "private event", "private events");
        format!("the mail for {} is withdrawn, with {events}", member.name)
    });
    lines.collect()
}

/// Says how many events would not leave without this topic, if any.
async fn unsent_in(
    counter: &Counter<'_>,
    name: &TopicName,
) -> Result<Option<String>, CommandError> {
    let mut streams = counter.configured_streams()?;
    streams.retain(|stream| stream.topics.contains(name));

    let owed = counter.running()?.ways.owed().await?;
    let stopped = owed.events.iter().filter(|event| match &event.to {
        Recipient::Topic(topic) | Recipient::Mail(topic) => topic == name,
        Recipient::Stream(relay) => streams.iter().any(|stream| stream.name == *relay.stream),
        Recipient::StoppedBy(_) | Recipient::Delivery(..) => false,
    });
    let count = BTreeSet::from_iter(stopped.map(|event| event.id)).len() as u64;
    if count == 0 {
        return Ok(None);
    }

    let at_least = if owed.is_partial { "at least " } else { "" };
    let events = pluralize(count, "event is", "events are");
    let has_mail = owed
        .events
        .iter()
        .any(|event| matches!(&event.to, Recipient::Mail(topic) if topic == name));
    let fate = if has_mail {
        "the mailbox first sends what it can, and only joining again sends the rest"
    } else {
        "only joining again sends them"
    };
    Ok(Some(format!("{at_least}{events} not sent yet to its members or by its streams; {fate}")))
}

/// The members that these names or beginnings of ids mean: each by its name, or else by its short id.
async fn member_names(
    counter: &Counter<'_>,
    name: &TopicName,
    typed: &[String],
) -> Result<String, CommandError> {
    let members = Members::read(counter, name).await?;
    let ids = typed.iter().map(|text| members.find(text)).collect::<Result<Vec<_>, _>>()?;
    let found = members.list.members.iter().filter(|member| ids.contains(&member.id));
    Ok(joined(found.map(|member| member.name.as_ref().unwrap_or(&member.short_id))))
}

impl Irreversible for TopicInvite {
    async fn preview(&self, counter: &Counter<'_>) -> Previewed {
        Ok(Preview::of(format!(
            "creates an invite that gives access to all of the private topic {}",
            self.name
        ))
        .events(private_events(counter, &self.name).await?))
    }
}

impl Irreversible for TopicAllow {
    async fn preview(&self, counter: &Counter<'_>) -> Previewed {
        // The text is not repeated: it may be a secret key, or have a password.
        let reader =
            input::public_key(&self.origin).map_or("that web client".to_owned(), |key| key.npub());
        Ok(Preview::of(format!("lets {reader} read all of the private topic {}", self.name))
            .events(private_events(counter, &self.name).await?))
    }
}

impl Irreversible for TopicLeave {
    async fn preview(&self, counter: &Counter<'_>) -> Previewed {
        let name = &self.name;
        counter.require_joined(name)?;
        let unsent = unsent_in(counter, name).await?;
        let Some(status) = counter.gossip()?.membership().private_status(name) else {
            let preview = Preview::of(format!("leaves the topic {name}; its events stay stored"));
            return Ok(unsent.map(|note| preview.note(note)).unwrap_or_default());
        };
        if status.is_admin && !self.forget_admin_key {
            return Err(CommandError::refused(
                "the topic's admin key is here; see --forget-admin-key",
            ));
        }

        let action =
            format!("deletes the secrets of the private topic {name}; its events stay stored");
        let mail = uncollected_mail(counter, name).await;
        let has_sent_mail = mail.iter().any(|member| member.mail.events > member.mail.events_here);
        Ok(Preview { notes: unsent.into_iter().collect(), ..Preview::of(action) }
            .events(private_events(counter, name).await?)
            .note_if(has_sent_mail, "the mail that is at relays stays there for up to 30 days")
            .note_if(status.is_admin, "its admin key is deleted, too")
            .note("joining again needs a new invite"))
    }
}

impl Irreversible for TopicMailbox {
    async fn preview(&self, counter: &Counter<'_>) -> Previewed {
        let name = &self.name;
        if self.off {
            let action = format!("deletes the mail of the private topic {name} at the relays");
            return Ok(Preview {
                notes: withdrawn_mail(counter, name).await,
                ..Preview::of(action)
            });
        }
        if self.relays.is_empty() {
            return Ok(Preview::default());
        }
        Ok(Preview::of(format!(
            "sends to relays, encrypted, what members lack of the private topic {name}"
        ))
        .events(private_events(counter, name).await?))
    }
}

impl Irreversible for TopicRemove {
    async fn preview(&self, counter: &Counter<'_>) -> Previewed {
        let member = member_names(counter, &self.name, std::slice::from_ref(&self.member)).await?;
        Ok(Preview::of(format!(
            "removes the member {member} from {}; no event is deleted",
            self.name
        ))
        .note(ENDS_INVITES))
    }
}

impl Irreversible for TopicRotate {
    async fn preview(&self, counter: &Counter<'_>) -> Previewed {
        Members::read(counter, &self.name).await?;
        let mut preview =
            Preview::of(format!("replaces the secret of {}; no event is deleted", self.name));
        if let Some(seconds) = self.grace_s {
            preview = preview
                .note(format!("the old one is accepted for {}", input::duration_text(seconds)));
        }
        let removal = format!("it removes {}; {ENDS_INVITES}", joined(&self.exclude));
        Ok(preview.note_if(!self.exclude.is_empty(), removal))
    }
}

impl Irreversible for TopicConfirm {
    async fn preview(&self, counter: &Counter<'_>) -> Previewed {
        let name = &self.name;
        let removed = member_names(counter, name, &self.remove).await?;
        if !self.discard_newer
            && !self.share_answers
            && Members::read(counter, name).await?.list.is_outdated
        {
            return Ok(Preview::default());
        }

        let preview =
            Preview::of(format!("lets the listed members get all of the private topic {name}"))
                .events(private_events(counter, name).await?)
                .note_if(
                    !self.remove.is_empty(),
                    format!("first it removes {removed}; {ENDS_INVITES}"),
                )
                .note_if(
                    self.discard_newer,
                    "it replaces any newer list, so a member that only that has removed gets all events again",
                );
        if !self.share_answers {
            return Ok(preview);
        }

        let mut answers = counter.store.waiting_answers(None).await?;
        answers.retain(|answer| answer.sharing.awaits == Some(Awaited::History));
        let answers =
            counter.stored(&Vec::from_iter(answers.iter().map(|answer| answer.id))).await?;
        Ok(preview.note(format!("the waiting answers become public: {answers}")))
    }
}
