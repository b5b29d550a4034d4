//! Changes the configuration file. The result is checked with the variables and flags of the gateway before it
//! is written.

use std::{
    collections::BTreeSet,
    path::{Path, PathBuf},
};

use serde_json::{Value, json};

use super::{
    Flags, Loaded, SetBy, Sources,
    file::File,
    layers, load_with,
    toml_file::{EditError, TomlFile},
};
use crate::{protocol::TopicName, upstream::config::SYNC_NAME};

/// The configuration file, with changes that are not saved yet.
pub struct ConfigFile {
    path: PathBuf,
    pub(super) toml: TomlFile,
    sources: Sources,
    /// Then it has to stay so, because other commands and the next start may have no flags.
    is_valid_without_flags: bool,
}

/// A flag adds no stream that the file has, so it would add this one as soon as the file's is changed.
fn also_set_by_flag(name: &str) -> EditError {
    EditError::Invalid(format!(
        "the stream {name} is also set by a flag or variable; restart the gateway without that, or pause the stream"
    ))
}

/// The name for a new stream with this relay, beside the streams of these names.
pub fn free_stream_name(url: &str, taken: impl Iterator<Item = String>) -> String {
    layers::free_name(url, &BTreeSet::from_iter(taken.chain([SYNC_NAME.to_owned()])))
}

