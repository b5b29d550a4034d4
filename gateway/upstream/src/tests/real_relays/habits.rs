//! The habits of real relays: the rows of the table.

use std::time::Duration;

use serde_json::json;

use super::{
    DAY, HOUR, MINUTE,
    samples::{REFUSED_CONTENT, REFUSED_KIND, REFUSED_VALUE},
};
use crate::tests::scripted::{Document, Failure, Habits, Outage, Script, UNCLEAR_REFUSAL};

const BANNED: &str = "banned: too many rate-limit violations, try again later";
/// Without it, all work would be done in one instant, before any failure could interrupt it.
const ANSWER_DELAY: Duration = Duration::from_millis(20);

#[derive(Clone)]
pub struct Habit {
    pub name: String,
    pub script: Script,
}

impl Habit {
    pub fn new(name: &str, change: impl FnOnce(&mut Habits)) -> Self {
        let mut script = Script { delay: ANSWER_DELAY, ..Script::default() };
        change(&mut script.habits);
        if script.habits.max_kinds.is_some() {
            // The third limit of khatru's SQL stores.
            script.max_limit = 100;
        }
        Self { name: name.to_owned(), script }
    }

    pub fn none() -> Self {
        Self::new("none", |_| {})
    }

    pub fn khatru_sql() -> Self {
        Self::new("khatru with an SQL store", sql_limits)
    }

    fn chorus() -> Self {
        let mut chorus = Self::new("chorus", |habits| {
            habits.max_event_limit = Some(100);
            habits.closes_ids = true;
            habits.reads_first_tag_value = true;
        });
        chorus.script.document =
            Document::Json(json!({"software": "chorus", "supported_nips": [1, 11]}));
        chorus
    }

    pub fn max_connections(max: u64) -> Self {
        Self::new(&format!("{max} connections"), |habits| habits.max_connections = Some(max))
    }

    /// How long its failures last, one after another. Zero if it treats a client the same at all times.
    pub fn failing_for(&self) -> Duration {
        let outages: Duration =
            self.script.habits.outages.iter().map(|outage| outage.duration).sum();
        outages + if self.has_short_failures() { 5 * MINUTE } else { Duration::ZERO }
    }

    /// How many runs of a command its failures may end early.
    pub fn max_failed_runs(&self) -> usize {
        let habits = &self.script.habits;
        // The quota is less than the events of one run.
        habits.outages.len()
            + usize::from(self.has_short_failures())
            + usize::from(habits.events_per_minute.is_some())
    }

    fn has_short_failures(&self) -> bool {
        let habits = &self.script.habits;
        habits.filters_left.is_some()
            || habits.message_score.is_some()
            || habits.events_per_minute.is_some()
            || habits.stalls_on_kind.is_some()
            || habits.retry_after.is_some()
    }
}

/// The habits that concern a caller that only reads.
pub fn for_reading() -> Vec<Habit> {
    [general(), of_requests()].concat()
}

/// The habits that concern a caller that only sends events.
pub fn for_sending() -> Vec<Habit> {
    [general(), of_events()].concat()
}

pub fn all() -> Vec<Habit> {
    [general(), of_requests(), of_events()].concat()
}

fn general() -> Vec<Habit> {
    let mut all = vec![
        Habit::none(),
        Habit::new("nostream's rate limit", |habits| habits.message_score = Some(239.5)),
        Habit::new("greets", |habits| habits.greeting = Some("welcome".into())),
        Habit::new("notice before each answer", |habits| {
            habits.notice_before_answers = Some("please support this relay".into());
        }),
        Habit::max_connections(1),
        Habit::max_connections(2),
        Habit::new("1 connection, with Retry-After", |habits| {
            habits.max_connections = Some(1);
            habits.retry_after = Some(MINUTE / 2);
        }),
        Habit::new("all limits", all_limits),
        Habit::new("all limits, and failures", all_limits_and_failures),
    ];
    all.extend(outages(Failure::Throttling, Duration::from_secs(8)));
    all.extend(outages(Failure::Silence, MINUTE));
    all.extend(outages(Failure::Away, 2 * HOUR));
    all
}

fn of_requests() -> Vec<Habit> {
    let mut all = vec![
        Habit::khatru_sql(),
        Habit::new("relayer with an SQL store", |habits| {
            sql_limits(habits);
            habits.skips_silently = true;
        }),
        Habit::chorus(),
        Habit::new("khatru's rate limit, nearly used up", |habits| habits.filters_left = Some(1)),
        Habit::new("strfry", |habits| habits.max_value_bytes = Some(255)),
        Habit::new("refuses a value", |habits| habits.refused_value = Some(REFUSED_VALUE.into())),
        Habit::new("needs kinds", |habits| habits.needs_kinds = true),
        Habit::new("stalls on profiles", |habits| habits.stalls_on_kind = Some(0)),
    ];
    all.extend(outages(Failure::Stalling, MINUTE));
    all
}

fn of_events() -> Vec<Habit> {
    let mut all = vec![
        Habit::new("refuses a kind", |habits| habits.refused_kind = Some(REFUSED_KIND)),
        Habit::new("refuses an event", |habits| {
            habits.refused_content = Some(REFUSED_CONTENT.into());
        }),
        Habit::new("8 events a minute", |habits| habits.events_per_minute = Some(8)),
    ];
    all.extend(outages(Failure::RefusesEvents(BANNED), DAY));
    all.extend(outages(Failure::RefusesEvents(UNCLEAR_REFUSAL), DAY));
    all
}

/// A failure from the start, and one that interrupts the work.
fn outages(failure: Failure, duration: Duration) -> [Habit; 2] {
    [0, 7].map(|after_messages| {
        let name = format!("{failure:?} after {after_messages} messages");
        Habit::new(&name, |habits| {
            habits.outages = vec![Outage { failure, after_messages, duration }]
        })
    })
}

fn sql_limits(habits: &mut Habits) {
    habits.max_kinds = Some(10);
    habits.max_tag_values = Some(100);
}

fn all_limits(habits: &mut Habits) {
    sql_limits(habits);
    habits.max_value_bytes = Some(255);
    habits.refused_value = Some(REFUSED_VALUE.into());
    habits.greeting = Some("welcome".into());
    habits.max_connections = Some(2);
    habits.refused_kind = Some(REFUSED_KIND);
    habits.refused_content = Some(REFUSED_CONTENT.into());
}

fn all_limits_and_failures(habits: &mut Habits) {
    all_limits(habits);
    habits.filters_left = Some(100);
    habits.events_per_minute = Some(8);
    habits.outages = vec![
        Outage { failure: Failure::Throttling, after_messages: 3, duration: MINUTE / 6 },
        Outage { failure: Failure::Stalling, after_messages: 12, duration: MINUTE / 2 },
        Outage { failure: Failure::Away, after_messages: 30, duration: 10 * MINUTE },
    ];
}
