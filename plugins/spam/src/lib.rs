//! Hides the events of strangers whose behavior adds up to a spam score.
//!
//! A text gets a [`fingerprint`], by which [`waves`] finds its earlier copies. The [`score`] weighs that repetition with
//! the text's [`destination`] and what is known of the author. Every event is accepted, so a mistake loses nothing.

mod destination;
mod fingerprint;
mod hidden;
mod links;
mod post;
mod repetition;
mod score;
#[cfg(test)]
mod tests;
mod waves;

use nostr_gateway_plugin::{
    Context, Direction, Event, EventFilter, Verdict, config, export_event_filter,
    facts::{self, AuthorClass},
    hiding, log,
    lookup::{self, Filter},
    references, text,
};

use destination::DestinationKind;
use fingerprint::Fingerprint;
use post::Post;
use repetition::Repetition;
use score::Evidence;
use waves::Recorded;

const PROFILE: u16 = 0;
const FOLLOW_LIST: u16 = 3;
const REPOSTS: [u16; 2] = [6, 16];
/// Notes, chat messages, threads, pictures, comments and articles. None of them is encrypted.
const TEXTS: [u16; 8] = [1, 9, 11, 20, 42, 1_111, 1_311, 30_023];

const DEFAULT_THRESHOLD: u32 = 100;
const MAX_FOLLOWS: u32 = 20_000;
/// The host's limit for one filter.
const MAX_VALUES: usize = 1_000;
/// Attempts to change a `kv` value while other instances do.
const MAX_ATTEMPTS: usize = 8;

struct Spam {
    threshold: u32,
}

impl EventFilter for Spam {
    fn init() -> Result<Self, String> {
        let threshold = config::optional("threshold")?.unwrap_or(DEFAULT_THRESHOLD);
        for owner in facts::owners() {
            reevaluate_authors(&lookup::list_follows(&owner, MAX_FOLLOWS).unwrap_or_default());
        }
        Ok(Self { threshold })
    }

    fn evaluate(&mut self, event: Event, context: Context) -> Verdict {
        match event.kind {
            _ if context.direction != Direction::In => {}
            kind if TEXTS.contains(&kind) => self.evaluate_text(&event),
            kind if REPOSTS.contains(&kind) => evaluate_repost(&event),
            _ if facts::is_stored() => {}
            // In history, a profile may arrive after the notes.
            PROFILE if hidden::get(&event.pubkey).is_some() => reevaluate_authors(&[event.pubkey]),
            FOLLOW_LIST if facts::author_class() == AuthorClass::Kept => {
                let keys = references::values(&event, "p").filter(|key| references::is_id(key));
                reevaluate_authors(&Vec::from_iter(keys.map(str::to_owned)));
            }
            _ => {}
        }
        Verdict::Accept
    }
}

impl Spam {
    fn evaluate_text(&self, event: &Event) {
        let readable = text::readable(event);
        let destination = destination::find(&readable);
        let link = destination.as_ref().filter(|found| found.kind != DestinationKind::Media);
        let link = link.map(|link| link.name.as_str());
        // Known authors are recorded too, because they may have written the original.
        let post = Post::new(event, destination.as_ref());
        let bytes = event.content.len();
        let mut fingerprints = Vec::from_iter(Fingerprint::new(&readable.text, link, bytes));
        if post.addressee != 0 {
            fingerprints.extend(Fingerprint::of_author(&event.pubkey, &readable.text, link, bytes));
        }
        let Recorded { mut repetition, earlier } = waves::record(post, &fingerprints);
        if link.is_some() {
            repetition = links::join_large_wave(&post, repetition);
        }
        let saved = hidden::get(&event.id);
        let evidence = Evidence {
            event,
            repetition: repetition.max(saved.unwrap_or_default()),
            destination: destination.map(|found| found.kind),
        };
        let mut reason = if is_stranger() { evidence.reason(self.threshold) } else { None };
        if reason.is_some() && is_followed(event) {
            reason = None;
        }
        if let Some(reason) = &reason {
            hiding::hide(reason, None);
            hidden::set(&event.id, Some(evidence.repetition));
            hidden::set(&event.pubkey, Some(Repetition::default()));
        } else if saved.is_some() {
            hidden::set(&event.id, None);
        }
        if (reason.is_some() || !earlier.is_empty()) && !facts::is_stored() {
            reevaluate_related(event, earlier);
        }
    }
}

fn evaluate_repost(event: &Event) {
    let is_hidden = references::reposted(event).and_then(hidden::get).is_some();
    if is_hidden && is_stranger() && !is_followed(event) {
        hiding::hide("repost of spam", None);
    }
}

fn is_stranger() -> bool {
    facts::author_class() == AuthorClass::Stranger && facts::admission().is_none()
}

/// Queries the store, because an author's class may lag behind a new follow list.
fn is_followed(event: &Event) -> bool {
    facts::owners().iter().any(|owner| lookup::follows(owner, &event.pubkey).unwrap_or(false))
}

/// Requests new verdicts for earlier copies of an event, and then for the reposts of all of them.
fn reevaluate_related(event: &Event, ids: Vec<String>) {
    let mut tag = vec!["e".to_owned(), event.id.clone()];
    tag.extend_from_slice(&ids);
    if !ids.is_empty() {
        warn_on_error(hiding::reevaluate(&Filter { ids, ..Filter::default() }));
    }
    let reposts = Filter { kinds: REPOSTS.to_vec(), tags: vec![tag], ..Filter::default() };
    // A request for each event of a flood would overflow the host's queue.
    if lookup::find(&reposts, 1).is_ok_and(|found| !found.is_empty()) {
        warn_on_error(hiding::reevaluate(&reposts));
    }
}

/// Requests new verdicts for the hidden events of these authors, and then for hidden reposts.
fn reevaluate_authors(authors: &[String]) {
    let chunks = authors.chunks(MAX_VALUES);
    let own = chunks.map(|chunk| Filter { authors: chunk.to_vec(), ..Filter::default() });
    for filter in own.chain([Filter { kinds: REPOSTS.to_vec(), ..Filter::default() }]) {
        warn_on_error(hiding::reevaluate_hidden(&filter));
    }
}

fn warn_on_error(result: Result<(), hiding::Error>) {
    if let Err(error) = result {
        log::warn(&format!("stored events are not evaluated again: {error:?}"));
    }
}

export_event_filter!(Spam);
