//! Says how a setting was understood, and what the change would remove or publish.

use serde_json::{Value, json};

use crate::{
    clock::unix_now,
    commands::{
        backup,
        format::{joined, size},
        preview::{EventCount, Preview, unsent_note},
    },
    config::{self, Config, Loaded},
    pipeline::{budget::Pool, settings::Form},
    protocol::{PublicKey, TopicName},
    secrets::config::StoreChoice,
    store::{self, EventSummary, RetentionForecast},
};

/// The settings on which retention and the size limit depend.
const RETENTION_KEYS: [&str; 4] =
    ["storage.max_bytes", "storage.search", "relay.owners", "access.pubkeys"];

/// Whether the database may be opened for a preview.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Database {
    Readable,
    /// It is closed and belongs to the service, which could not use the files that root would create beside it.
    Foreign,
}

pub(super) fn of_change(key: &str, before: &Config, after: &Loaded, database: Database) -> Preview {
    let forecast = |loaded: &Loaded| {
        (database == Database::Readable).then(|| super::forecast(loaded, unix_now()).ok()).flatten()
    };
    let value_in =
        |config: &Config| key.split('.').fold(json!(config), |tree, name| tree[name].clone());
    let old = value_in(before);
    let new = value_in(&after.config);
    let form = config::definition_of(key).map(|definition| &definition.form);

    // See `ConfigFile::load_with_own`.
    if after.provenance.of(key).overrides_file() {
        return Preview::of(format!("changes {key} in a file that is not valid on its own"));
    }

    let mut preview = Preview::default();
    if old != new {
        preview.notes.extend(dropped_entries(&old, &new, form));
        if ["topics.join", "topics.default"].contains(&key) {
            let private = private_topics(after, database);
            preview.notes.extend(new_audiences(before, &after.config, &private));
        }
        preview.notes.extend(effect_of(key, before, &after.config));
        if key == "storage.daily_backups" {
            preview.notes.extend(pruned_backups(after));
        }
        preview.notes.extend(meaning_of(key));
        if key.starts_with("budget.")
            && let Some(forecast) = forecast(after)
        {
            let evictions = evictions(&after.config, &forecast).into_iter();
            preview.notes.extend(evictions.filter(|(name, _)| *name == key).map(|(_, text)| text));
        }
    }
    if RETENTION_KEYS.contains(&key) {
        preview.events =
            forecast(after).map(|forecast| removed(&forecast)).filter(|events| events.count > 0);
        let unsent = preview.events.map(|events| events.unsent).filter(|unsent| *unsent > 0);
        preview.notes.extend(unsent.map(unsent_note));
    }

    if key == "relay.owners"
        && let Some(events) = &mut preview.events
        && let Some(without_change) = forecast(&Loaded { config: before.clone(), ..after.clone() })
    {
        events.of_owners = events.count.saturating_sub(removed(&without_change).count);
    }

    if database == Database::Foreign
        && (RETENTION_KEYS.contains(&key) || key.starts_with("budget."))
    {
        let how =
            "to see what limits remove: sudo -u nostr-gateway nostr-gateway retention --dry-run";
        preview.notes.push(how.to_owned());
    }

    preview.action = match (form, new.as_u64()) {
        (Some(Form::Amount(unit, ..)), Some(number @ 1..)) => {
            format!("sets {key} to {}", unit.text(number))
        }
        _ if old == new && preview.events.is_none() => String::new(),
        (Some(Form::Switch), _) => format!("sets {key} to {new}"),
        _ => format!("changes {key}"),
    };
    if preview.events.is_some() {
        preview.action += "; after the next start, limits remove these for good (an estimate)";
    }
    preview
}

/// A new list replaces the old one, which surprises those who meant to add to it.
fn dropped_entries(old: &Value, new: &Value, form: Option<&Form>) -> Option<String> {
    let kept = new.as_array()?;
    let dropped = old.as_array()?.iter().filter(|entry| !kept.contains(entry));
    let shown = |entry: &Value| match (form, entry.as_str().and_then(PublicKey::from_text)) {
        (Some(Form::PublicKeys), Some(key)) => key.npub().into(),
        _ => entry.clone(),
    };

    let dropped = Vec::from_iter(dropped.map(shown));
    (!dropped.is_empty()).then(|| format!("no longer in the list: {}", joined(dropped)))
}

/// Those that commands have created or joined.
fn private_topics(Loaded { data_dir, .. }: &Loaded, database: Database) -> Vec<TopicName> {
    if database == Database::Foreign {
        return Vec::new();
    }
    store::private_topic_names(data_dir).unwrap_or_default()
}

fn new_audiences(before: &Config, after: &Config, private: &[TopicName]) -> Vec<String> {
    let old = &before.topics;
    let new = &after.topics;
    let mut notes = Vec::new();
    for topic in &new.join {
        if private.contains(topic) {
            notes.push(format!(
                "{topic} is a private topic here, and stays so; its entry has no effect"
            ));
            continue;
        }
        if !old.join.contains(topic) {
            notes.push(format!("it lists {topic} as a public topic, which anyone can read"));
        }
        if new.default.contains(topic) && !old.default.contains(topic) {
            notes.push(format!("what clients publish goes to the public topic {topic}"));
        }
    }
    notes
}

