//! Keeps the audience, topics, budget and hiding of events in files: `export` and `scan` add fields for them, and
//! `import` reads them. Most other programs ignore these fields.
//!
//! The marks of ordinary public events have the form `"NAME=VALUE":null`, because go-nostr, and so nak, fails on
//! an unknown field with any other value.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use serde::{Deserialize, de::IgnoredAny};
use serde_json::{Value, json};

use crate::{
    commands::Gateway,
    pipeline::{
        Audience, EventReader, LocalReason, Placement, PrivateTopics, Routing, StoreError, Target,
        TopicStore, budget::Pool,
    },
    protocol::{
        Event, TopicName, hex, kinds,
        private::epochs::Epochs,
        references::{self, Reference},
    },
    store::{KeptBackMark, Store},
};

/// The mark of an event that is hidden, or kept back from relays.
pub(super) const KEPT_BACK: &str = "gateway_kept_back";

/// The mark of a request to delete whose tags do not show its audience: see [`Target::of_confined_request`].
const CONFINED: &str = "gateway_audience";
const CONFINED_AUDIENCES: [(&str, Audience); 3] = [
    ("personal", Audience::Local(LocalReason::Personal)),
    ("group", Audience::Local(LocalReason::Group)),
    ("parties", Audience::Parties),
];

pub(super) struct Marks {
    /// The mark of each private topic: its name and its admin's public key, whatever it is called here. A topic that
    /// is only in the configuration has none.
    admins: BTreeMap<TopicName, Value>,
    private: PrivateTopics,
    /// The only topic that is listed. Its public events then name no other private topic.
    only: Option<TopicName>,
    /// See [`Store::has_private_events`].
    has_private_events: bool,
}

/// The marks of a line.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Fields {
    private: Value,
    relayed: Value,
    local: Value,
    public: Value,
    #[serde(flatten)]
    others: BTreeMap<String, IgnoredAny>,
}

impl Fields {
    /// With other topics than its own, an event is kept back in all. So it is if the mark cannot be read.
    fn kept_back(&self, has_other_topics: bool) -> Result<Vec<KeptBackMark>, String> {
        let Some(text) = self.value_of(KEPT_BACK)? else { return Ok(Vec::new()) };
        let mut marks: Vec<KeptBackMark> =
            serde_json::from_str(text).unwrap_or_else(|_| vec![KeptBackMark::default()]);
        if has_other_topics {
            marks.iter_mut().for_each(|mark| mark.topic = None);
        }
        Ok(marks)
    }

    fn confined(&self, event: &Event) -> Result<Option<Target>, String> {
        let Some(value) = self.value_of(CONFINED)? else { return Ok(None) };
        match CONFINED_AUDIENCES.into_iter().find(|(name, _)| *name == value) {
            Some((_, audience)) if event.kind == kinds::DELETION => {
                Ok(Target::of_confined_request(audience))
            }
            _ => Err(format!("`{CONFINED}` names no audience of a request to delete")),
        }
    }

    /// The value of the mark `"NAME=VALUE":null`.
    fn value_of(&self, name: &str) -> Result<Option<&str>, String> {
        let mut values =
            self.others.keys().filter_map(|key| key.strip_prefix(name)?.strip_prefix('='));
        match (values.next(), values.next()) {
            (value, None) => Ok(value),
            _ => Err(format!("`{name}` is repeated")),
        }
    }
}

/// Where an imported line goes.
pub(super) struct Destination {
    pub target: Target,
    pub former_pool: Option<Pool>,
    /// The topics of a public event that this gateway does not have.
    pub not_joined: BTreeSet<TopicName>,
    pub kept_back: Vec<KeptBackMark>,
}

impl Marks {
    pub async fn load(gateway: &Gateway, only: Option<TopicName>) -> Result<Self, StoreError> {
        let saved = match gateway.store.joined_topics().private().await {
            // Without their admins, private events enter no topic.
            Err(error) if error.is_damage() => {
                gateway.store.note_failure(&error);
                Vec::new()
            }
            saved => saved?,
        };
        let admins = saved.into_iter().map(|topic| {
            let own = Epochs::topic_of(&topic.state).map(|own| (own.name, hex::encode(&own.admin)));
            let (name, admin) = own.unwrap_or_else(|_| (topic.name.clone(), String::new()));
            (topic.name, json!({ "topic": name, "admin": admin }))
        });
        Ok(Self {
            admins: admins.collect(),
            private: gateway.private.clone(),
            only,
            has_private_events: gateway.store.has_private_events(),
        })
    }

