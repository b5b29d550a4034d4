//! Reads what people type in flags, settings, variables and on the page. Each kind of value has one reader.
//!
//! An error says how to write the value. It never repeats the text, which may be a secret key or have a password.

mod filter;
mod names;
#[cfg(test)]
mod tests;
mod units;

pub use filter::{check_no_null, check_times, decode_dates, filter, selection};
pub use names::{
    event_id, new_topic_name, public_key, relay_url, relay_url_as_written, with_scheme,
};
pub use units::{
    DURATION_UNITS, date, date_text, duration, duration_text, moment, seconds, size, size_text,
};
