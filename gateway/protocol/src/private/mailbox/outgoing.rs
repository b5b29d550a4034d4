//! What the box for one member should hold, and when that changes.

use super::{
    DAY_S, Report, Sending,
    compose::{Outline, Summary},
    has_passed,
    target::{EMPTY, Target},
    topic_log::{Backlog, LoggedEvent},
};
use crate::EventId;

/// Letters follow each other this closely at most, after a burst.
const LETTER_INTERVAL_S: u64 = 25;
const BURST_LETTERS: u64 = 4;
/// The same within a burst, so that one batch of a client does not use it up.
const BURST_INTERVAL_S: u64 = 2;
/// A neighbor that lacks one event for so long gets mail. It may have refused the event, which only a receipt tells.
const DIRECT_TIMEOUT_S: u64 = 60;

#[derive(Default)]
pub(super) enum Content {
    /// The box stays as it is.
    #[default]
    Undecided,
    /// The same, but what the box has may no longer be sent.
    Withdrawn,
    Nothing,
    Letter(Box<Letter>),
}

pub(super) struct Letter {
    pub outline: Outline,
    pub written_at: u64,
    /// It has those events of the outline that were stored, and may be sent.
    pub target: Target,
    /// When the first of them expires.
    pub expires_at: Option<u64>,
}

/// The last report for a direct connection.
pub(super) struct DirectReport {
    pub summary: Summary,
    pub report: Report,
    pub is_delivered: bool,
}

#[derive(Default)]
pub(super) struct Outgoing {
    pub backlog: Backlog,
    pub content: Content,
    /// Counts how often the boxes turned out to have events that the letter lacks. It outdates earlier drafts.
    pub discoveries: u64,
    pub direct: Option<DirectReport>,
    pub is_connected: bool,
    /// The sequence number of the first event that the neighbor lacks, and since when that is so.
    first_lacked: Option<(u64, u64)>,
    /// When the rate limit allows a whole burst again.
    rested_at: u64,
    last_letter_at: u64,
}

impl Outgoing {
    pub fn letter(&self) -> Option<&Letter> {
        match &self.content {
            Content::Letter(letter) => Some(letter),
            _ => None,
        }
    }

    /// `None` if the boxes stay as they are.
    pub fn target(&self) -> Option<&Target> {
        match &self.content {
            Content::Undecided | Content::Withdrawn => None,
            Content::Nothing => Some(&EMPTY),
            Content::Letter(letter) => Some(&letter.target),
        }
    }

    /// Records which events of the backlog the boxes have. A letter that was made without knowing one would take it back.
    pub fn set_sent(&mut self, is_sent: impl Fn(&EventId) -> bool) {
        let sent = Vec::from_iter(self.backlog.events.iter().filter(|event| is_sent(&event.id)));
        let is_known = |event: &&LoggedEvent| {
            self.backlog.sent.contains(&event.seq)
                || self.letter().is_some_and(|letter| letter.target.has_event(&event.id))
        };
        let has_discovered = !sent.iter().all(is_known);
        self.backlog.sent = sent.iter().map(|event| event.seq).collect();

        if has_discovered {
            self.discoveries += 1;
            if self.target().is_some() {
                self.withdraw();
                self.hurry();
            }
        }
    }

    pub fn update(&mut self, sending: Sending, is_connected: bool, now: u64) {
        if let Some(letter) = self.letter() {
            if !letter.outline.is_allowed(sending) {
                self.rewrite();
            } else if letter.expires_at.is_some_and(|at| at <= now) {
                self.withdraw();
            }
        }
        self.is_connected = is_connected;
        let first = self.backlog.events.first().filter(|_| is_connected).map(|event| event.seq);
        if first != self.first_lacked.map(|(seq, _)| seq) {
            self.first_lacked = first.map(|seq| (seq, now));
        }
    }

    /// Whether the member gets its events by a direct connection.
    pub fn is_direct(&self, is_stopping: bool, now: u64) -> bool {
        let timeout_s = if is_stopping { 0 } else { DIRECT_TIMEOUT_S };
        let is_stalled = self.first_lacked.is_some_and(|(_, at)| has_passed(timeout_s, at, now));
        self.is_connected && !is_stalled
    }

    /// Whether the member has got this summary directly, within the last day.
    pub fn has_reported(&self, summary: &Summary, now: u64) -> bool {
        self.direct.as_ref().is_some_and(|last| {
            last.is_delivered
                && last.summary == *summary
                && !has_passed(DAY_S, last.report.written_at, now)
        })
    }

    /// Stops writing the present letter.
    pub fn withdraw(&mut self) {
        self.content = Content::Withdrawn;
    }

    /// Replaces the letter and the direct report at once.
    pub fn rewrite(&mut self) {
        if self.letter().is_some() {
            self.withdraw();
        }
        self.direct = None;
        self.hurry();
    }

    pub fn hurry(&mut self) {
        self.rested_at = 0;
        self.last_letter_at = 0;
    }

    pub fn is_rate_limited(&self, now: u64) -> bool {
        let burst_s = BURST_LETTERS * LETTER_INTERVAL_S;
        // A longer wait comes from a clock that was set back.
        let wait_s = self.rested_at.saturating_sub(now);
        let is_used_up = wait_s > burst_s - LETTER_INTERVAL_S && wait_s <= burst_s;
        is_used_up || !has_passed(BURST_INTERVAL_S, self.last_letter_at, now)
    }

    pub fn set_letter(&mut self, letter: Letter, now: u64) {
        let latest = now + (BURST_LETTERS - 1) * LETTER_INTERVAL_S;
        self.rested_at = self.rested_at.clamp(now, latest) + LETTER_INTERVAL_S;
        self.last_letter_at = now;
        self.content = Content::Letter(Box::new(letter));
    }
}
