//! Generates the tables of plugin capabilities from [`Capability::ALL`] and the newest interface in `wit/`.

use std::fs;

use super::{assert_page, code_list, in_repository, read, table};
use crate::plugins::package::manifest::Capability;

const WORLDS: [&str; 3] = ["event-filter", "topic-policy", "secret-rotation"];
/// The capabilities without an imported interface.
const PERMISSIONS: [(&str, &str); 3] = [
    ("queries", "Accepts, refuses or narrows the queries of clients."),
    ("private-data", "Gets private and local data although it has `http`."),
    ("program", "Runs as a program outside the sandbox, with all permissions of the gateway."),
];

fn newest_version() -> String {
    let numbers =
        |name: &String| Vec::from_iter(name.split('.').filter_map(|part| part.parse::<u32>().ok()));
    let entries = fs::read_dir(in_repository("wit")).unwrap();
    let names = entries.map(|entry| entry.unwrap().file_name().into_string().unwrap());
    names.max_by_key(numbers).unwrap()
}

/// The lines of an interface, from its first one on, each with its doc comment.
fn items<'a>(wit: &'a str, interface: &str) -> Vec<(&'a str, String)> {
    let (mut items, mut doc) = (Vec::new(), String::new());
    for line in wit.lines() {
        match line.trim_start().strip_prefix("///") {
            Some(text) => doc += text,
            None => items.push((line, std::mem::take(&mut doc))),
        }
    }
    let first = format!("interface {interface} {{");
    let from_first = items.into_iter().skip_while(|(line, _)| *line != first);
    from_first.take_while(|(line, _)| *line != "}").collect()
}

#[test]
fn the_page_of_capabilities_is_current() {
    let version = newest_version();
    let wit = |name: &str| read(&format!("wit/{version}/{name}.wit"));
    let host = ["host", "background"].map(wit).concat();
    let (mut capabilities, mut functions) = (Vec::new(), Vec::new());
    for capability in Capability::ALL {
        let name = capability.name;
        let items = items(&host, name);
        let permission = PERMISSIONS.into_iter().find(|(other, _)| *other == name);
        let (worlds, meaning) = if let Some((_, meaning)) = permission {
            (code_list(["event-filter"]), meaning.to_owned())
        } else {
            let import = format!("import {name};");
            let worlds = WORLDS.into_iter().filter(|world| wit(world).contains(&import));
            let (_, doc) = items.first().expect(name);
            let prefix = format!("Capability `{name}`: ");
            let doc = doc.split_once(&prefix).map_or(doc.trim_start(), |(_, rest)| rest);
            (code_list(worlds), doc[..1].to_uppercase() + &doc[1..])
        };
        let grant = if capability.needs_grant { "yes" } else { "no" };
        capabilities.push([format!("`{name}`"), grant.to_owned(), worlds, meaning]);
        for (line, doc) in items.into_iter().filter(|(line, _)| line.contains(": func(")) {
            let signature = line.trim().trim_end_matches(';').replace(": func", "");
            functions.push([format!("`{name}`"), format!("`{signature}`"), doc]);
        }
    }
    let capabilities = table(["Capability", "Grant", "Worlds", "Meaning"], capabilities);
    let functions = table(["Capability", "Function", "Meaning"], functions);
    assert_page("docs/reference/plugin-capabilities.md", &[capabilities, functions]);
}
