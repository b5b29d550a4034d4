//! Tests of the shipped plugins: their folders are complete, and their schemas match their settings.

use std::path::PathBuf;

use super::*;
use crate::package::install::Package;

const SHIPPED: &[&str] =
    &["blocklist", "moderators", "rate-limit", "rotate-by-age", "topic-router", "web-of-trust"];

/// The example of NIP-19.
const NPUB: &str = "npub10elfcs4fr0l0r8af98jlmgdh9c8tcxjvz9qkw038js35mp4dma8qzvjptg";

fn folder(name: &str) -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("../../plugins").join(name)
}

/// A plugin with another `[config]`.
fn configured(name: &str, config: &str) -> Result<(), String> {
    let dir = TempDir::new().unwrap();
    for entry in fs::read_dir(folder(name)).unwrap().map(|entry| entry.unwrap().path()) {
        if entry.is_file() {
            fs::copy(&entry, dir.path().join(entry.file_name().unwrap())).unwrap();
        }
    }
    let path = dir.path().join("plugin.toml");
    let manifest = fs::read_to_string(&path).unwrap();
    let (rest, _) = manifest.split_once("\n[config]\n").unwrap();
    fs::write(&path, format!("{rest}\n[config]\n{config}")).unwrap();
    let package = Package::read(dir.path()).unwrap();
    package.check().map_err(|error| error.to_string())
}

#[test]
fn each_runs_with_its_shipped_and_with_an_empty_configuration() {
    for name in SHIPPED {
        let package = Package::read(&folder(name)).unwrap();
        assert_eq!(package.manifest.id, *name);
        assert!(package.manifest.config_schema.is_some(), "{name}");
        package.check().unwrap_or_else(|error| panic!("{name}: {error}"));
        assert_eq!(configured(name, ""), Ok(()), "{name}");
    }
}

#[test]
fn each_accepts_all_of_its_settings() {
    let keys = format!("[\"{AUTHOR}\", \"{NPUB}\"]");
    for (name, config) in [
        (
            "blocklist",
            format!(
                "authors = {keys}\nwords = [\"x\"]\npatterns = ['\\bx\\b']\nmute_lists = {keys}\n\
                 mute_lists_refresh_s = 60\nreason = \"no\""
            ),
        ),
        (
            "rate-limit",
            format!(
                "per_author = {{ per_minute = 0.5, burst = 3 }}\nexempt_kinds = [7]\n\
                 per_address = {{ per_minute = 5, burst = 1 }}\nexempt_authors = {keys}"
            ),
        ),
        ("moderators", format!("topics = {{ cats = {keys}, \"a b\" = [] }}")),
        ("rotate-by-age", "max_age = 60\ndrop_unseen_after = 50\ngrace = 0".to_owned()),
        (
            "topic-router",
            format!(
                "rules = [{{ tags = {{ t = [\"x\"], e = [] }}, kinds = [1], authors = {keys}, \
                 topics = [\"x\"] }}]\nmatch = \"first\"\nkeep = false\nelse = []\nvisits = [\"x\"]"
            ),
        ),
        (
            "web-of-trust",
            format!(
                "roots = {keys}\nhops = 1\nmin_followers = 2\nunknown = \"proof-of-work\"\n\
                 work_bits = 24\nexempt_kinds = []\non_unready = \"refuse\"\nrefresh_s = 60\n\
                 max_authors = 10\nexempt_bytes_per_hour = 0\nreason = \"no\""
            ),
        ),
    ] {
        assert_eq!(configured(name, &config), Ok(()), "{name}");
    }
}

#[test]
fn settings_that_let_everything_pass_are_reported() {
    for (name, missing, key) in [
        ("blocklist", "authors, words, patterns, mute_lists or lists", "words"),
        ("moderators", "topics", "topics"),
        ("topic-router", "rules or else", "else"),
        ("web-of-trust", "roots or an owner", "roots"),
    ] {
        let mut manifest = Package::read(&folder(name)).unwrap().manifest;
        let expected = format!("every event passes without {missing}");
        assert_eq!(manifest.passes_all(false), Some(expected));
        assert_eq!(manifest.passes_all(true).is_none(), name == "web-of-trust");
        manifest.config.insert(key.to_owned(), vec!["x"].into());
        assert_eq!(manifest.passes_all(false), None);
    }
    for name in ["rate-limit", "rotate-by-age"] {
        assert_eq!(Package::read(&folder(name)).unwrap().manifest.passes_all(false), None);
    }
}

#[test]
fn errors_name_their_position() {
    for (name, config, told) in [
        ("blocklist", "wrods = []", "config.wrods: unknown setting"),
        ("blocklist", "patterns = ['(x']", "config.patterns[0]: "),
        ("blocklist", "mute_lists = [\"me\"]", "config.mute_lists[0]: want a public key: npub1"),
        ("moderators", "topics.cats = [\"npub1x\"]", "config.topics.cats[0]: want a public key"),
        ("rate-limit", "per_author = { per_minute = 1 }", "config.per_author.burst: missing"),
        ("rate-limit", "per_author.per_minute = 0\nper_author.burst = 1", "want 0.0007 or more"),
        ("rotate-by-age", "max_age = 0", "config.max_age: want 1 or more"),
        ("topic-router", "rules = [{ kinds = [1] }]", "config.rules[0].topics: missing"),
        ("topic-router", "rules = [{ topics = [\"x\"] }]", "config.rules[0]: want tags, kinds or"),
        ("topic-router", "else = [\" x\"]", "config.else[0]: want the name of a topic"),
        ("web-of-trust", "hops = 3", "config.hops: want 2 or less"),
        ("web-of-trust", "unknown = \"ban\"", "config.unknown: want one of \"reject\", "),
    ] {
        let error = configured(name, config).unwrap_err();
        assert!(error.contains(told), "{name}: {error}");
    }
}