/// The manual's text. Many settings can open something to others, and a list of these would fall behind.
fn meaning_of(key: &str) -> Option<String> {
    let definition = config::definition_of(key)?;
    let text = definition.doc.concat();
    match definition.form {
        // The action says how it was read.
        Form::Amount(..) => None,
        Form::Switch => Some(format!("true means: {}", text.trim())),
        _ => Some(text.trim().to_owned()),
    }
}

/// What the change does that the manual's text does not make plain.
fn effect_of(key: &str, before: &Config, after: &Config) -> Option<String> {
    let text = match key {
        "relay.pubkey" if !after.relay.pubkey.is_empty() => {
            "every client can read this value; a secret key in hex digits looks like a public one, so prefer npub1…"
        }
        "relay.owners" if !after.relay.owners.is_empty() => {
            "neighbors and relays learn these keys; a secret key in hex digits looks like a public one, so prefer npub1…"
        }
        "secrets.store" if after.secrets.store == StoreChoice::Memory => {
            "each start has a new endpoint id, and none of the private topics' secrets"
        }
        "secrets.store" if before.secrets.store == StoreChoice::Memory => return None,
        "secrets.store" if after.secrets.store == StoreChoice::Keyring => {
            "if the secrets are in the file, the next start moves them and deletes secrets.key, which earlier backups \
             need; save that key first, or make a new backup afterwards"
        }
        "secrets.store" if after.secrets.store == StoreChoice::File => {
            "if the secrets are in the keyring, the next start deletes them there, where earlier backups need them \
             unless they were made --with-key; afterwards, make a new backup and save the new secrets.key"
        }
        "secrets.key_file" if before.secrets.key_file.as_os_str().is_empty() => {
            "the next start encrypts the secrets with this key and deletes secrets.key, which earlier backups need; \
             save that key first, or make a new backup afterwards"
        }
        "secrets.key_file" => "the next start fails unless it gets the same key as before",
        "storage.max_refusals" if after.storage.max_refusals < before.storage.max_refusals => {
            "the next start deletes the recorded refusals beyond that"
        }
        "files.keep_authors"
            if before
                .files
                .keep_authors
                .iter()
                .any(|key| !after.files.keep_authors.contains(key)) =>
        {
            "the next start evicts the files of the removed keys beyond files.others_bytes, even if no member has a copy"
        }
        "files.others_bytes" if after.files.others_bytes < before.files.others_bytes => {
            "the next start evicts the files of other members beyond that; 0 keeps none"
        }
        _ => return None,
    };
    Some(text.to_owned())
}

/// Counts the files, because they stay while daily backups are off.
fn pruned_backups(Loaded { config, data_dir, .. }: &Loaded) -> Option<String> {
    // The next backup is one of those that are kept.
    let kept = config.storage.daily_backups.checked_sub(1)?;
    let files = backup::count_daily_files(&backup::folder(data_dir).ok()?).ok()?;

    let pruned = files.saturating_sub(kept);
    if pruned == 0 {
        return None;
    }
    Some(format!(
        "the next daily backup deletes {pruned} of the {files} earlier ones for good, the oldest first"
    ))
}

/// For each budget that is too small for the stored events, its setting and what it evicts.
pub fn evictions(config: &Config, forecast: &RetentionForecast) -> Vec<(&'static str, String)> {
    let budget = &config.budget;
    let budgets = [
        ("budget.strangers_bytes", budget.strangers_bytes, Pool::Strangers, "events of strangers"),
        ("budget.known_bytes", budget.known_bytes, Pool::Known, "events of known authors"),
        (
            "budget.messages_bytes",
            budget.messages_bytes,
            Pool::Messages,
            "private messages to owners",
        ),
        (
            "budget.clients_bytes",
            budget.clients_bytes,
            Pool::Clients,
            "events from web pages and caches",
        ),
    ];
    let limited = budgets.into_iter().filter(|(_, max_bytes, ..)| *max_bytes > 0);
    limited
        .filter_map(|(key, max_bytes, pool, what)| {
            Some((key, over_budget(forecast, pool, max_bytes, what)?))
        })
        .collect()
}

fn over_budget(
    forecast: &RetentionForecast,
    pool: Pool,
    max_bytes: u64,
    what: &str,
) -> Option<String> {
    let accounts =
        Vec::from_iter(forecast.accounts.iter().filter(|used| used.account.pool == pool));
    let events: u64 = accounts.iter().map(|used| used.events).sum();
    let bytes: u64 = accounts.iter().map(|used| used.bytes).sum();
    let excess = bytes.checked_sub(max_bytes).filter(|excess| *excess > 0)?;

    let evicted = (u128::from(events) * u128::from(excess)).div_ceil(bytes.into());
    Some(format!(
        "the next start evicts about {evicted} of {events} {what}, which now take {}",
        size(bytes)
    ))
}

/// Limits never remove the events of owners.
fn removed(forecast: &RetentionForecast) -> EventCount {
    let by_kind = forecast.rules.iter().chain(&forecast.size).flat_map(|kinds| kinds.values());
    let EventSummary { events, oldest, newest, .. } = EventSummary::sum(by_kind);
    EventCount {
        count: events,
        private: forecast.private.min(events),
        unsent: forecast.unsent,
        oldest,
        newest,
        ..EventCount::default()
    }
}
