//! Marks: random names for places in the log.
//!
//! They are saved in the same database as the log. If that goes back in time, by whatever means, the later marks
//! become unknown. So no receipt can stand for a sequence number that has been used twice.

use std::collections::VecDeque;

use serde::{Deserialize, Serialize};

use super::encoding::{encoded_array, serde_as_hex, truncate};
use crate::private::epochs::StepContext;

/// A receipt for an older mark costs a parcel with all events that the reader's inventory does not cover.
const MAX_MARKS: usize = 64;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Mark([u8; 8]);

encoded_array!(Mark);
serde_as_hex!(Mark);

/// The marks that one member was given, oldest first.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Marks(VecDeque<IssuedMark>);

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct IssuedMark {
    mark: Mark,
    seq: u64,
    /// False once the events that were refused by then are wanted again.
    is_current: bool,
}

impl Marks {
    /// Returns the mark for a sequence number. `receipt` stays known, however old it is.
    pub fn issue(
        &mut self,
        seq: u64,
        receipt: Option<Mark>,
        context: &mut StepContext<'_>,
    ) -> Mark {
        if let Some(issued) = self.0.iter().find(|issued| issued.seq == seq && issued.is_current) {
            return issued.mark;
        }
        if self.0.len() >= MAX_MARKS {
            let is_oldest_needed = Some(self.0[0].mark) == receipt;
            self.0.remove(usize::from(is_oldest_needed));
        }
        let mark = Mark(truncate(&(context.random)()));
        self.0.push_back(IssuedMark { mark, seq, is_current: true });
        mark
    }

    pub fn seq_of(&self, mark: Mark) -> Option<u64> {
        self.0.iter().find(|issued| issued.mark == mark).map(|issued| issued.seq)
    }

    /// Whether a parcel that was made for this state leaves out only what is not wanted now.
    pub fn is_current(&self, mark: Mark) -> bool {
        self.0.iter().any(|issued| issued.mark == mark && issued.is_current)
    }

    pub fn outdate(&mut self) {
        for issued in &mut self.0 {
            issued.is_current = false;
        }
    }
}
