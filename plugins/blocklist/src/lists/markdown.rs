//! Markdown: the entries are in bullet lists, tables and code blocks. Prose may name hosts that are not blocked.

use super::{Entries, entries::is_name, lines::without_comment, table};

/// A plain list may have a few lines that begin with a dash.
const MAX_OTHER_LINES_PER_BULLET: usize = 4;
/// A longer bullet is a sentence.
const MAX_PHRASE_WORDS: usize = 5;
/// What stands under a heading without entries.
const PLACEHOLDERS: [&str; 4] = ["n/a", "none", "tbd", "todo"];
/// How the headings begin above what is not to be blocked.
const ALLOWING: [&str; 5] = ["allow", "whitelist", "unblock", "exception", "refederate"];
/// Headings of the parts that are about the list.
const ABOUT_LIST: [&str; 15] = [
    "acknowledgements",
    "acknowledgments",
    "contents",
    "contributing",
    "contributors",
    "credits",
    "installation",
    "license",
    "references",
    "see also",
    "sources",
    "special thanks to",
    "table of contents",
    "thanks",
    "usage",
];
/// A code block in another language is a command or a program.
const LIST_LANGUAGES: [&str; 7] = ["", "csv", "json", "plain", "plaintext", "text", "txt"];

pub fn is_markdown(lines: &[&str]) -> bool {
    let written = lines.iter().filter(|line| !line.is_empty() && !line.starts_with('#'));
    let bullets = written.clone().filter(|line| bullet(line).is_some()).count();
    let bare_words = written.clone().filter(|line| line.chars().all(char::is_alphanumeric)).count();
    let others = written.count() - bullets;
    bullets >= bare_words.max(1) && others <= bullets * MAX_OTHER_LINES_PER_BULLET
        || lines.iter().any(|line| is_fence(line) || line.contains('|') && is_rule(line))
}

/// Takes the lines with their indentation.
pub fn read(lines: &[&str]) -> Entries {
    let mut entries = Entries::default();
    let mut code_language = None;
    let mut is_skipping = false;
    let mut column = 0;
    // Of the last bullet with a key or a host. Deeper bullets give the reasons.
    let mut name_depth = None;
    for (index, indented) in lines.iter().enumerate() {
        let line = indented.trim();
        let is_code = code_language.is_some();
        let is_underlined = lines.get(index + 1).is_some_and(|next| is_rule(next.trim()));
        let is_label = line.ends_with(':') && bullet(line).is_none();
        let is_heading =
            !is_code && (line.starts_with('#') || is_label || is_underlined && !line.contains('|'));
        if is_heading && !line.is_empty() {
            is_skipping = announces_no_entries(line);
            name_depth = None;
        }
        if is_fence(line) {
            code_language = if is_code { None } else { Some(line.trim_matches(['`', ' '])) };
        } else if is_skipping || code_language.is_some_and(|name| !LIST_LANGUAGES.contains(&name)) {
            if !is_heading && !line.is_empty() {
                entries.skip(line);
            }
        } else if is_code {
            entries.add(without_comment(line));
        } else if !is_rule(line)
            && let Some(item) = bullet(line)
        {
            let depth = indented.len() - indented.trim_start().len();
            let has_name = is_name(unformatted(item));
            if has_name || name_depth.is_none_or(|outer| depth <= outer) {
                name_depth = has_name.then_some(name_depth.unwrap_or(depth).min(depth));
                add_item(&mut entries, item);
            } else {
                entries.skip(line);
            }
        } else if is_underlined && line.contains('|') {
            column = table::column_of(cells(line).map(unformatted)).unwrap_or(0);
        } else if line.is_empty() || line.starts_with('#') || is_rule(line) || is_underlined {
            // A heading.
        } else if line.contains('|') {
            add_item(&mut entries, cells(line).nth(column).unwrap_or_default());
        } else if line.contains(' ') || !entries.add_name(unformatted(line)) {
            entries.skip(line);
        }
    }
    entries
}

fn announces_no_entries(heading: &str) -> bool {
    let heading = heading.trim_matches(|letter: char| !letter.is_alphabetic()).to_lowercase();
    // Only the start counts, because of headings like "Not allowed".
    ALLOWING.iter().any(|start| heading.starts_with(start))
        || ABOUT_LIST.contains(&heading.as_str())
}

fn add_item(entries: &mut Entries, item: &str) {
    let text = unformatted(item);
    // In `[Name](nostr:npub1…)`, the link is the entry.
    let linked_key = item.split(['(', '/', ')', '`', ' ']).find(|part| part.contains("npub1"));
    if entries.add_name(text) || linked_key.is_some_and(|key| entries.add_name(key)) {
        return;
    }
    // As in YAML: `url: a.example`.
    if let Some((label, value)) = text.split_once(": ")
        && table::column_of([label].into_iter()).is_some()
    {
        return entries.add(value.trim_matches(['"', '\'']));
    }
    let remark = [" - ", " – ", " — ", ": ", " ("].iter().filter_map(|mark| text.find(mark)).min();
    let phrase = &text[..remark.unwrap_or(text.len())];
    let is_link_title = item.contains(&format!("[{text}]("));
    if is_link_title
        || phrase.split_whitespace().count() > MAX_PHRASE_WORDS
        || PLACEHOLDERS.contains(&phrase.to_lowercase().as_str())
    {
        entries.skip(item);
    } else {
        entries.add(phrase);
    }
}

/// Returns the first code span, emphasis or link text with which an item begins, or else all of it.
fn unformatted(item: &str) -> &str {
    let item = item.trim();
    let item = ["[ ] ", "[x] "].iter().find_map(|mark| item.strip_prefix(mark)).unwrap_or(item);
    for (opening, closing) in [("**", "**"), ("`", "`"), ("[", "]("), ("<", ">"), ("*", "*")] {
        if let Some((inner, _)) =
            item.strip_prefix(opening).and_then(|rest| rest.split_once(closing))
        {
            return unformatted(inner);
        }
    }
    item
}

fn bullet(line: &str) -> Option<&str> {
    let (mark, item) = line.split_once(' ')?;
    let is_number = mark.strip_suffix(['.', ')']).is_some_and(|text| text.parse::<u32>().is_ok());
    (is_number || ["-", "*", "+"].contains(&mark)).then_some(item)
}

fn cells(line: &str) -> impl Iterator<Item = &str> {
    line.trim_matches('|').split('|')
}

fn is_fence(line: &str) -> bool {
    line.starts_with("```")
}

/// A line under a heading, or under the first row of a table.
fn is_rule(line: &str) -> bool {
    (line.contains("--") || line.contains("=="))
        && line.bytes().all(|byte| b"-=|: ".contains(&byte))
}
