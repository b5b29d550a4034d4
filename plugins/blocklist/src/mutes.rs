//! Applies the public part of mute lists (NIP-51, kind 10000): authors, words, hashtags and threads. The
//! lists are loaded from the store and reloaded periodically, one at a time.

use std::fmt;

use nostr_gateway_plugin::{
    Event, log,
    lookup::Error,
    mutes::{MUTE_LIST, Mute, MuteList},
};

use crate::keys::{self, Key};

/// Limits on the lists, and on the entries of each.
const MOST_LISTS: usize = 20;
pub const MOST_TAGS: u32 = 5_000;

/// Seconds to wait before loading a newly published list, so that it has reached the store.
const STORED_S: u64 = 1;

/// The mute lists of the configured users.
pub struct Mutes {
    lists: Vec<List>,
    /// Seconds between reloads of a list.
    refresh: u64,
}

struct List {
    /// The list's author. Their own events are never muted, so that they can always update the list.
    owner: Key,
    /// `owner` in lowercase hex.
    written: String,
    muted: MuteList,
    /// Time of the next reload.
    due: u64,
}

impl Mutes {
    /// Creates empty lists for `owners`, to be reloaded every `refresh` seconds.
    ///
    /// # Errors
    /// The message names the invalid entry.
    pub fn new(owners: &[String], refresh: u64) -> Result<Self, String> {
        if owners.len() > MOST_LISTS {
            return Err(format!("config.mute_lists: want at most {MOST_LISTS}"));
        }
        let list = |(owner, written): (Result<_, String>, &String)| {
            let written = written.to_lowercase();
            Ok(List { owner: owner?, written, muted: MuteList::default(), due: 0 })
        };
        let lists = keys::listed("mute_lists", owners).zip(owners).map(list);
        Ok(Self { lists: lists.collect::<Result<_, String>>()?, refresh })
    }

    pub fn is_empty(&self) -> bool {
        self.lists.is_empty()
    }

    /// Loads all lists at startup.
    ///
    /// # Errors
    /// If the `lookup` capability is not granted.
    pub fn read_all(
        &mut self,
        tags_of: impl Fn(&str) -> Result<Vec<Vec<String>>, Error>,
    ) -> Result<(), String> {
        for list in &mut self.lists {
            match tags_of(&list.written) {
                Ok(tags) => list.muted = MuteList::new(&tags),
                Err(Error::Unavailable) => {
                    return Err("config.mute_lists needs the lookup capability; to grant it: \
                                nostr-gateway plugin enable blocklist --grant lookup"
                        .to_owned());
                }
                Err(error) => unread(&list.written, error),
            }
        }
        Ok(())
    }

    /// Reloads the most overdue list, if any is due.
    pub fn refresh(&mut self, now: u64, tags_of: impl Fn(&str) -> Result<Vec<Vec<String>>, Error>) {
        let (refresh, lists) = (self.refresh, self.lists.iter_mut());
        let Some(list) = lists.filter(|list| list.due <= now).min_by_key(|list| list.due) else {
            return;
        };
        list.due = now + refresh;
        match tags_of(&list.written) {
            Ok(tags) => list.muted = MuteList::new(&tags),
            Err(error) => unread(&list.written, error),
        }
    }

    /// Schedules a reload if the event is one of the mute lists. The event is not used directly, because it
    /// may not get stored, or may be older than the stored list.
    pub fn heard(&mut self, event: &Event, now: u64) {
        if event.kind != MUTE_LIST || self.lists.is_empty() {
            return;
        }
        let owner = keys::parse(&event.pubkey);
        for list in self.lists.iter_mut().filter(|list| Some(list.owner) == owner) {
            list.due = now + STORED_S;
        }
    }

    /// Returns the reason for refusing an event, if any.
    pub fn refuse(&self, event: &Event, now: u64) -> Option<&'static str> {
        let author = keys::parse(&event.pubkey)?;
        if self.lists.iter().any(|list| list.owner == author) {
            return None;
        }
        Some(match self.lists.iter().find_map(|list| list.muted.find(event, now))? {
            Mute::Author => "this author is on a mute list",
            Mute::Event => "this event is on a mute list",
            Mute::Thread => "this thread is on a mute list",
            Mute::Hashtag(_) => "a hashtag is on a mute list",
            Mute::Word(_) => "a word is on a mute list",
        })
    }
}

fn unread(owner: &str, error: Error) {
    log::warn(&format!("cannot read the mute list of {owner}: {}", error.name()));
}

impl fmt::Display for Mutes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let entries = |list: &List| {
            let MuteList { authors, threads, hashtags, .. } = &list.muted;
            authors.len() + threads.len() + hashtags.len() + list.muted.words().len()
        };
        let entries: usize = self.lists.iter().map(entries).sum();
        write!(f, "{} mute lists have {entries} entries", self.lists.len())
    }
}

#[cfg(test)]
pub mod tests {
    use std::cell::{Cell, RefCell};

    use super::*;

    pub const ALICE: &str = "3bf0c63fcb93463407af97a5e5ee64fa883d107ef9e558472c4eb9aaaefa459d";
    pub const BOB: &str = "82341f882b6eabcd2ba7f1ef90aad961cf074af15b9ef44a09f9d2a8fbfbe6a2";

    pub fn note(pubkey: &str, content: &str) -> Event {
        event(pubkey, 1, content, &[])
    }

