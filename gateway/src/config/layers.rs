//! Merges the layers of the configuration: built-in defaults, file, environment variables, flags. Later
//! layers override earlier ones, and each value keeps a tag of its source.

use std::{collections::BTreeSet, ffi::OsString, path::PathBuf};

use figment::{
    Figment, Metadata, Profile, Provider,
    providers::Format,
    value::{Dict, Map, Value},
};

use super::{
    Flags, SECTIONS,
    errors::ConfigError,
    file::{File, Toml},
    provenance::{ENVIRONMENT, FILE, FLAG, FOLLOWS},
    set::value_of,
    suggestion::closest,
};
use crate::upstream::config::SYNC_NAME;
use crate::{
    pipeline::settings::{Form, Key, checks},
    protocol::input,
    upstream::config::in_upstream_name,
};

pub(super) const PREFIX: &str = "NOSTR_GATEWAY_";
/// Set the same as `--config` and `--data-dir`.
pub(super) const CONFIG_VARIABLE: &str = "NOSTR_GATEWAY_CONFIG";
pub(super) const DATA_DIR_VARIABLE: &str = "NOSTR_GATEWAY_DATA_DIR";

/// A layer with the name of its source.
struct Layer {
    kind: &'static str,
    name: String,
    tree: Dict,
}

impl Layer {
    fn new(kind: &'static str, name: impl Into<String>, tree: Dict) -> Self {
        Self { kind, name: name.into(), tree }
    }

    /// A layer with a single value.
    fn one(
        kind: &'static str,
        name: impl Into<String>,
        section: &str,
        key: &str,
        v: Value,
    ) -> Self {
        let table = Dict::from([(key.to_owned(), v)]);
        Self::new(kind, name, Dict::from([(section.to_owned(), table.into())]))
    }
}

impl Provider for Layer {
    fn metadata(&self) -> Metadata {
        Metadata::from(self.kind, self.name.clone())
    }

    fn data(&self) -> figment::Result<Map<Profile, Dict>> {
        Ok(Profile::Default.collect(self.tree.clone()))
    }
}

/// Merges all layers.
pub(super) fn merge(
    file: Option<&File>,
    environment: &[(OsString, OsString)],
    flags: &Flags,
    errors: &mut Vec<ConfigError>,
) -> Figment {
    let mut figment = Figment::from(Toml::string(super::DEFAULT_TOML));
    if let Some(file) = file {
        let name = file.path.display().to_string();
        figment = figment.merge(Layer::new(FILE, name, file.tree.clone()));
    }
    for layer in variables(environment, errors) {
        figment = figment.merge(layer);
    }
    for (flag, section, value) in
        [("--listen", "relay", &flags.listen), ("--admin", "admin", &flags.admin)]
    {
        if let Some(value) = value {
            let value = Value::from(value.as_str());
            figment = figment.merge(Layer::one(FLAG, flag, section, "listen", value));
        }
    }
    if !flags.topics.is_empty() {
        let topics: Vec<&str> = flags.topics.iter().map(String::as_str).collect();
        let topics = Value::from(topics);
        figment = figment.merge(Layer::one(FLAG, "--topic", "topics", "join", topics));
    }
    with_upstreams(with_default_topics(figment), &flags.upstreams)
}

/// If `topics.default` is not set and the built-in value is not joined, uses `topics.join`, so that with
/// `--topic cats` clients also publish there.
fn with_default_topics(figment: Figment) -> Figment {
    let set = figment.find_metadata("topics.default").is_some_and(|from| from.source.is_some());
    let (joined, default) = (texts(&figment, "topics.join"), texts(&figment, "topics.default"));
    if set || default.is_subset(&joined) {
        return figment;
    }
    let Ok(Value::Array(_, join)) = figment.find_value("topics.join") else { return figment };
    let mut seen = BTreeSet::new();
    // Invalid names in topics.join are reported there, and only once.
    let join = join.iter().filter_map(Value::as_str);
    let join: Vec<&str> = join.filter(|t| checks::topic(t).is_ok() && seen.insert(*t)).collect();
    figment.merge(Layer::one(FOLLOWS, "topics.join", "topics", "default", join.into()))
}

fn texts(figment: &Figment, key: &str) -> BTreeSet<String> {
    let value = figment.find_value(key);
    let list = value.as_ref().ok().and_then(Value::as_array).unwrap_or_default();
    list.iter().filter_map(Value::as_str).map(str::to_owned).collect()
}

/// For each `--upstream URL`, adds a stream from that relay to `topics.default`. It is named after the host.
fn with_upstreams(mut figment: Figment, urls: &[String]) -> Figment {
    let configured = match figment.find_value("upstream") {
        Ok(Value::Array(_, streams)) => streams,
        // Not a list: adding to it would hide the error.
        Ok(_) => return figment,
        Err(_) => Vec::new(),
    };
    let name_of = |stream: &Value| Some(stream.find_ref("name")?.as_str()?.to_owned());
    let mut names = BTreeSet::from([SYNC_NAME.to_owned()]);
    names.extend(configured.iter().filter_map(name_of));

    // Topics of topics.default that are not joined are reported there, and only once.
    let joined = texts(&figment, "topics.join");
    let default = figment.find_value("topics.default");
    let default = default.as_ref().ok().and_then(Value::as_array).unwrap_or_default();
    let topics = default.iter().filter_map(Value::as_str);
    let topics: Vec<&str> = topics.filter(|topic| joined.contains(*topic)).collect();

    for url in urls {
        let mut stream = Dict::from([
            ("urls".to_owned(), vec![input::with_scheme(url)].into()),
            ("direction".to_owned(), "down".into()),
            ("topics".to_owned(), topics.clone().into()),
        ]);

        // The configuration of a backup has the streams of the flags, and the new machine may use these flags too.
        let is_same = |other: &Dict| other.iter().filter(|(key, _)| *key != "name").eq(&stream);
        if configured.iter().filter_map(Value::as_dict).any(is_same) {
            continue;
        }

        let name = free_name(url, &names);
        names.insert(name.clone());
        stream.insert("name", name);
        let tree = Dict::from([("upstream".to_owned(), vec![Value::from(stream)].into())]);
        figment = figment.admerge(Layer::new(FLAG, "--upstream", tree));
    }
    figment
}

