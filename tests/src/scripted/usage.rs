//! The rate limits and outages of a scripted relay. All clients count as one address.

use tokio::time::Instant;

use super::{Failure, Habits};

const MAX_FILTERS: u64 = 100;
const FILTERS_PER_MINUTE: u64 = 20;
const MAX_MESSAGE_SCORE: f64 = 240.0;
const STALLED_ANSWERS: u32 = 2;

/// What the clients have used so far.
pub(super) struct Usage {
    started_at: Instant,
    messages: u64,
    /// When each of [`Habits::outages`] began.
    outages: Vec<Option<Instant>>,
    /// The filters that were left, and in which minute.
    filters_left: Option<(u64, u64)>,
    /// The last score, and its time.
    message_score: Option<(f64, Instant)>,
    /// The events that were counted, and in which minute.
    events: (u64, u64),
    stalled_answers: u32,
    /// What was left of the read budget, and when.
    bytes_left: Option<(f64, Instant)>,
}

impl Usage {
    pub fn new() -> Self {
        Self {
            started_at: Instant::now(),
            messages: 0,
            outages: Vec::new(),
            filters_left: None,
            message_score: None,
            events: (0, 0),
            stalled_answers: 0,
            bytes_left: None,
        }
    }

    /// The current failures. Starts the outages that are due.
    pub fn failures(&mut self, habits: &Habits) -> Vec<Failure> {
        self.outages.resize(habits.outages.len(), None);
        let mut failures = Vec::new();
        for (outage, started_at) in habits.outages.iter().zip(&mut self.outages) {
            if self.messages >= outage.after_messages
                && started_at.get_or_insert_with(Instant::now).elapsed() < outage.duration
            {
                failures.push(outage.failure);
            }
        }
        failures
    }

    /// Counts a message, also one that is dropped. Returns whether it is within the rate limit.
    pub fn admit_message(&mut self, habits: &Habits) -> bool {
        self.messages += 1;
        let Some(initial) = habits.message_score else { return true };
        let (score, at) = self.message_score.unwrap_or_else(|| (initial, Instant::now()));
        let score = score * 0.5_f64.powf(at.elapsed().as_secs_f64() / 60.0) + 1.0;
        self.message_score = Some((score, Instant::now()));
        score <= MAX_MESSAGE_SCORE
    }

    /// Counts the filters of a REQ. Returns whether all are within the rate limit.
    pub fn admit_filters(&mut self, habits: &Habits, count: u64) -> bool {
        let Some(initial) = habits.filters_left else { return true };
        let minute = self.minute();
        let (left, counted_in) = self.filters_left.unwrap_or((initial, minute));
        let left = MAX_FILTERS.min(left + FILTERS_PER_MINUTE * (minute - counted_in));
        self.filters_left = Some((left.saturating_sub(count), minute));
        count <= left
    }

    /// Counts an event. Returns whether it is within the quota.
    pub fn admit_event(&mut self, habits: &Habits) -> bool {
        let minute = self.minute();
        let (count, counted_in) = self.events;
        let count = if counted_in == minute { count + 1 } else { 1 };
        self.events = (count, minute);
        habits.events_per_minute.is_none_or(|max| count <= max)
    }

    /// What is left of the read budget.
    pub fn bytes_left(&self, habits: &Habits) -> f64 {
        let Some(budget) = habits.read_budget.map(|bytes| bytes as f64) else { return f64::MAX };
        let initial = (budget - habits.read_by_others as f64, self.started_at);
        let (left, at) = self.bytes_left.unwrap_or(initial);
        budget.min(left + budget * at.elapsed().as_secs_f64() / 60.0)
    }

    /// Takes bytes from the read budget. Returns whether they fit.
    pub fn admit_bytes(&mut self, habits: &Habits, bytes: usize) -> bool {
        let left = self.bytes_left(habits) - bytes as f64;
        if left >= 0.0 {
            self.bytes_left = Some((left, Instant::now()));
        }
        left >= 0.0
    }

    /// Counts an answer that may stall. Returns whether it does.
    pub fn stall_answer(&mut self) -> bool {
        self.stalled_answers += 1;
        self.stalled_answers <= STALLED_ANSWERS
    }

    fn minute(&self) -> u64 {
        self.started_at.elapsed().as_secs() / 60
    }
}
