//! Decides when to give up an event on which a relay closes the connection, for streams, the outbox and `sync`.
//!
//! Connections also end by chance. So the first losses only make an event a suspect, which is sent alone.
//! After that, each loss that only this event explains is a strike.

/// Relays close the connection on messages that are too long for them, but not on shorter ones than this.
pub const LARGE_EVENT_BYTES: usize = 16 * 1_024;
/// Why the event was given up.
pub const ENDS_CONNECTION: &str = "the relay closes the connection on this event";

struct Thresholds {
    losses_to_suspect: usize,
    max_strikes: usize,
}

impl Thresholds {
    /// A short event needs more evidence, because its length explains nothing.
    fn of(len: usize) -> Self {
        if len > LARGE_EVENT_BYTES {
            Self { losses_to_suspect: 1, max_strikes: 2 }
        } else {
            Self { losses_to_suspect: 2, max_strikes: 3 }
        }
    }
}

/// The connections to one relay that ended while one event was in flight.
#[derive(Debug, Clone, Copy, Default)]
pub struct Losses {
    count: usize,
    strikes: usize,
    answers: u64,
}

impl Losses {
    pub fn count(&self) -> usize {
        self.count
    }

    /// Whether the event, of `len` bytes, may be what ends the connections.
    pub fn is_suspect(&self, len: usize) -> bool {
        self.count >= Thresholds::of(len).losses_to_suspect
    }

    /// Records how many events the relay has answered. Returns whether there are more than at the last call.
    pub fn update_answers(&mut self, answers: u64) -> bool {
        std::mem::replace(&mut self.answers, answers) < answers
    }

    /// Records a loss; `is_only_cause` if nothing but the event explains it. Returns whether to give it up.
    pub fn record(&mut self, len: usize, is_only_cause: bool) -> bool {
        self.strikes += usize::from(is_only_cause && self.is_suspect(len));
        self.count += 1;
        self.strikes >= Thresholds::of(len).max_strikes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_losses_that_a_suspect_explains_give_it_up() {
        let (short, large) = (LARGE_EVENT_BYTES, LARGE_EVENT_BYTES + 1);
        // `x` is a loss that only the event explains, `-` any other.
        for (len, history, given_up_at) in [
            (large, "xxxxxxxx", Some(3)),
            (large, "-xxxxxxx", Some(3)),
            (large, "-x---xxx", Some(6)),
            (large, "xx------", None),
            (short, "xxxxxxxx", Some(5)),
            (short, "--xxxxxx", Some(5)),
            (short, "--x-x-xx", Some(7)),
            (short, "xxxx----", None),
        ] {
            let mut losses = Losses::default();
            let is_given_up = history.chars().any(|loss| losses.record(len, loss == 'x'));
            assert_eq!(is_given_up.then_some(losses.count()), given_up_at, "{len}: {history}");
        }
    }
}