impl ConfigFile {
    /// Reads the file of these sources, which may be missing or have wrong values. Blocks.
    ///
    /// # Errors
    /// When it is unreadable or not TOML.
    pub fn open(sources: &Sources) -> Result<Self, EditError> {
        let why = "this user has no home directory; name a configuration file with --config";
        let path = sources.path().ok_or_else(|| EditError::Access(why.to_owned()))?;
        let (toml, sources) = (TomlFile::open(&path)?, sources.clone());
        let mut file = Self { path, toml, sources, is_valid_without_flags: false };
        file.is_valid_without_flags = file.load_without_flags().is_ok();
        Ok(file)
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Returns the configuration with the changes so far.
    ///
    /// # Errors
    /// With all errors in it.
    pub fn load(&self) -> Result<Loaded, EditError> {
        self.load_from(&self.sources)
    }

    /// The same, but with the file's value of this key, unless only a flag or variable for it makes the rest valid.
    ///
    /// # Errors
    /// With all errors in it.
    pub fn load_with_own(&self, key: &str) -> Result<Loaded, EditError> {
        let loaded = self.load()?;
        if !loaded.provenance.of(key).overrides_file() {
            return Ok(loaded);
        }

        let variable = format!("{}{}", layers::PREFIX, key.replace('.', "__").to_uppercase());
        let mut sources = Sources { flags: Flags::default(), ..self.sources.clone() };
        sources.environment.retain(|(name, _)| *name != *variable);
        Ok(self.load_from(&sources).unwrap_or(loaded))
    }

    /// Checks the changes and writes them. Blocks.
    ///
    /// # Errors
    /// When the configuration would be invalid, or the file cannot be written.
    pub fn save(&self) -> Result<(), EditError> {
        self.load()?;
        if self.is_valid_without_flags {
            self.load_without_flags()?;
        }
        self.toml.save()
    }

    /// Returns a name for a stream of this relay that no other stream has.
    ///
    /// # Errors
    /// When the configuration is invalid.
    pub fn free_stream_name(&self, url: &str) -> Result<String, EditError> {
        let names = self.load()?.config.upstream.into_iter().map(|stream| stream.name);
        Ok(free_stream_name(url, names))
    }

    /// Lists a topic, so that streams may use it. Returns whether it was added to `topics.join`.
    ///
    /// # Errors
    /// When a flag or variable sets the topics, and does not have this one.
    pub fn list_topic(&mut self, name: &TopicName, is_private: bool) -> Result<bool, EditError> {
        let Loaded { config, provenance, .. } = self.load()?;
        if config.private_topic.iter().any(|topic| topic.name == *name) {
            return Ok(false);
        }
        if is_private {
            self.toml.push_table("private_topic", &[("name", json!(name))])?;
            return Ok(false);
        }
        let set_by = provenance.of("topics.join");
        if set_by.overrides_file() && !config.topics.join.contains(name) {
            return Err(EditError::Invalid(format!(
                "topics.join is set by {set_by}, which overrides the file; add {:?} there, and \
                 restart the gateway",
                name.as_str()
            )));
        }
        let Ok(before) = self.load_without_flags() else { return Ok(false) };
        let mut topics = before.config.topics;
        if topics.join.contains(name) || before.provenance.of("topics.join").overrides_file() {
            return Ok(false);
        }
        topics.join.push(name.clone());
        self.toml.set(&["topics", "join"], &json!(topics.join))?;
        let is_joined = |topic| config.topics.join.contains(topic);
        // topics.default may follow topics.join, and what clients publish must not reach a new topic.
        if self.load_without_flags()?.config.topics.default != topics.default {
            if set_by.overrides_file() && !topics.default.iter().all(is_joined) {
                return Err(EditError::Invalid(format!(
                    "topics.join is set by {set_by}, and differs from the file; stop the gateway, and \
                     run this command again"
                )));
            }

            // A flag has made it a default topic already. The file's earlier defaults would end that.
            if !config.topics.default.contains(name) {
                self.toml.set(&["topics", "default"], &json!(topics.default))?;
            }
        }
        Ok(true)
    }

    /// The topics that a start without flags would have in `topics.default`.
    pub fn default_topics(&self) -> Vec<TopicName> {
        self.load_without_flags().map(|loaded| loaded.config.topics.default).unwrap_or_default()
    }

    /// Adds an `[[upstream]]` with these further keys.
    ///
    /// # Errors
    /// When it is invalid, or a variable replaces the streams of the file.
    pub fn add_stream(&mut self, name: &str, keys: &[(&str, Value)]) -> Result<(), EditError> {
        let fields =
            Vec::from_iter([("name", json!(name))].into_iter().chain(keys.iter().cloned()));
        self.toml.push_table("upstream", &fields)?;
        if matches!(self.stream(name)?, Some(SetBy::File { .. })) {
            return Ok(());
        }
        let why =
            "environment NOSTR_GATEWAY_UPSTREAM overrides the streams of the file; add it there";
        Err(EditError::Invalid(why.to_owned()))
    }

    /// Sets keys of an `[[upstream]]`, and keeps its other keys.
    pub fn change_stream(&mut self, name: &str, keys: &[(&str, Value)]) -> Result<(), EditError> {
        let missing = || EditError::Invalid(format!("the file has no stream {name}"));
        let index = self.index_of_stream(name)?.ok_or_else(missing)?;
        let before = self.load()?.config.upstream.len();
        for (key, value) in keys {
            self.toml.set_in_table("upstream", index, key, value)?;
        }

        if self.load()?.config.upstream.len() > before {
            return Err(also_set_by_flag(name));
        }
        Ok(())
    }

    /// The place of a stream in the file. Fails if a flag or variable sets it instead.
    fn index_of_stream(&self, name: &str) -> Result<Option<usize>, EditError> {
        // Removing a stream may be the way to mend an invalid file.
        if let Ok(Some(set_by)) = self.stream(name)
            && set_by.overrides_file()
        {
            return Err(EditError::Invalid(format!(
                "the stream {name} is set by {set_by}, not by the file; restart the gateway without \
                 that, or pause the stream"
            )));
        }
        let streams = self.toml.get(&["upstream"]).unwrap_or_default();
        Ok(streams.as_array().into_iter().flatten().position(|stream| stream["name"] == name))
    }

    /// Removes an `[[upstream]]`. Returns whether there was one with this name.
    ///
    /// # Errors
    /// When it comes from a flag or variable.
    pub fn remove_stream(&mut self, name: &str) -> Result<bool, EditError> {
        let Some(index) = self.index_of_stream(name)? else { return Ok(false) };
        let count = |file: &Self| file.load().ok().map(|loaded| loaded.config.upstream.len());
        let before = count(self);
        self.toml.remove_table("upstream", index)?;

        if before.is_some() && count(self) >= before {
            return Err(also_set_by_flag(name));
        }
        Ok(true)
    }

    /// The source of the stream with this name.
    fn stream(&self, name: &str) -> Result<Option<SetBy>, EditError> {
        let Loaded { config, provenance, .. } = self.load()?;
        let index = config.upstream.iter().position(|stream| stream.name == name);
        Ok(index.map(|index| provenance.of(&format!("upstream[{index}].name")).clone()))
    }

    fn load_without_flags(&self) -> Result<Loaded, EditError> {
        self.load_from(&Sources { flags: Flags::default(), ..self.sources.clone() })
    }

    fn load_from(&self, sources: &Sources) -> Result<Loaded, EditError> {
        let invalid = |errors: String| EditError::Invalid(format!("{errors}\nnothing was changed"));
        let file = File::parse(&self.path, &self.toml.text());
        let file = file.map_err(|error| invalid(error.to_string()))?;
        load_with(Some(file), sources).map_err(|errors| invalid(errors.to_string()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn open(dir: &Path, text: &str, change: impl FnOnce(&mut Sources)) -> ConfigFile {
        let path = dir.join("config.toml");
        std::fs::write(&path, text).unwrap();
        let mut sources =
            Sources { file: Some(path), data_dir: Some(dir.to_owned()), ..Sources::default() };
        change(&mut sources);
        ConfigFile::open(&sources).unwrap()
    }

    fn topic(name: &str) -> TopicName {
        TopicName::new(name).unwrap()
    }

    #[test]
    fn a_topic_of_a_stream_does_not_become_a_default_topic_or_public() {
        let dir = tempfile::tempdir().unwrap();
        let mut file = open(dir.path(), "[topics]\njoin = [\"town\"]\n", |_| {});
        assert!(file.list_topic(&topic("news"), false).unwrap());
        assert!(!file.list_topic(&topic("town"), false).unwrap());
        assert!(!file.list_topic(&topic("family"), true).unwrap());
        let config = file.load().unwrap().config;
        assert_eq!(config.topics.join, [topic("town"), topic("news")]);
        assert_eq!(config.topics.default, [topic("town")]);
        assert_eq!(config.private_topic[0].name, topic("family"));
    }

    #[test]
    fn what_flags_and_variables_override_is_reported() {
        let dir = tempfile::tempdir().unwrap();
        let keys = [("urls", json!(["wss://b"])), ("topics", json!(["cats"]))];
        let mut file = open(dir.path(), "", |sources| {
            sources.flags.topics = vec!["cats".to_owned()];
            sources.flags.upstreams = vec!["wss://a".to_owned()];
        });
        let error = file.list_topic(&topic("dogs"), false).unwrap_err().to_string();
        assert!(error.contains("flag --topic"), "{error}");
        assert!(file.remove_stream("a").unwrap_err().to_string().contains("flag --upstream"));
        assert_eq!(file.free_stream_name("wss://a").unwrap(), "a-2");
        assert!(file.list_topic(&topic("cats"), false).unwrap(), "for a start without the flag");
        file.add_stream("b", &keys).unwrap();
        file.save().unwrap();
        drop(file);

        let mut file = open(dir.path(), "", |sources| {
            sources.environment.push(("NOSTR_GATEWAY_UPSTREAM".into(), "[]".into()));
        });
        let error = file.add_stream("b", &keys[..1]).unwrap_err().to_string();
        assert!(error.contains("NOSTR_GATEWAY_UPSTREAM"), "{error}");
    }
}