    /// The events as lines. Each comes with its placement in the event log, if that is known and public.
    pub async fn lines(
        &self,
        store: &Store,
        events: &[(&Event, Option<Placement>)],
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
        let own: Vec<_> = events.iter().map(|(event, _)| event.id).collect();
        let named: Vec<_> = events.iter().flat_map(|(event, _)| answered(event)).collect();
        let placements = store.placements(own).await?;
        let named =
            if named.is_empty() { Default::default() } else { store.restricted(named).await? };
        let is_private = |id| named.get(&id).is_some_and(|to| to.audience == Audience::Private);
        let kept_back =
            store.kept_back_marks(&Vec::from_iter(events.iter().map(|(event, _)| *event))).await?;
        let isolated = Placement::private(Vec::new());
        let lines = events.iter().map(|(event, logged)| {
            let (placement, pool) = match placements.get(&event.id) {
                Some((placement, pool)) => (placement, *pool),
                None => (logged.as_ref().unwrap_or(&isolated), None),
            };
            let line = self.line(event, placement, pool, answered(event).any(is_private));
            self.with_kept_back(line, kept_back.get(&event.id))
        });
        Ok(lines.collect())
    }

    /// The line of a public event of which only the log entry can be read.
    pub async fn line_from_log(
        &self,
        store: &Store,
        event: &Event,
        logged: &Placement,
    ) -> Arc<str> {
        let marks = match store.kept_back_marks(&[event]).await {
            Ok(mut all) => all.remove(&event.id),
            Err(_) => Some([KeptBackMark::default()].into()),
        };
        self.with_kept_back(self.line(event, logged, None, false), marks.as_ref())
    }

    fn with_kept_back(&self, line: Arc<str>, marks: Option<&BTreeSet<KeptBackMark>>) -> Arc<str> {
        let is_listed = |mark: &&KeptBackMark| {
            self.only.is_none() || mark.topic.is_none() || mark.topic == self.only
        };
        let marks = Vec::from_iter(marks.into_iter().flatten().filter(is_listed));
        match line.strip_suffix('}') {
            Some(fields) if !marks.is_empty() => {
                format!("{fields},{}:null}}", Value::from(format!("{KEPT_BACK}={}", json!(marks))))
                    .into()
            }
            _ => line,
        }
    }

