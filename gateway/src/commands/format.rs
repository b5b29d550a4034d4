//! Formats values, lists and tables for the terminal.

use std::fmt::Display;

use serde::Serialize;
use serde_json::{Value, json};

use crate::clock::unix_now;
pub use crate::{protocol::input::size_text as size, terminal::escape_line as escaped};

/// A value as `--json` has it, without the quotes of a string; a dash for `None`.
pub fn plain(value: impl Serialize) -> String {
    match json!(value) {
        Value::Null => "-".to_owned(),
        Value::String(text) => text,
        other => other.to_string(),
    }
}

/// Separates the values by commas; a dash if there are none.
pub fn joined(values: impl IntoIterator<Item = impl Serialize>) -> String {
    let texts = Vec::from_iter(values.into_iter().map(plain));
    if texts.is_empty() { "-".to_owned() } else { texts.join(", ") }
}

pub fn yes_or_no(value: bool) -> String {
    if value { "yes" } else { "no" }.to_owned()
}

/// One line for each name and value, with the names in a column of this width.
pub fn fields(width: usize, rows: impl IntoIterator<Item = (impl Display, String)>) -> String {
    rows.into_iter().map(|(name, value)| format!("{name:<width$} {value}\n")).collect()
}

/// The ten most frequent reasons with their counts.
pub fn reasons<'a>(counts: impl IntoIterator<Item = (&'a String, &'a u64)>) -> String {
    let mut counts = Vec::from_iter(counts);
    counts.sort_by_key(|(_, count)| std::cmp::Reverse(**count));
    counts
        .iter()
        .take(10)
        .map(|(reason, count)| format!("{count:>9} × {}\n", escaped(reason)))
        .collect()
}

/// Formats Unix seconds like `5 min ago`; a dash for `None`.
pub fn ago(at: Option<u64>) -> String {
    plain(at.map(|at| format!("{} ago", duration(unix_now().saturating_sub(at)))))
}

/// Formats rows below a header. All columns are aligned.
pub fn table(names: &[&str], rows: &[Vec<String>]) -> String {
    let rows: Vec<Vec<String>> =
        rows.iter().map(|row| row.iter().map(|text| escaped(text)).collect()).collect();
    let width = |text: &str| text.chars().count();
    let mut widths: Vec<usize> = names.iter().map(|name| width(name)).collect();
    for row in &rows {
        for (column, text) in row.iter().enumerate() {
            widths[column] = widths[column].max(width(text));
        }
    }
    let names: Vec<String> = names.iter().map(|name| (*name).to_owned()).collect();
    let mut lines = String::new();
    for row in std::iter::once(&names).chain(&rows) {
        let mut line = String::new();
        for (column, text) in row.iter().enumerate() {
            line.push_str(text);
            line.extend(std::iter::repeat_n(' ', widths[column] - width(text) + 2));
        }
        lines.push_str(line.trim_end());
        lines.push('\n');
    }
    lines
}

/// Like `3 d 4 h`, `12 min` or `5 s`.
pub fn duration(seconds: u64) -> String {
    let (minutes, hours, days) = (seconds / 60, seconds / 3_600, seconds / 86_400);
    match (days, hours, minutes) {
        (0, 0, 0) => format!("{seconds} s"),
        (0, 0, _) => format!("{minutes} min"),
        (0, _, _) => format!("{hours} h {} min", minutes % 60),
        _ => format!("{days} d {} h", hours % 24),
    }
}

/// Formats text as a QR code of block characters, black on white whatever the terminal's colors are.
pub fn qr_code(text: &str) -> String {
    let Ok(code) = qrcode::QrCode::with_error_correction_level(text, qrcode::EcLevel::L) else {
        return String::new();
    };
    let blocks = code.render::<qrcode::render::unicode::Dense1x2>().build();
    blocks.lines().map(|line| format!("\x1b[30;107m{line}\x1b[0m\n")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn columns_fit_their_longest_text() {
        let rows = [vec!["föö".to_owned(), "1".to_owned()], vec!["b".to_owned(), String::new()]];
        assert_eq!(table(&["NAME", "N"], &rows), "NAME  N\nföö   1\nb\n");
    }

    #[test]
    fn a_cell_cannot_leave_its_column() {
        let rows = [vec!["a\n\u{202e}".to_owned(), "1".to_owned()]];
        assert_eq!(table(&["NAME", "N"], &rows), "NAME       N\na\\n\\u202e  1\n");
    }

    #[test]
    fn durations_and_sizes_are_short() {
        let times = [5, 65, 3_725, 90_061].map(duration);
        assert_eq!(times, ["5 s", "1 min", "1 h 2 min", "1 d 1 h"]);
        assert_eq!([999, 1_234, 5_600_000].map(size), ["999 B", "1.2 kB", "5.6 MB"]);
    }
}
