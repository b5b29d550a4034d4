//! Turns the merged layers into a [`Config`] and collects all errors.

use std::collections::BTreeSet;

use figment::value::{Dict, Value};

use super::{Config, SECTIONS, errors::Problem, keys, suggestion::closest, validate};
use crate::pipeline::settings::Section;

impl Config {
    /// Returns all errors. Only needed for configurations that were built in code; [`load`](super::load) does
    /// the same checks.
    pub fn validate(&self) -> Vec<Problem> {
        read(&tree_of(self)).1
    }
}

/// Reads the configuration from a tree. Invalid values are replaced by defaults; such a configuration is only
/// good for finding further errors.
pub(super) fn read(tree: &Dict) -> (Config, Vec<Problem>) {
    let mut problems = Vec::new();
    let mut clean = defaults();
    for (name, value) in tree {
        let Some(section) = keys::section(name) else {
            problems.push(Problem::new(name, unknown_section(name)));
            continue;
        };
        match (section.list, value) {
            (false, Value::Dict(_, given)) => {
                if let Some(Value::Dict(_, target)) = clean.get_mut(name) {
                    read_table(name, section, given, target, &mut problems);
                }
            }
            (true, Value::Array(_, list)) => {
                let list = list.iter().enumerate().map(|(index, element)| {
                    read_element(&format!("{name}[{index}]"), section, element, &mut problems)
                });
                let list: Vec<Value> = list.collect();
                clean.insert(name.clone(), list);
            }
            (_, other) => {
                let text = format!("found {}; write {}", keys::shown(other), section.header());
                problems.push(Problem::new(name, text));
            }
        }
    }
    let config = match Value::from(clean).deserialize::<Config>() {
        Ok(config) => config,
        // The checks above should cover every key. This reports one that they do not.
        Err(error) => {
            problems.push(Problem::new(error.path.join("."), error.kind.to_string()));
            Config::default()
        }
    };
    let invalid_keys: BTreeSet<String> =
        problems.iter().map(|problem| problem.key.clone()).collect();
    let consequence = |problem: &Problem| {
        problem
            .involved()
            .any(|key| invalid_keys.iter().any(|invalid_key| related(invalid_key, key)))
    };
    problems.extend(validate::across(&config).into_iter().filter(|p| !consequence(p)));
    (config, problems)
}

/// Whether the keys are the same or one contains the other.
fn related(a: &str, b: &str) -> bool {
    let within = |outer: &str, inner: &str| {
        inner
            .strip_prefix(outer)
            .is_some_and(|rest| rest.is_empty() || rest.starts_with(['.', '[']))
    };
    within(a, b) || within(b, a)
}

/// [`Config::default`] as a tree.
pub(super) fn defaults() -> Dict {
    tree_of(&Config::default())
}

/// A configuration as a tree.
pub(super) fn tree_of(config: &Config) -> Dict {
    let tree = Value::serialize(config).ok().and_then(Value::into_dict);
    // Only a path that is not UTF-8 could fail, and all paths are read from UTF-8.
    tree.expect("a configuration can be serialized")
}

fn read_table(
    path: &str,
    section: &Section,
    given: &Dict,
    target: &mut Dict,
    problems: &mut Vec<Problem>,
) {
    for (name, value) in given {
        let path = format!("{path}.{name}");
        let Some(key) = section.key(name) else {
            problems.push(Problem::new(path, keys::unknown_key(name, section.keys)));
            continue;
        };
        let value = &keys::normalized(&key.form, value);
        let errors = keys::problems(&key.form, value);
        if errors.is_empty() {
            target.insert(name.clone(), value.clone());
        }
        let errors = errors.into_iter();
        problems.extend(errors.map(|(place, text)| Problem::new(format!("{path}{place}"), text)));
    }
}

