//! CSV and TSV: one column has the entries, and the others are remarks.

use super::{Entries, entries::is_name, lines::without_comment};

/// The names of columns and fields with entries, the most telling first.
const COLUMNS: [&str; 21] = [
    "pubkey",
    "publickey",
    "npub",
    "hex",
    "domain",
    "hostname",
    "host",
    "instance",
    "url",
    "word",
    "badword",
    "keyword",
    "phrase",
    "term",
    "lemma",
    "match",
    "text",
    "key",
    "author",
    "entry",
    "value",
];
/// The rows that decide whether a file without a known heading is a table.
const SAMPLE_ROWS: usize = 10;

/// Returns the position of the column with the entries.
pub fn column_of<'a>(names: impl Iterator<Item = &'a str>) -> Option<usize> {
    let rank = |name: &str| {
        let name = name.to_lowercase().replace(['#', '"', '_', '-', ' '], "");
        COLUMNS.iter().position(|known| *known == name || Some(*known) == name.strip_suffix('s'))
    };
    let ranked = names.enumerate().filter_map(|(column, name)| Some((rank(name)?, column)));
    ranked.min().map(|(_, column)| column)
}

/// Returns `None` if the file is no table.
pub fn read(lines: &[&str]) -> Option<Entries> {
    // The heading of Mastodon's lists looks like a comment: `#domain,#severity`.
    let is_row = |line: &&str| !without_comment(line).is_empty() || line.contains(",#");
    let sample = Vec::from_iter(lines.iter().copied().filter(is_row).take(SAMPLE_ROWS));
    let first = *sample.first()?;
    let delimiter = [',', ';', '\t'].into_iter().find(|delimiter| first.contains(*delimiter));
    let cells = |line| str::split(line, delimiter.unwrap_or(','));
    let column = column_of(cells(first)).or_else(|| {
        // An unknown heading, above rows with a key or a host in the same place.
        let column = cells(sample.get(1)?).position(|cell| is_name(cell.trim()))?;
        let is_regular = sample.iter().all(|line| cells(line).count() > 1);
        (is_regular && !is_name(cells(first).nth(column)?.trim())).then_some(column)
    })?;

    let body = lines[lines.iter().position(is_row)?..].join("\n");
    let mut reader = csv::ReaderBuilder::new()
        .delimiter(delimiter.map_or(b',', |delimiter| delimiter as u8))
        .flexible(true)
        .from_reader(body.as_bytes());
    let mut entries = Entries::default();
    for row in reader.records().flatten() {
        let is_comment = without_comment(row[0].trim()).is_empty() && !row[0].trim().is_empty();
        match row.get(column) {
            _ if is_comment => {}
            // Mastodon's severity for a server that is not blocked.
            _ if row.get(column + 1) == Some("noop") => {}
            Some(cell) => entries.add(without_comment(cell.trim())),
            None => entries.skip(&row[0]),
        }
    }
    Some(entries)
}
