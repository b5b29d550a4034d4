//! Copies an owner's events and mentions from relays.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::{
    commands::{Audited, Command, CommandError, Context, LongCommand, sync::RelaySync},
    page::Role,
    protocol::{PublicKey, TopicName, context::MENTION_KINDS, input},
    upstream::one_time_sync::SyncCounts,
};

/// Profile, notes, follows, deletions, reposts, reactions, comments, relay lists and articles.
const SHARED_KINDS: [u16; 11] = [0, 1, 3, 5, 6, 7, 16, 1_111, 10_002, 10_050, 30_023];
const MAX_RELAYS: usize = 10;

/// The name and request of each transfer from one relay.
pub fn parts(
    url: &str,
    key: PublicKey,
    topic: Option<TopicName>,
) -> Vec<(&'static str, RelaySync)> {
    let mut parts = vec![
        ("own", json!({ "authors": [key] }), None),
        ("mentions", json!({ "#p": [key], "kinds": MENTION_KINDS }), None),
    ];
    if topic.is_some() {
        parts.insert(0, ("shared", json!({ "authors": [key], "kinds": SHARED_KINDS }), topic));
    }
    let request = |(part, filter, topic): (_, Value, _)| {
        let (url, filter) = (url.to_owned(), Some(filter.to_string()));
        (part, RelaySync { url, down: true, filter, topic, local: true, ..RelaySync::default() })
    };
    parts.into_iter().map(request).collect()
}

/// All transfers as one command, for the page, which may not run `sync` with a filter of its choice.
#[derive(Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct OwnerBring {
    pub key: PublicKey,
    pub relays: Vec<String>,
    pub topic: Option<TopicName>,
}

#[derive(Serialize, Deserialize, JsonSchema)]
pub struct Brought {
    npub: String,
    /// Each has `url`, `part`, and `counts` or `error`.
    results: Vec<Value>,
}

impl LongCommand for OwnerBring {
    type Step = SyncCounts;
}

impl Command for OwnerBring {
    const NAME: &str = "owner bring";
    type Reply = Brought;

    fn new_relays(&self) -> Vec<String> {
        self.relays.clone()
    }

    async fn run(&self, gateway: &Context) -> Result<Brought, CommandError> {
        let npub = self.key.npub();
        if !gateway.store.owners().contains(&self.key) {
            return Err(CommandError::unknown(format!("{npub} is not an owner")));
        }
        let relays: Option<Vec<String>> =
            self.relays.iter().map(|url| input::relay_url_as_written(url).ok()).collect();
        let why = format!("name 1 to {MAX_RELAYS} relays, like wss://relay.example.org");
        let relays = relays.filter(|relays| (1..=MAX_RELAYS).contains(&relays.len()));
        let relays = relays.ok_or_else(|| CommandError::invalid(why))?;
        if let Some(topic) = &self.topic {
            gateway.require_joined(topic)?;
        }
        let mut results = Vec::new();
        for url in relays {
            for (part, sync) in parts(&url, self.key, self.topic.clone()) {
                results.push(match sync.run(gateway).await {
                    Ok(counts) => json!({ "url": url, "part": part, "counts": counts }),
                    Err(error) => json!({ "url": url, "part": part, "error": error.error }),
                });
            }
        }
        Ok(Brought { npub, results })
    }

    fn audit(&self, _: Option<&Brought>) -> Audited {
        // Path and query may contain a token.
        let urls =
            self.relays.iter().filter_map(|url| url::Url::parse(&input::with_scheme(url)).ok());
        let relays = Vec::from_iter(urls.map(|url| url.origin().ascii_serialization()));
        Some(("owner_bring", json!({ "key": self.key, "relays": relays, "topic": self.topic })))
    }

    fn page_role(&self) -> Option<Role> {
        Some(Role::Operator)
    }
}
