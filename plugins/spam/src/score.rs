//! The signals and their points.

use nostr_gateway_plugin::{Event, lookup, references};

use crate::{
    fingerprint::distinct,
    waves::{MAX_COPIES, Repetition},
};

const POINTS_PER_OTHER_KEY: u32 = 20;
const REPEATED_POINTS: u32 = 40;
const LINK_POINTS: u32 = 40;
const INSTANT_REPLY_POINTS: u32 = 40;
const NEW_KEY_POINTS: u32 = 20;

const INSTANT_REPLY_SECONDS: u64 = 2;
const NEW_KEY_SECONDS: u64 = 7 * 86_400;

/// Returns the names of an event's signals, if their points reach the threshold.
pub fn reason(
    event: &Event,
    repetition: Repetition,
    has_link: bool,
    threshold: u32,
) -> Option<String> {
    let repeated = match repetition {
        Repetition { keys: 1 | 2, copies: MAX_COPIES } => (REPEATED_POINTS, "repeated text"),
        Repetition { keys, .. } => (
            POINTS_PER_OTHER_KEY * u32::from(keys.saturating_sub(1)),
            "same text from several keys",
        ),
    };
    let (mentions, hashtags) = (tag_points(event, "p"), tag_points(event, "t"));
    let signals = |is_instant: bool, is_new: bool| {
        [
            repeated,
            (mentions, "mass mentions"),
            (hashtags, "mass hashtags"),
            (INSTANT_REPLY_POINTS * u32::from(is_instant), "instant reply"),
            (LINK_POINTS * u32::from(has_link && (repeated.0 > 0 || is_instant)), "with a link"),
            (NEW_KEY_POINTS * u32::from(is_new), "new key without a profile"),
        ]
    };
    let is_spam = |is_instant: bool, is_new: bool| {
        signals(is_instant, is_new).iter().map(|signal| signal.0).sum::<u32>() >= threshold
    };
    // The store is queried only if the answer can change the verdict.
    let is_instant = !is_spam(false, false) && is_spam(true, true) && is_instant_reply(event);
    let is_new = !is_spam(is_instant, false) && is_spam(is_instant, true) && is_new_key(event);
    is_spam(is_instant, is_new).then(|| {
        let found = signals(is_instant, is_new).into_iter().filter(|signal| signal.0 > 0);
        Vec::from_iter(found.map(|signal| signal.1)).join(", ")
    })
}

fn tag_points(event: &Event, name: &str) -> u32 {
    // Some clients add each hashtag in several cases.
    match distinct(references::values(event, name).map(str::to_lowercase)).len() {
        0..10 => 0,
        10..20 => 40,
        20..50 => 80,
        _ => 100,
    }
}

fn is_instant_reply(event: &Event) -> bool {
    let parent = references::parent(event).and_then(|id| lookup::event(id).ok().flatten());
    parent.is_some_and(|parent| {
        parent.pubkey != event.pubkey
            && event.created_at.abs_diff(parent.created_at) <= INSTANT_REPLY_SECONDS
    })
}

/// Compares with `created_at`, so that a later evaluation has the same result.
fn is_new_key(event: &Event) -> bool {
    let is_recent = |seen: u64| event.created_at.saturating_sub(seen) < NEW_KEY_SECONDS;
    lookup::first_seen(&event.pubkey).is_ok_and(|seen| seen.is_none_or(is_recent))
        && lookup::author(&event.pubkey).is_ok_and(|author| !author.has_profile)
}
