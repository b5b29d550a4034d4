//! Refuses events by author, word or pattern, and events that match the public mute lists of configured
//! users.

mod hosts;
mod keys;
mod lists;
mod mutes;
mod patterns;
mod rules;

use nostr_gateway_plugin::{
    Context, Event, EventFilter, Verdict, config, export_event_filter, log, lookup,
    mutes::MUTE_LIST, reports, traffic,
};

use mutes::{MOST_TAGS, Mutes};
use rules::{Downloaded, Rules};

/// Default interval between reloads of a mute list, in seconds.
const REFRESH_S: u64 = 30;

struct Blocklist {
    rules: Rules,
    mutes: Mutes,
    reason: Option<String>,
}

impl EventFilter for Blocklist {
    fn init() -> Result<Self, String> {
        let list = |key| config::optional::<Vec<String>>(key).map(Option::unwrap_or_default);
        let entries = lists::load(&list("lists")?)?;
        let downloaded = match config::optional("lists_match_inside")? {
            Some(true) => Downloaded::matching_inside(entries),
            Some(false) | None => Downloaded::matching_whole(entries),
        };
        let rules = Rules::new(&list("authors")?, &list("words")?, &list("patterns")?, downloaded)?;
        let refresh = config::optional("mute_lists_refresh_s")?.unwrap_or(REFRESH_S);
        let mut mutes = Mutes::new(&list("mute_lists")?, refresh)?;
        mutes.read_all(tags_of)?;
        log::debug(&format!("{rules}; {mutes}"));
        Ok(Self { rules, mutes, reason: config::optional("reason")? })
    }

    fn evaluate(&mut self, event: Event, context: Context) -> Verdict {
        // A moderator's report quotes what it objects to, and hides nothing if it is refused.
        let only_author = reports::is_by_moderator(&event).then(|| Event {
            tags: Vec::new(),
            content: String::new(),
            ..event.clone()
        });
        let mut refused = match &only_author {
            Some(report) => self.rules.refuse_author(report),
            None => self.rules.refuse(&event),
        };

        if !self.mutes.is_empty() && !traffic::is_local_signer_or_wallet(&event, &context) {
            self.mutes.refresh(context.received_at, tags_of);
            let checked = only_author.as_ref().unwrap_or(&event);
            refused = refused.or_else(|| self.mutes.refuse(checked, context.received_at));
        }

        self.mutes.heard(&event, context.received_at);
        match refused {
            Some(why) => Verdict::Reject(self.reason.clone().unwrap_or_else(|| why.to_owned())),
            None => Verdict::Accept,
        }
    }
}

/// Returns the tags of an author's newest mute list.
fn tags_of(author: &str) -> Result<Vec<Vec<String>>, lookup::Error> {
    lookup::list_tags(author, MUTE_LIST, MOST_TAGS)
}

export_event_filter!(Blocklist);
