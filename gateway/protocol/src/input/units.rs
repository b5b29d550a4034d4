//! Reads and writes sizes, durations and dates.

use std::time::{Duration, UNIX_EPOCH};

use bytesize::ByteSize;

/// The short name, the word and the seconds of each unit, longest first. Months and years have their average length.
pub const DURATION_UNITS: [(&str, &str, u64); 7] = [
    ("y", "year", 31_557_600),
    ("mo", "month", 2_630_016),
    ("w", "week", 604_800),
    ("d", "day", 86_400),
    ("h", "hour", 3_600),
    ("m", "minute", 60),
    ("s", "second", 1),
];

const SIZE_HINT: &str = "write a size like 500MB or 1.5GiB";
const DURATION_HINT: &str = "write a time like 90s, 10min, 2h, 30d, 2w, 6mo or 1y";
const DATE_HINT: &str = "write a date like 2026-12-01 or 2026-12-01T14:30 (UTC)";

/// A lower number is an age without its unit, a year, or a date without hyphens. 0 and 1 stand for "always".
const MIN_UNIX_TIME: u64 = 100_000_000;
/// The end of the year 9999.
const MAX_UNIX_TIME: u64 = 253_402_300_799;

/// Reads bytes. `MB` is decimal, and `MiB` binary.
pub fn size(text: &str) -> Result<u64, String> {
    let text = text.trim();
    match text.parse::<ByteSize>() {
        // A fraction has lost its unit.
        Ok(_) if text.contains('.') && !text.ends_with(char::is_alphabetic) => {
            Err(SIZE_HINT.to_owned())
        }
        // The library saturates.
        Ok(ByteSize(u64::MAX)) | Err(_) => Err(SIZE_HINT.to_owned()),
        Ok(ByteSize(bytes)) => Ok(bytes),
    }
}

/// Like `812 B` or `1.2 MB`.
pub fn size_text(bytes: u64) -> String {
    ByteSize(bytes).display().si().to_string()
}

/// Reads a duration with units, like `2 weeks` or `1h30m`. `m` is minutes, and `M` months.
pub fn duration(text: &str) -> Result<Duration, String> {
    let characters = Vec::from_iter(text.trim().trim_start_matches('+').chars());
    if !characters.last().is_some_and(char::is_ascii_alphabetic) {
        return Err(DURATION_HINT.to_owned());
    }

    // Each number with its unit is read alone, because the library can panic when it adds them.
    let mut sum = Duration::ZERO;
    for part in characters.chunk_by(|a, b| !a.is_alphabetic() || b.is_alphabetic()) {
        let next = one_duration(&String::from_iter(part)).and_then(|part| sum.checked_add(part));
        sum = next.ok_or(DURATION_HINT)?;
    }
    Ok(sum)
}

/// Reads one number with its unit.
fn one_duration(text: &str) -> Option<Duration> {
    let (number, unit) = text.split_at(text.find(char::is_alphabetic)?);

    // The library knows neither `mo` nor capitals.
    let lower = unit.to_lowercase();
    let unit = if unit == "M" || lower == "mo" { "months" } else { &lower };
    humantime::parse_duration(&format!("{number}{unit}")).ok()
}

/// Reads a duration of whole seconds.
pub fn seconds(text: &str) -> Result<u64, String> {
    let duration = duration(text)?;
    if duration.subsec_nanos() > 0 {
        return Err(DURATION_HINT.to_owned());
    }
    Ok(duration.as_secs())
}

/// Like `6 minutes`, in the longest unit that leaves no remainder.
pub fn duration_text(seconds: u64) -> String {
    let unit =
        DURATION_UNITS.iter().find(|(.., each)| seconds > 0 && seconds.is_multiple_of(*each));
    let (word, count) = unit.map_or(("second", 0), |(_, word, each)| (word, seconds / each));
    format!("{count} {word}{}", if count == 1 { "" } else { "s" })
}

/// Reads a date in UTC, with or without a time of day. Returns Unix seconds.
pub fn date(text: &str) -> Result<u64, String> {
    let text = text.trim().trim_end_matches(" UTC").trim_end_matches('Z');

    // The library would ignore a time zone after a fraction of a second.
    let fraction = text.split_once('.').map_or("", |(_, fraction)| fraction);
    if !fraction.trim_end_matches("+00:00").bytes().all(|byte| byte.is_ascii_digit()) {
        return Err(DATE_HINT.to_owned());
    }

    let rest = match text.matches(':').count() {
        0 => "T00:00:00",
        1 => ":00",
        _ => "",
    };
    let time = humantime::parse_rfc3339_weak(&format!("{text}{rest}")).ok();
    let since_epoch = time.and_then(|time| time.duration_since(UNIX_EPOCH).ok());
    since_epoch.map(|duration| duration.as_secs()).ok_or_else(|| DATE_HINT.to_owned())
}

/// Like `2026-12-01 14:30 UTC`.
pub fn date_text(unix_seconds: u64) -> String {
    let time = UNIX_EPOCH + Duration::from_secs(unix_seconds.min(MAX_UNIX_TIME));
    let text = humantime::format_rfc3339_seconds(time).to_string();
    format!("{} {} UTC", &text[..10], &text[11..16])
}

/// Reads an age, a date or Unix seconds. Returns Unix seconds, like `now`.
pub fn moment(text: &str, now: u64) -> Result<u64, String> {
    let hint = "write an age like 30d or 6mo, a date like 2026-12-01, or Unix seconds";
    match text.trim().parse() {
        Ok(2..MIN_UNIX_TIME) => Err(format!("this number needs a unit; {hint}")),
        Ok(time) => Ok(time),
        Err(_) => {
            let by_age = seconds(text).map(|age| now.saturating_sub(age));
            by_age.or_else(|_| date(text)).map_err(|_| hint.to_owned())
        }
    }
}
