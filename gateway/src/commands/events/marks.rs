//! Keeps the audience of events in files: `export` and `scan` add fields for it, and `import` reads them.
//! Other programs ignore these fields.

use std::{collections::BTreeMap, sync::Arc};

use serde_json::{Value, json};

use crate::{
    commands::Gateway,
    pipeline::{
        Audience, EventReader, LocalReason, Placement, PrivateTopics, StoreError, Target,
        TopicStore,
    },
    protocol::{
        Event, TopicName, hex, kinds,
        private::epochs::Epochs,
        references::{self, Reference},
    },
};

pub(super) struct Marks {
    /// The public key of each private topic's admin: two admins may use the same name. A topic that is only in
    /// the configuration has none.
    admins: BTreeMap<TopicName, String>,
    /// See [`crate::store::Store::has_private_events`].
    has_private_events: bool,
}

impl Marks {
    pub async fn load(gateway: &Gateway) -> Result<Self, StoreError> {
        let saved = match gateway.store.joined_topics().private().await {
            // Without their admins, private events enter no topic.
            Err(error) if error.is_damage() => {
                gateway.store.note_failure(&error);
                Vec::new()
            }
            saved => saved?,
        };
        let admins = saved.into_iter().map(|topic| {
            let admin = Epochs::topic_of(&topic.state).map(|topic| hex::encode(&topic.admin));
            (topic.name, admin.unwrap_or_default())
        });
        Ok(Self {
            admins: admins.collect(),
            has_private_events: gateway.store.has_private_events(),
        })
    }

    /// The events as lines. Each comes with whether it is known to be public.
    pub async fn lines(
        &self,
        reader: &dyn EventReader,
        events: Vec<(&Event, bool)>,
    ) -> Result<Vec<Arc<str>>, StoreError> {
        let answered = |event: &Event| {
            let named = if self.has_private_events {
                Vec::from_iter(references::of(event))
            } else {
                Vec::new()
            };
            named.into_iter().filter_map(|reference| match reference {
                Reference::Id(id) => Some(id),
                Reference::Address(_) => None,
            })
        };
        let own = events.iter().filter(|(_, is_public)| !is_public).map(|(event, _)| event.id);
        let ids: Vec<_> = own.chain(events.iter().flat_map(|(event, _)| answered(event))).collect();
        let placements =
            if ids.is_empty() { Default::default() } else { reader.restricted(ids).await? };
        let is_private =
            |id| placements.get(&id).is_some_and(|to| to.audience == Audience::Private);
        let line = |(event, is_public): (&Event, bool)| {
            let mark = match placements.get(&event.id).filter(|_| !is_public) {
                Some(placement) => self.mark(event, placement),
                // Without a mark, `import` would not share it.
                None => (is_local_by_nature(event) || answered(event).any(is_private))
                    .then(|| r#""public":true"#.to_owned()),
            };
            match (mark, event.json().strip_suffix('}')) {
                (Some(mark), Some(fields)) => format!("{fields},{mark}}}").into(),
                _ => event.json().clone(),
            }
        };
        Ok(events.into_iter().map(line).collect())
    }

    fn mark(&self, event: &Event, placement: &Placement) -> Option<String> {
        match placement.audience {
            // A held event is about to be shared. For the others, the event itself shows the audience.
            Audience::Public | Audience::Local(LocalReason::Held | LocalReason::Barred) => None,
            Audience::Parties if kinds::barred_for_good(event).is_some() => None,
            Audience::Local(reason) if reason != LocalReason::Waiting => {
                Some(r#""local":true"#.to_owned())
            }
            Audience::Local(_) | Audience::Parties | Audience::Private | Audience::Isolated => {
                let topic = |name| json!({ "topic": name, "admin": self.admins.get(name) });
                let topics = Value::from_iter(placement.topics.iter().map(topic));
                let relayed = if placement.is_from_relay { r#","relayed":true"# } else { "" };
                Some(format!(r#""private":{topics}{relayed}"#))
            }
        }
    }

    /// The target of an imported line, also if another program has formatted it. `usual` is that of the command.
    pub fn target(
        &self,
        line: &str,
        event: &Event,
        usual: &Target,
        private: &PrivateTopics,
    ) -> Target {
        let has_mark =
            ["\"local\"", "\"private\"", "\"public\""].iter().any(|mark| line.contains(mark));
        let fields: Value =
            has_mark.then(|| serde_json::from_str(line).ok()).flatten().unwrap_or_default();
        // Any other value is a mark that this version cannot read, so the event enters no topic.
        if !matches!(fields["private"], Value::Null | Value::Bool(false)) {
            let named = fields["private"].as_array().into_iter().flatten();
            let topics = named.filter_map(|mark| {
                let name = TopicName::new(mark["topic"].as_str()?).ok()?;
                let is_same = self.admins.get(&name).map(String::as_str) == mark["admin"].as_str();
                (is_same && private.contains(&name)).then_some(name)
            });
            let is_from_relay = fields["relayed"] == true;
            return Target::Marked(Placement {
                is_from_relay,
                ..Placement::private(topics.collect())
            });
        }
        let public = |topics| Target::Marked(Placement::new(Audience::Public, topics));
        let named = if let Target::Topics(topics) = usual { Some(topics) } else { None };
        match named {
            // Naming a topic shares copies and old events, but no drafts and no events of groups.
            _ if fields["local"] == true
                && (named.is_none_or(Vec::is_empty) || is_local_by_nature(event)) =>
            {
                Target::FETCHED
            }
            None if fields["public"] == true => public(Vec::new()),
            Some(topics) if fields["public"] == true && !topics.is_empty() => {
                public(topics.clone())
            }
            _ => usual.clone(),
        }
    }
}

fn is_local_by_nature(event: &Event) -> bool {
    kinds::personal_kind(event).is_some() || kinds::is_for_group(event)
}