/// Reads one table of a `[[…]]` section. Invalid and missing values get placeholders, so that the other
/// tables keep their index.
fn read_element(
    path: &str,
    section: &Section,
    element: &Value,
    problems: &mut Vec<Problem>,
) -> Value {
    let mut table = match section.name {
        "route" => Dict::from([
            ("filter".to_owned(), Dict::new().into()),
            ("topics".to_owned(), Vec::<Value>::new().into()),
        ]),
        "retention" => Dict::new(),
        "topic_budget" => {
            Dict::from([("name".to_owned(), "?".into()), ("max_bytes".to_owned(), 0.into())])
        }
        // An `[[upstream]]` needs either `urls` or `follow`, which is checked in `validate`.
        _ => Dict::from([("name".to_owned(), "?".into())]),
    };
    let Value::Dict(_, given) = element else {
        let text = format!("found {}; write {}", keys::shown(element), section.header());
        problems.push(Problem::new(path, text));
        return table.into();
    };
    for key in section.keys.iter().filter(|key| key.required && !given.contains_key(key.name)) {
        let text = format!("missing; required in every {}", section.header());
        problems.push(Problem::new(format!("{path}.{}", key.name), text));
    }
    read_table(path, section, given, &mut table, problems);
    table.into()
}

pub(super) fn unknown_section(name: &str) -> String {
    let holders: Vec<&Section> =
        SECTIONS.iter().filter(|section| section.key(name).is_some()).collect();
    if let [section, ..] = holders.as_slice() {
        return format!("this key belongs under {}", section.header());
    }
    let names: Vec<&str> = SECTIONS.iter().map(|section| section.name).collect();
    match closest(name, &names) {
        Some(close) => format!("unknown section; did you mean {close}?"),
        None => format!("unknown section; allowed: {}", names.join(", ")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_is_related_to_its_parts() {
        assert!(related("upstream[0]", "upstream[0].name"));
        assert!(related("topics.join[1]", "topics.join"));
        assert!(!related("upstream[1]", "upstream[10]"));
        assert!(!related("relay.name", "relay.names"));
    }

    #[test]
    fn every_key_of_the_configuration_has_a_form() {
        let mut tree = defaults();
        let upstream = crate::upstream::config::UpstreamConfig {
            name: String::new(),
            urls: Vec::new(),
            follow: Vec::new(),
            direction: Default::default(),
            filter: Default::default(),
            topics: Vec::new(),
            history: Some(crate::upstream::config::History::All),
            plugins: Some(Vec::new()),
            context: false,
            drop_hidden: false,
            local: false,
            auth: false,
            rates: Default::default(),
            max_relays: 1,
            relays_per_author: 1,
            discover: Vec::new(),
            fallback: Vec::new(),
            allow_private_relays: false,
            allow_onion_relays: false,
        };
        let route =
            crate::pipeline::config::RouteConfig { filter: Default::default(), topics: Vec::new() };
        let private = crate::pipeline::config::PrivateTopicConfig {
            name: crate::protocol::TopicName::new("x").unwrap(),
            readers: Vec::new(),
            replicas: false,
        };
        let budget =
            crate::pipeline::budget::TopicBudgetConfig { name: private.name.clone(), max_bytes: 0 };
        tree.insert("topic_budget".to_owned(), Value::serialize(budget).unwrap());
        tree.insert("private_topic".to_owned(), Value::serialize(private).unwrap());
        let retention = crate::store::config::RetentionConfig::default();
        tree.insert("retention".to_owned(), Value::serialize(retention).unwrap());
        tree.insert("upstream".to_owned(), Value::serialize(upstream).unwrap());
        tree.insert("route".to_owned(), Value::serialize(route).unwrap());
        for (name, table) in &tree {
            let section = keys::section(name).unwrap_or_else(|| panic!("{name}"));
            let mut fields: Vec<&str> =
                table.as_dict().unwrap().keys().map(String::as_str).collect();
            let mut known: Vec<&str> = section.keys.iter().map(|key| key.name).collect();
            fields.sort_unstable();
            known.sort_unstable();
            assert_eq!(fields, known, "[{name}]");
        }
        assert_eq!(tree.len(), SECTIONS.len());
    }
}
