//! Generates `config/default.toml` and the tables of settings from the declarations of the sections.

use figment::value::{Dict, Value};

use super::{SECTIONS, check, show::toml};
use crate::{
    pipeline::settings::{CENTURY_S, Form, Key, MAX_BYTES, Section},
    reference::{assert_file, assert_page, table},
};

const INTRODUCTION: &str = "\
# nostr-gateway configuration: all keys with their default values.
#
# Keep only what you change. Precedence, lowest first: these defaults, the file, environment
# variables such as NOSTR_GATEWAY_RELAY__LISTEN, flags. `nostr-gateway config show` prints the
# source of each value. Sizes and times also take units, like \"500MB\" or \"30d\".
";
const WIDTH: usize = 100;

struct Row {
    name: String,
    default: String,
    meaning: String,
}

/// A row for each key of a section, also for those in nested tables.
fn rows(section: &Section) -> Vec<Row> {
    let given = if section.list { vec![Dict::new()].into() } else { Value::from(Dict::new()) };
    let (config, _) = check::read(&Dict::from([(section.name.to_owned(), given)]));
    let defaults = &check::tree_of(&config)[section.name];
    rows_of("", section.keys, defaults.as_array().map_or(defaults, |tables| &tables[0]))
}

fn rows_of(prefix: &str, keys: &[Key], defaults: &Value) -> Vec<Row> {
    let of_key = |key: &Key| {
        let name = format!("{prefix}{}", key.name);
        let range = match key.form {
            Form::Table(keys) => return rows_of(&format!("{name}."), keys, defaults),
            // These maximums only catch typing errors.
            Form::Number(0, CENTURY_S | MAX_BYTES) | Form::Amount(_, 0, CENTURY_S | MAX_BYTES) => {
                String::new()
            }
            Form::Number(min, CENTURY_S | MAX_BYTES)
            | Form::Amount(_, min, CENTURY_S | MAX_BYTES) => format!(" At least {min}."),
            Form::Number(min, max) | Form::Amount(_, min, max) | Form::Numbers(min, max) => {
                format!(" From {min} to {max}.")
            }
            _ => String::new(),
        };
        let default = match defaults.find_ref(&name) {
            _ if key.required => "required".to_owned(),
            Some(value) => format!("`{}`", toml(value)),
            None => "not set".to_owned(),
        };
        vec![Row { name, default, meaning: key.doc.concat().trim().to_owned() + &range }]
    };
    keys.iter().flat_map(of_key).collect()
}

/// The text as a comment whose further lines begin with `indent`.
fn comment(text: &str, indent: &str) -> String {
    let mut lines = vec!["#".to_owned()];
    for word in text.replace("`\"", "\"").replace("\"`", "\"").split_whitespace() {
        match lines.last_mut().filter(|line| line.len() + word.len() < WIDTH) {
            Some(line) => *line += &format!(" {word}"),
            None => lines.push(format!("# {indent}{word}")),
        }
    }
    lines.join("\n") + "\n"
}

fn default_toml() -> String {
    let mut text = INTRODUCTION.to_owned();
    for section in SECTIONS {
        text += &format!("\n{}", comment(&section.doc.concat(), ""));
        text += &if section.list { "#\n".to_owned() } else { section.header() + "\n" };
        for Row { name, default, meaning } in rows(section) {
            text += &if section.list {
                comment(&format!("{name} ({default}): {meaning}"), "  ")
            } else {
                format!("{}{name} = {}\n", comment(&meaning, ""), default.trim_matches('`'))
            };
        }
        for line in section.example.lines() {
            text += &if line.is_empty() { "#\n".to_owned() } else { format!("#: {line}\n") };
        }
    }
    text
}

fn tables() -> String {
    let mut text = String::new();
    for section in SECTIONS {
        let mut all =
            vec![[format!("`{}`", section.header()), String::new(), section.doc.concat()]];
        for Row { name, default, meaning } in rows(section) {
            all.push([format!("`{}.{name}`", section.name), default, meaning]);
        }
        text += &format!("### {}\n\n{}", section.name, table(["Key", "Default", "Meaning"], all));
    }
    text
}

#[test]
fn the_generated_files_are_current() {
    assert_file("config/default.toml", &default_toml());
    assert_page("docs/reference/settings.md", &[tables()]);
}
