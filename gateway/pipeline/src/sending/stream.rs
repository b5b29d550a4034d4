//! The saved state of a stream that sends, and what a change of its configuration does to that.

use std::{collections::BTreeMap, sync::Arc};

use nostr_gateway_protocol::{Filter, TopicName};
use serde::{Deserialize, Serialize};

use super::{LiveProgress, PublishSelection};
use crate::{PrivateTopics, Seq, StreamRelay};

/// The head of the event log at a Unix time.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Moment {
    pub seq: Seq,
    pub time: u64,
}

/// The settings of a stream that select events.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SendSettings {
    pub filter: Filter,
    /// Only events of these topics are sent; if empty, all public events.
    pub topics: Vec<TopicName>,
    pub context: bool,
    /// How much of the past a new relay gets, in seconds.
    pub history_s: u64,
}

/// The time from one change of a stream to the next.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Period {
    pub start: Moment,
    /// `None` if the stream only receives.
    pub settings: Option<SendSettings>,
}

/// What the configuration has said about a stream since it first sent.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SendRecord {
    /// Oldest first. A pause, a stop and a removal end none.
    pub periods: Vec<Period>,
    /// Its relays when it last sent, in normal form.
    pub urls: Vec<Arc<str>>,
    pub is_removed: bool,
    /// It is from 0.4.0 or earlier, and sends a fetched event of any age that is stored after its start.
    pub sends_old_fetched: bool,
}

/// How far the event log was sent to a relay, and where that began.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct PublishCursor {
    /// Every event up to here was answered, or did not have to be sent.
    pub seq: Seq,
    /// When the stream began to send to this relay, and the index of its period then.
    pub start: Moment,
    pub first_period: usize,
    /// Of the events from before that, only those created since this Unix time are sent.
    pub since: u64,
    /// The log up to here was sent by an earlier release or to another address, so the result is not known.
    pub known_after: Seq,
    /// The latest Unix time at which it was saved. One in the future shows that the clock was set back.
    pub saved_at: u64,
}

impl PublishCursor {
    /// The cursor of a relay that returns to the stream in place of another. It is owed what either of them was.
    fn merged_with(&self, replaced: &Self) -> Self {
        // Going back would send again what this relay has had, and may have pruned on purpose.
        let first_owed = replaced.seq.max(replaced.start.seq);
        if self.start.seq <= first_owed && self.start.time <= replaced.start.time {
            return *self;
        }

        let owes_history = replaced.seq < replaced.start.seq;
        let seq = self.seq.min(replaced.seq);
        Self {
            seq,
            start: Moment {
                seq: self.start.seq.min(first_owed),
                time: self.start.time.min(replaced.start.time),
            },
            since: if owes_history { self.since.min(replaced.since) } else { self.since },
            known_after: seq,
            ..*self
        }
    }
}

/// All that is saved of one stream. Without periods and cursors, it has never sent.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SendingStream {
    pub name: Arc<str>,
    pub record: SendRecord,
    /// By URL, also of relays that it no longer has.
    pub cursors: BTreeMap<Arc<str>, PublishCursor>,
    /// A restore or a repair has lost the bans and other decisions about what was written until then.
    pub doubt_until: Option<Moment>,
}

impl SendingStream {
    /// Applies the present configuration. Commands, a reload and a start all change a stream in this way.
    pub fn configure(
        &mut self,
        urls: Vec<Arc<str>>,
        settings: SendSettings,
        sends: bool,
        now: Moment,
    ) {
        if self.record.periods.is_empty() && !self.cursors.is_empty() {
            self.adopt(&urls, &settings, sends);
        }
        if self.record.periods.is_empty() && !sends {
            return;
        }

        self.record.is_removed = false;
        let history_s = settings.history_s;
        self.begin_period(Period { start: now, settings: sends.then_some(settings) });
        if sends {
            self.set_relays(urls, history_s, now);
        }
    }

    /// Makes up the record of a stream of which an earlier release has saved only the cursors.
    fn adopt(&mut self, urls: &[Arc<str>], settings: &SendSettings, sends: bool) {
        let mut known = Vec::from_iter(self.cursors.iter().filter(|(url, _)| urls.contains(url)));
        if known.is_empty() {
            // Nothing says that a removed stream had more in common with this one than its name.
            if self.record.is_removed {
                return;
            }
            known.extend(self.cursors.iter().max_by_key(|(_, cursor)| cursor.saved_at));
        }

        let mut periods =
            vec![Period { start: Moment::default(), settings: Some(settings.clone()) }];
        if !sends {
            // The cursors have stood still since it has stopped sending.
            let ends = known.iter().map(|(_, cursor)| Moment {
                seq: cursor.seq.max(cursor.start.seq),
                time: cursor.saved_at,
            });
            let start = ends.max_by_key(|end| end.seq).unwrap_or_default();
            periods.push(Period { start, settings: None });
        }

        let urls = known.into_iter().map(|(url, _)| url.clone()).collect();
        self.record = SendRecord { periods, urls, is_removed: false, sends_old_fetched: true };
    }

