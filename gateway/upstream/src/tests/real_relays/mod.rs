//! Tests all parts that reach other relays against the limits and failures of real ones.

mod callers;
mod connections;
mod habits;
mod limits;
mod restart;
mod samples;
mod scene;
mod secondary;
mod table;

use std::time::Duration;

const MINUTE: Duration = Duration::from_secs(60);
const HOUR: Duration = Duration::from_secs(3_600);
const DAY: Duration = Duration::from_secs(86_400);