/// The host of the URL as the name of the stream, with a number if that name is taken.
pub(super) fn free_name(url: &str, taken: &BTreeSet<String>) -> String {
    let host = url::Url::parse(&input::with_scheme(url))
        .ok()
        .and_then(|url| url.host_str().map(str::to_owned));
    let clean = |c: char| if in_upstream_name(c as u8) && c.is_ascii() { c } else { '-' };
    let host: String = host.unwrap_or_default().chars().map(clean).take(56).collect();
    let host = match host.trim_matches('-') {
        "" => "relay",
        host => host,
    };
    std::iter::once(host.to_owned())
        .chain((2..).map(|number| format!("{host}-{number}")))
        .find(|name| !taken.contains(name))
        .expect("there are always more numbers")
}

/// One layer for each environment variable.
fn variables(environment: &[(OsString, OsString)], errors: &mut Vec<ConfigError>) -> Vec<Layer> {
    let mut layers = Vec::new();
    for (name, value) in environment {
        let Some(name) = name.to_str() else { continue };
        let Some(rest) = name.strip_prefix(PREFIX) else { continue };
        if is_foreign(rest) || name == CONFIG_VARIABLE || name == DATA_DIR_VARIABLE {
            continue;
        }
        let Some(target) = Target::of(rest) else {
            errors.push(ConfigError::new(name, unknown_variable(name)));
            continue;
        };
        let read = match value.to_str() {
            Some(value) => target.read(value),
            None => Err("not UTF-8 text".to_owned()),
        };
        match read {
            Ok(tree) => layers.push(Layer::new(ENVIRONMENT, name, tree)),
            Err(text) => errors.push(ConfigError::new(name, format!("{}: {text}", target.path()))),
        }
    }
    layers
}

/// Kubernetes (for a service named nostr-gateway) and Docker links set these variables by themselves.
pub(super) fn is_foreign(rest: &str) -> bool {
    rest == "PORT" || rest.starts_with("PORT_") || rest.starts_with("SERVICE_")
}

/// The setting that a variable changes.
enum Target {
    Key(&'static str, &'static Key),
    List(&'static str),
}

impl Target {
    fn of(rest: &str) -> Option<Self> {
        SECTIONS.iter().find_map(|section| {
            if section.list {
                return (rest == section.name.to_uppercase()).then_some(Self::List(section.name));
            }
            let (head, tail) = rest.split_once("__")?;
            if head != section.name.to_uppercase() {
                return None;
            }
            let key = section.keys.iter().find(|key| tail == key.name.to_uppercase())?;
            Some(Self::Key(section.name, key))
        })
    }

    fn path(&self) -> String {
        match self {
            Self::Key(section, key) => format!("{section}.{}", key.name),
            Self::List(section) => (*section).to_owned(),
        }
    }

    /// Parses the variable's value: a string is used as it is, all else as by `config set`.
    fn read(&self, text: &str) -> Result<Dict, String> {
        match self {
            Self::List(section) => Ok(Dict::from([((*section).to_owned(), tables(text)?)])),
            Self::Key(section, key) => {
                let value = match &key.form {
                    Form::Text(_) => text.into(),
                    // A URL may contain a comma.
                    Form::WordOrTexts(_, check) if check(text).is_ok() => text.into(),
                    form => {
                        Value::serialize(value_of(form, text)).map_err(|error| error.to_string())?
                    }
                };
                let table = Dict::from([(key.name.to_owned(), value)]);
                Ok(Dict::from([((*section).to_owned(), table.into())]))
            }
        }
    }
}

fn tables(text: &str) -> Result<Value, String> {
    let invalid =
        || format!("{} is not a list of tables, written as in TOML", checks::quoted(text));
    let mut tree: Dict = Toml::from_str(&format!("v = {text}")).map_err(|_| invalid())?;
    match (tree.remove("v"), tree.is_empty()) {
        (Some(value), true) => Ok(value),
        // The text had a line break and another key after it.
        _ => Err(invalid()),
    }
}

fn unknown_variable(name: &str) -> String {
    let mut names = vec![CONFIG_VARIABLE.to_owned(), DATA_DIR_VARIABLE.to_owned()];
    for section in SECTIONS {
        let upper = section.name.to_uppercase();
        if section.list {
            names.push(format!("{PREFIX}{upper}"));
            continue;
        }
        let keys = section.keys.iter().map(|key| key.name.to_uppercase());
        names.extend(keys.map(|key| format!("{PREFIX}{upper}__{key}")));
    }
    let names: Vec<&str> = names.iter().map(String::as_str).collect();
    match closest(name, &names) {
        Some(close) => format!("unknown variable; did you mean {close}?"),
        None => "unknown variable; write configuration keys like \
                 NOSTR_GATEWAY_RELAY__LISTEN, with two underscores after the section"
            .to_owned(),
    }
}

/// A path from an environment variable. An empty one counts as not set.
pub(super) fn path_variable(environment: &[(OsString, OsString)], name: &str) -> Option<PathBuf> {
    let found = environment.iter().find(|(key, value)| key == name && !value.is_empty());
    found.map(|(_, value)| PathBuf::from(value))
}