    fn begin_period(&mut self, period: Period) {
        let periods = &mut self.record.periods;
        if periods.last().is_none_or(|last| last.settings != period.settings) {
            periods.push(period);
        }
    }

    /// A new URL that takes the place of another is the relay's new address, and is owed what that one was.
    fn set_relays(&mut self, urls: Vec<Arc<str>>, history_s: u64, now: Moment) {
        let former = std::mem::take(&mut self.record.urls);
        let mut replaced = former.iter().filter(|url| !urls.contains(url));
        let fresh = PublishCursor {
            seq: if history_s == 0 { now.seq } else { 0 },
            start: now,
            first_period: self.record.periods.len() - 1,
            since: now.time.saturating_sub(history_s),
            known_after: 0,
            saved_at: now.time,
        };

        for url in &urls {
            // Without a cursor, a repair has lost that, so anything since the first period may be owed.
            if former.contains(url) {
                let start = self.record.periods[0].start;
                self.cursors.entry(url.clone()).or_insert(PublishCursor {
                    seq: fresh.seq.min(start.seq),
                    start,
                    since: start.time.saturating_sub(history_s),
                    first_period: 0,
                    ..fresh
                });
                continue;
            }

            let old = replaced.next().and_then(|old| self.cursors.get(old));
            let cursor = match (self.cursors.get(url), old) {
                (Some(own), Some(old)) => own.merged_with(old),
                (Some(own), None) => *own,
                (None, None) => fresh,
                (None, Some(old)) if history_s == 0 => {
                    PublishCursor { known_after: old.seq, ..*old }
                }
                // It may be another relay, so it also gets the history, like any new one.
                (None, Some(old)) if old.seq < old.start.seq => {
                    PublishCursor { start: old.start, since: old.since.min(fresh.since), ..fresh }
                }
                (None, Some(old)) => {
                    PublishCursor { start: Moment { seq: old.seq, ..old.start }, ..fresh }
                }
            };
            self.cursors.insert(url.clone(), cursor);
        }
        self.record.urls = urls;
    }

    /// The selection for each of its relays. A removed stream has none.
    pub fn selections(
        &self,
        private: &PrivateTopics,
        live: &LiveProgress,
    ) -> Vec<PublishSelection> {
        let SendRecord { periods, urls, is_removed, sends_old_fetched } = &self.record;
        let latest = periods.iter().rev().find_map(|period| period.settings.as_ref());
        let Some(settings) = latest else { return Vec::new() };
        if *is_removed {
            return Vec::new();
        }

        let selection = |url: &Arc<str>| {
            let relay = StreamRelay { stream: self.name.clone(), url: url.clone() };
            Some(PublishSelection {
                cursor: *self.cursors.get(url)?,
                progress: live.of(&relay),
                relay,
                settings: settings.clone(),
                periods: periods.clone(),
                sends_old_fetched: *sends_old_fetched,
                doubt_until: self.doubt_until,
                private: private.clone(),
            })
        };
        urls.iter().filter_map(selection).collect()
    }

    /// The log positions at which its rules change.
    pub fn turning_points(&self) -> impl Iterator<Item = Seq> {
        let of_periods = self.record.periods.iter().map(|period| period.start.seq);
        of_periods.chain(self.cursors.values().map(|cursor| cursor.start.seq))
    }

    /// Moves the state from before a restore to the restored log, whose backup ends at `head`. `moved` gives the new
    /// place of a turning point.
    pub fn restore(&mut self, backup: Option<&Self>, head: Seq, moved: impl Fn(Seq) -> Seq) {
        for (index, period) in self.record.periods.iter_mut().enumerate() {
            let in_backup = backup.and_then(|backup| backup.record.periods.get(index));
            period.start.seq = match in_backup {
                Some(same) if same.start.time == period.start.time => same.start.seq,
                _ => moved(period.start.seq),
            };
        }

        // The backup's cursors stay: after an earlier restore, the two logs may differ even below `head`.
        for (url, cursor) in &mut self.cursors {
            cursor.seq = cursor.seq.min(head);
            cursor.known_after = cursor.known_after.min(head);
            cursor.start.seq = moved(cursor.start.seq);
            *cursor = *backup.and_then(|backup| backup.cursors.get(url)).unwrap_or(cursor);
        }
    }
}
