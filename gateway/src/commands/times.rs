//! Parses durations and times on the command line.

use std::str::FromStr;

use crate::clock::unix_now;

/// Seconds from a number with a unit, like `10m`.
pub fn seconds(text: &str) -> Result<u64, String> {
    let invalid = || "write a time like 90s, 10m, 2h, 30d or 8w".to_owned();
    let unit = text.char_indices().next_back().map(|(at, _)| at).ok_or_else(invalid)?;
    let (number, unit) = text.split_at(unit);
    let factor = match unit {
        "s" => 1,
        "m" => 60,
        "h" => 3_600,
        "d" => 86_400,
        "w" => 7 * 86_400,
        _ => return Err(invalid()),
    };
    let number: u64 = number.parse().map_err(|_| invalid())?;
    number.checked_mul(factor).ok_or_else(invalid)
}

/// Parses an age, a date or Unix seconds.
pub fn moment(text: &str) -> Result<u64, String> {
    if let Ok(time) = text.parse() {
        return Ok(time);
    }
    if let Ok(age) = seconds(text) {
        return Ok(unix_now().saturating_sub(age));
    }
    day(text)
        .ok_or_else(|| "write an age like 30d, a date like 2026-11-30, or Unix seconds".to_owned())
}

/// Unix seconds at the start of a UTC date.
fn day(text: &str) -> Option<u64> {
    let midnight = format!("{text}T00:00:00Z");
    let is_day = text.len() == 10 && text.as_bytes().get(4) == Some(&b'-');
    let parsed = is_day.then(|| toml_edit::Datetime::from_str(&midnight).ok()).flatten()?;
    let date = parsed.date?;
    let month = time::Month::try_from(date.month).ok()?;
    let date = time::Date::from_calendar_date(date.year.into(), month, date.day).ok()?;
    date.midnight().assume_utc().unix_timestamp().try_into().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_duration_has_a_number_and_a_unit() {
        for (text, length) in
            [("0s", 0), ("90s", 90), ("10m", 600), ("2h", 7_200), ("30d", 2_592_000)]
        {
            assert_eq!(seconds(text), Ok(length));
        }
        for wrong in ["", "s", "10", "-1h", "1.5h", "1 h", "1y", "18446744073709551615w", "é"] {
            assert!(seconds(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn times_are_ages_dates_or_seconds() {
        assert_eq!(moment("1790000000"), Ok(1_790_000_000));
        for (day, seconds) in [
            ("1970-01-01", 0),
            ("2000-02-29", 951_782_400),
            ("2000-03-01", 951_868_800),
            ("2026-11-30", 1_795_996_800),
        ] {
            assert_eq!(moment(day), Ok(seconds), "{day}");
        }
        let age = unix_now() - moment("2h").unwrap();
        assert!((7_200..7_203).contains(&age));
        for wrong in
            ["", "yesterday", "2026-02-30", "2026-1-1", "1969-12-31", "2026-11-30T00:00:00Z"]
        {
            assert!(moment(wrong).is_err(), "{wrong}");
        }
    }
}
