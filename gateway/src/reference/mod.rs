//! Keeps generated files current, above all the tables in `docs/reference/`. A test fails if its file is stale,
//! and rewrites it with `UPDATE_SNAPSHOTS=1`.
//!
//! The pages of settings and commands need private items, so `config` and `cli` generate them.

mod capabilities;
mod clients;
// Other systems lack some metrics.
#[cfg(target_os = "linux")]
mod metrics;
mod page_types;
mod problems;

use std::{
    env, fs,
    path::{Path, PathBuf},
};

const START: &str = "<!-- generated -->\n";
const END: &str = "<!-- /generated -->\n";

fn in_repository(file: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(file)
}

pub fn read(file: &str) -> String {
    fs::read_to_string(in_repository(file)).expect(file)
}

/// Compares a file, named from the root of the repository, with its generated text.
pub fn assert_file(file: &str, text: &str) {
    if env::var_os("UPDATE_SNAPSHOTS").is_some() {
        fs::write(in_repository(file), text).expect(file);
    }
    let saved = read(file);
    let change = saved.lines().zip(text.lines()).find(|(old, new)| old != new);
    assert!(saved == text, "{file} is stale: run this test with UPDATE_SNAPSHOTS=1\n{change:#?}");
}

/// Compares the parts of a page that are between [`START`] and [`END`]. The rest is written by hand.
pub fn assert_page(file: &str, parts: &[String]) {
    let saved = read(file);
    let (mut text, mut rest) = (String::new(), saved.as_str());
    for part in parts {
        let (before, inside) = rest.split_once(START).expect(START);
        text += &format!("{before}{START}\n{}\n\n{END}", part.trim());
        rest = inside.split_once(END).expect(END).1;
    }
    assert_file(file, &(text + rest));
}

/// Formats a Markdown table, followed by an empty line.
pub fn table<const N: usize>(
    head: [&str; N],
    rows: impl IntoIterator<Item = [String; N]>,
) -> String {
    let cell = |text: String| Vec::from_iter(text.split_whitespace()).join(" ").replace('|', "\\|");
    let mut text = format!("| {} |\n|{}\n", head.join(" | "), "---|".repeat(N));
    for row in rows {
        text += &format!("| {} |\n", row.map(cell).join(" | "));
    }
    text + "\n"
}

/// Formats names as code, separated by commas.
pub fn code_list(names: impl IntoIterator<Item = impl AsRef<str>>) -> String {
    Vec::from_iter(names.into_iter().map(|name| format!("`{}`", name.as_ref()))).join(", ")
}
