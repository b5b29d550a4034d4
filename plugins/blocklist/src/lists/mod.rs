//! Reads downloaded lists in the forms in which people publish them.
//!
//! The form is decided for a whole file, because a line alone is ambiguous: `! Title` is a comment of Adblock, and
//! `domain` the heading of a table. What is not understood is counted, and never becomes a rule.

mod entries;
mod json;
mod lines;
mod markdown;
mod table;
#[cfg(test)]
mod tests;

use nostr_gateway_plugin::{downloads, log};

pub use entries::Entries;

/// Returns the entries of the lists that have been fetched, and reports what was not understood.
///
/// # Errors
/// If a file is not a list. The gateway then keeps its last good copy.
pub fn load(urls: &[String]) -> Result<Entries, String> {
    let mut all = Entries::default();
    let mut flaws = Vec::new();
    for (index, url) in urls.iter().enumerate() {
        let Ok(file) = downloads::get(url) else { continue };
        let entries = parse(file).map_err(|why| format!("config.lists[{index}]: {why}"))?;
        if let Some(flaw) = entries.flaw() {
            flaws.push(format!("lists[{index}]: {flaw}"));
        }
        all.extend(entries);
    }
    if !flaws.is_empty() {
        log::report_problem(&flaws.join("; "));
    }
    Ok(all)
}

fn parse(file: Vec<u8>) -> Result<Entries, String> {
    let text = decode(file).filter(|text| !text.contains('\0'));
    let text = text.ok_or("the file is not text in UTF-8 or UTF-16")?;
    let text = text.trim_start_matches('\u{feff}').trim();
    if text.is_empty() {
        return Err("the file is empty; to clear a list, leave a # comment in it".to_owned());
    }
    // Markdown may begin with a comment.
    if text.starts_with('<') && !text.starts_with("<!--") || text.ends_with("</html>") {
        return Err("the file is a web page; use the URL of the raw list".to_owned());
    }
    let indented = text.lines().flat_map(|line| line.split('\r'));
    let lines = Vec::from_iter(indented.clone().map(str::trim));
    let entries = if json::is_json(text) {
        json::read(text)?
    } else if lines::is_for_hosts(&lines) {
        lines::read_hosts(&lines)
    } else if markdown::is_markdown(&lines) {
        markdown::read(&Vec::from_iter(indented)).without_stray_words()
    } else if let Some(entries) = table::read(&lines) {
        entries.without_stray_words()
    } else {
        lines::read_plain(&lines)
    };
    match entries.flaw() {
        Some(flaw) if entries.is_empty() => Err(format!("the file is no list: {flaw}")),
        _ => Ok(entries),
    }
}

fn decode(file: Vec<u8>) -> Option<String> {
    let unit: fn([u8; 2]) -> u16 = match file[..] {
        [0xff, 0xfe, ..] => u16::from_le_bytes,
        [0xfe, 0xff, ..] => u16::from_be_bytes,
        _ => return String::from_utf8(file).ok(),
    };
    char::decode_utf16(file.as_chunks::<2>().0.iter().copied().map(unit)).map(Result::ok).collect()
}