    fn line(
        &self,
        event: &Event,
        placement: &Placement,
        pool: Option<Pool>,
        answers_private: bool,
    ) -> Arc<str> {
        let with_admin = |name: &TopicName| {
            self.admins
                .get(name)
                .cloned()
                .unwrap_or_else(|| json!({ "topic": name, "admin": null }))
        };
        let audience = match placement.audience {
            Audience::Public => {
                let topics = Value::from_iter(placement.topics.iter().filter_map(|name| {
                    if self.admins.contains_key(name) || self.private.contains(name) {
                        self.only.as_ref().is_none_or(|only| only == name).then(|| with_admin(name))
                    } else {
                        Some(json!(name))
                    }
                }));
                // Without it, `import --topic` and version 0.2.0 would not share the event.
                let public = if answers_private || is_local_by_nature(event) {
                    r#","public":true"#
                } else {
                    ""
                };
                format!(",{}:null{public}", Value::from(format!("gateway_topics={topics}")))
            }
            // A held event is about to be shared. For the others, the event itself shows the audience.
            Audience::Local(LocalReason::NewAuthor | LocalReason::Barred) => String::new(),
            Audience::Parties if shows_parties(event) => String::new(),
            Audience::Local(reason) if reason != LocalReason::Waiting => {
                r#","local":true"#.to_owned()
            }
            Audience::Local(_) | Audience::Parties | Audience::Private | Audience::Isolated => {
                let topics = Value::from_iter(placement.topics.iter().map(with_admin));
                let relayed = if placement.is_from_relay { r#","relayed":true"# } else { "" };
                format!(r#","private":{topics}{relayed}"#)
            }
        };
        let budget = pool.map(|pool| format!(r#","gateway_budget={}":null"#, pool.name()));
        let further = String::from_iter(confined_mark(event, placement).into_iter().chain(budget));
        match event.json().strip_suffix('}') {
            Some(fields) => format!("{fields}{audience}{further}}}").into(),
            None => event.json().clone(),
        }
    }

    /// Reads the marks of a line, also if another program has formatted it. `named` are the command's topics.
    ///
    /// # Errors
    /// With the reason if a mark is malformed.
    pub fn read(
        &self,
        line: &str,
        event: &Event,
        named: Option<&[TopicName]>,
        routing: &Routing,
    ) -> Result<Destination, String> {
        let names = ["\"gateway_", "\"local\"", "\"private\"", "\"public\""];
        let fields: Fields = if names.iter().any(|name| line.contains(name)) {
            serde_json::from_str(line)
                .map_err(|_| "a field for the audience or topics is repeated or unreadable")?
        } else {
            Fields::default()
        };
        let former_pool = fields
            .value_of("gateway_budget")?
            .map(|name| {
                Pool::ALL
                    .into_iter()
                    .find(|pool| pool.name() == name)
                    .ok_or("`gateway_budget` names no budget")
            })
            .transpose()?;
        let listed = fields.value_of("gateway_topics")?.map(serde_json::from_str::<Vec<Value>>);
        let (mut topics, mut not_joined) = (BTreeSet::new(), BTreeSet::new());
        let usual = || named.map_or(Target::ROUTED, |named| Target::Topics(named.to_vec()));
        let is_no_topics = named.is_some_and(|named| named.is_empty());
        let target = if let Some(confined) = fields.confined(event)? {
            confined
        } else if !matches!(fields.private, Value::Null | Value::Bool(false)) {
            // Any other value than a list is a mark that this version cannot read, so the event enters no topic.
            let marks = fields.private.as_array().into_iter().flatten();
            let private =
                Placement::private(marks.filter_map(|mark| self.private_topic(mark)).collect());
            Target::Marked(Placement { is_from_relay: fields.relayed == true, ..private })
        } else if fields.local == true
            && (named.is_none() || is_no_topics || is_local_by_nature(event))
        {
            // Naming a topic shares copies and old events, but no drafts and no events of groups.
            Target::FETCHED
        } else if let (None, Some(listed)) = (named, &listed) {
            let odd =
                |why: &str| format!("`gateway_topics`: {why}; --topic or --no-topics overrides it");
            for mark in listed.as_ref().map_err(|_| odd("not a list"))? {
                let name = mark
                    .get("topic")
                    .unwrap_or(mark)
                    .as_str()
                    .ok_or_else(|| odd("an entry has no name"))?;
                let name = TopicName::new(name).map_err(|error| odd(&error.to_string()))?;
                // A public and a private topic of one name are different topics.
                let is_joined = if mark.is_string() {
                    routing.joined.contains(name.as_str()) && !self.private.contains(&name)
                } else {
                    self.private_topic(mark).is_some()
                };
                if is_joined { &mut topics } else { &mut not_joined }
                    .insert(self.private_topic(mark).unwrap_or(name));
            }
            Target::Restored(Vec::from_iter(topics))
        } else {
            // The command's topics replace only the public ones.
            let marks = listed.iter().flatten().flatten();
            topics.extend(marks.filter_map(|mark| self.private_topic(mark)));
            let named = named.unwrap_or_default().to_vec();

            // A private version here must not take in one that was public.
            let is_public_version = listed.is_some()
                && event.identifier().is_some()
                && !kinds::is_list_or_profile(event.kind);
            if !topics.is_empty() {
                Target::Restored(topics.into_iter().chain(named).collect())
            } else if (fields.public == true || is_public_version) && !is_no_topics {
                Target::Marked(Placement::new(Audience::Public, named))
            } else {
                usual()
            }
        };
        Ok(Destination {
            target,
            former_pool,
            not_joined,
            kept_back: fields.kept_back(named.is_some())?,
        })
    }

    /// The private topic of this gateway that has the name and the admin of a mark.
    fn private_topic(&self, mark: &Value) -> Option<TopicName> {
        let name = if mark["admin"].is_string() {
            self.admins
                .iter()
                .find(|(_, own)| own["topic"] == mark["topic"] && own["admin"] == mark["admin"])?
                .0
                .clone()
        } else {
            TopicName::new(mark["topic"].as_str()?)
                .ok()
                .filter(|name| !self.admins.contains_key(name))?
        };
        self.private.contains(&name).then_some(name)
    }
}

fn confined_mark(event: &Event, placement: &Placement) -> Option<String> {
    if event.kind != kinds::DELETION {
        return None;
    }

    let is_shown_by_tags = match placement.audience {
        Audience::Parties => shows_parties(event),
        _ => is_local_by_nature(event),
    };
    if is_shown_by_tags {
        return None;
    }

    let (name, _) = CONFINED_AUDIENCES.iter().find(|(_, one)| *one == placement.audience)?;
    Some(format!(r#","{CONFINED}={name}":null"#))
}

/// Whether the event itself shows that it is only for its parties.
fn shows_parties(event: &Event) -> bool {
    if event.kind == kinds::DELETION {
        kinds::deletes_confidential(event)
    } else {
        kinds::barred_for_good(event).is_some()
    }
}

fn is_local_by_nature(event: &Event) -> bool {
    kinds::personal_kind(event).is_some() || kinds::is_for_group(event)
}
