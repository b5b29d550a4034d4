//! Caches the moderators' mute lists (NIP-51).

use nostr_gateway_plugin::{
    hiding, log,
    lookup::{self, Filter},
    mutes::{MUTE_LIST, Mute, MuteList},
};

/// A lookup can fail because others have used up the call's quota. A list that is too long always fails.
const MAX_ATTEMPTS: u8 = 5;

pub fn reason(mute: Mute) -> String {
    match mute {
        Mute::Author => "muted author".to_owned(),
        Mute::Event | Mute::Thread => "muted thread".to_owned(),
        Mute::Hashtag(hashtag) => format!("muted hashtag: {hashtag}"),
        Mute::Word(word) => format!("muted word: {word}"),
    }
}

/// An instance's copy of a moderator's stored list.
#[derive(Default)]
pub struct CachedList {
    list: MuteList,
    /// The list's event id; empty if there is none.
    id: String,
    /// The latest revision seen, and the lookups that are left to catch up with it.
    revision: Option<u64>,
    attempts: u8,
    /// Mutes that ended up to this time have been handled.
    handled_until: u64,
}

impl CachedList {
    /// Returns the list. Reads it again if any moderation has been stored since.
    pub fn current(&mut self, moderator: &str) -> &MuteList {
        let revision = Some(hiding::revision());
        if self.revision != revision {
            (self.revision, self.attempts) = (revision, MAX_ATTEMPTS);
        }
        if self.attempts > 0 {
            self.attempts -= 1;
            self.read(moderator);
        }
        &self.list
    }

    /// Returns whether a timed mute has ended since this last returned true.
    pub fn take_ended(&mut self, now: u64) -> bool {
        let has_ended = self.list.has_ended(self.handled_until, now);
        if has_ended {
            self.handled_until = now;
        }
        has_ended
    }

    fn read(&mut self, moderator: &str) {
        let authors = vec![moderator.to_owned()];
        match lookup::find(&Filter { authors, kinds: vec![MUTE_LIST], ..Filter::default() }, 1) {
            Ok(mut found) => {
                let stored = found.pop().map(|stored| (stored.event.id, stored.event.tags));
                let (id, tags) = stored.unwrap_or_default();
                if id != self.id {
                    (self.id, self.list) = (id, MuteList::new(&tags));
                }
                self.attempts = 0;
            }
            Err(error) if self.attempts == 0 => log::warn(&format!(
                "cannot read the mute list of {moderator} ({error:?}); using the previous one"
            )),
            Err(_) => {}
        }
    }
}