    fn event(pubkey: &str, kind: u16, content: &str, tags: &[&[&str]]) -> Event {
        Event {
            id: "11".repeat(32),
            pubkey: pubkey.to_owned(),
            created_at: 1,
            kind,
            tags: owned(tags),
            content: content.to_owned(),
            sig: String::new(),
        }
    }

    fn owned(tags: &[&[&str]]) -> Vec<Vec<String>> {
        let tag = |tag: &&[&str]| tag.iter().map(|&value| value.to_owned()).collect();
        tags.iter().map(tag).collect()
    }

    fn muting(tags: &[&[&str]]) -> Mutes {
        let mut mutes = Mutes::new(&[ALICE.to_uppercase()], 60).unwrap();
        mutes
            .read_all(|owner| {
                assert_eq!(owner, ALICE);
                Ok(owned(tags))
            })
            .unwrap();
        mutes
    }

    #[test]
    fn what_a_list_names_is_refused() {
        let carol = &"cc".repeat(32);
        let thread = "ee".repeat(32);
        let mutes = muting(&[
            &["p", BOB, "wss://example.com"],
            &["word", "Casino"],
            &["t", "Ads"],
            &["e", &thread],
            &["p"],
            &["word", " "],
            &["t", ""],
            &["p", "nobody"],
        ]);
        let refused = |event: &Event| mutes.refuse(event, 0).unwrap_or("passes");
        assert_eq!(refused(&note(BOB, "")), "this author is on a mute list");
        assert_eq!(refused(&note(carol, "a CASINO")), "a word is on a mute list");
        assert_eq!(refused(&event(carol, 1, "", &[&["t", "ads"]])), "a hashtag is on a mute list");
        let reply: &[&[&str]] = &[&["e", &thread, "", "root"]];
        assert_eq!(refused(&event(carol, 1, "", reply)), "this thread is on a mute list");
        let itself = Event { id: thread.clone(), ..note(carol, "") };
        assert_eq!(refused(&itself), "this event is on a mute list");
        for passes in [
            note(carol, "hello ads"),
            event(carol, 1, "", &[&["t", "adsy"], &["t"], &["e"], &["e", "x"], &["p", BOB]]),
            event(carol, 5, "", reply),
            event(ALICE, MUTE_LIST, "casino", &[&["p", BOB], &["t", "ads"]]),
        ] {
            assert_eq!(refused(&passes), "passes", "{passes:?}");
        }
    }

    #[test]
    fn a_list_is_read_again_when_it_changed_and_after_a_while() {
        let mut mutes = muting(&[]);
        let (held, asked) = (RefCell::new(Vec::new()), Cell::new(0));
        let read = |_: &str| {
            asked.set(asked.get() + 1);
            Ok(held.borrow().clone())
        };
        mutes.refresh(1_000, read);
        *held.borrow_mut() = owned(&[&["p", BOB]]);
        mutes.refresh(1_059, read);
        assert_eq!((asked.get(), mutes.refuse(&note(BOB, ""), 0)), (1, None));
        mutes.refresh(1_060, read);
        assert_eq!(asked.get(), 2);
        assert!(mutes.refuse(&note(BOB, ""), 0).is_some());

        *held.borrow_mut() = Vec::new();
        mutes.heard(&event(BOB, MUTE_LIST, "", &[]), 1_070);
        mutes.heard(&note(ALICE, ""), 1_070);
        mutes.refresh(1_071, read);
        assert_eq!(asked.get(), 2, "neither event is the owner's mute list");
        mutes.heard(&event(ALICE, MUTE_LIST, "", &[]), 1_080);
        mutes.refresh(1_080, read);
        assert_eq!(asked.get(), 2, "it is not stored yet");
        mutes.refresh(1_081, read);
        assert_eq!((asked.get(), mutes.refuse(&note(BOB, ""), 0)), (3, None));
        mutes.refresh(1_082, read);
        assert_eq!(asked.get(), 3);
    }

    #[test]
    fn one_call_reads_one_list() {
        let owners = [ALICE.to_owned(), BOB.to_owned()];
        let mut mutes = Mutes::new(&owners, 10).unwrap();
        let asked = RefCell::new(Vec::new());
        let read = |owner: &str| {
            asked.borrow_mut().push(owner.to_owned());
            Ok(Vec::new())
        };
        for now in [5, 5, 5, 14, 20, 20, 20] {
            mutes.refresh(now, read);
        }
        assert_eq!(*asked.borrow(), [ALICE, BOB, ALICE, BOB]);
    }

    #[test]
    fn what_is_not_allowed_is_named() {
        let mut mutes = Mutes::new(&[ALICE.to_owned()], 60).unwrap();
        let error = mutes.read_all(|_| Err(Error::Unavailable)).unwrap_err();
        assert!(error.contains("plugin enable blocklist --grant lookup"), "{error}");
        let error = Mutes::new(&["x".to_owned()], 60).err().unwrap();
        assert!(error.starts_with("config.mute_lists[0]: "), "{error}");
        assert!(Mutes::new(&vec![ALICE.to_owned(); 21], 60).is_err());
        assert!(Mutes::new(&[], 60).unwrap().is_empty());
    }

    #[test]
    fn a_long_list_is_cut() {
        let words: Vec<String> = (0..300).map(|n| format!("word{n:03}")).collect();
        let tags: Vec<_> = words.iter().map(|word| vec!["word".to_owned(), word.clone()]).collect();
        assert_eq!(MuteList::new(&tags).words().len(), 200);
    }
}
