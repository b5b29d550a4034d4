//! Carries the operator's `[config]`, with its comments, over to the manifest of a new version.

use serde_json::{Map, Value};
use toml_edit::{DocumentMut, Item};

type Settings = Map<String, Value>;

/// The new manifest with the `[config]` of the installed one; `None` if that has none, or is not TOML.
///
/// With the settings that the old and the new package have brought, it gains those that only the new one has. It
/// loses those that only the old one has, unless the operator has changed them.
pub fn with_config_of(
    installed: &str,
    new: &str,
    packaged: Option<(&Settings, &Settings)>,
) -> Option<String> {
    let mut config = installed.parse::<DocumentMut>().ok()?.remove("config")?.into_table().ok()?;
    config.set_dotted(false);
    config.set_implicit(false);
    let mut new: DocumentMut = new.parse().ok()?;
    let offered = new.remove("config").and_then(|item| item.into_table().ok()).unwrap_or_default();
    if let Some((before, after)) = packaged {
        let values: Value = toml_edit::de::from_str(installed).ok()?;
        config.retain(|key, _| {
            after.contains_key(key) || before.get(key) != values["config"].get(key)
        });
        for name in after.keys().filter(|name| !before.contains_key(*name)) {
            if let Some((key, item)) = offered.get_key_value(name) {
                config.entry_format(key).or_insert(item.clone());
            }
        }
    }
    let mut kept = DocumentMut::new();
    kept["config"] = Item::Table(config);
    Some(format!("{}\n\n{}", new.to_string().trim_end(), kept.to_string().trim_start()))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn every_way_to_write_a_table_is_kept() {
        let new = "version = 2\n[config]\nwords = []\nother = 1\n[limits]\ntime_ms = 9";
        for installed in [
            "version = 1\n[config]\nwords = ['a'] # mine\n[[config.rule]]\nkind = 1\n[limits]\ntime_ms = 1",
            "config = { words = ['a'], rule = [{ kind = 1 }] }",
            "config.words = ['a']\nconfig.rule = [{ kind = 1 }]",
        ] {
            let text = with_config_of(installed, new, None).unwrap();
            let config = json!({"words": ["a"], "rule": [{"kind": 1}]});
            assert_eq!(
                toml_edit::de::from_str::<Value>(&text).unwrap(),
                json!({"version": 2, "config": config, "limits": {"time_ms": 9}})
            );
            assert_eq!(text.contains("# mine"), installed.contains("# mine"));
        }
    }

    #[test]
    fn settings_come_and_go_with_packages_unless_the_operator_has_chosen() {
        let parse = |text: &str| toml_edit::de::from_str::<Value>(text).unwrap()["config"].clone();
        let old = "config = { kept = 1, unset = 1, gone = 1, changed = 1 }";
        let installed = "config = { kept = 1, gone = 1, changed = 9, early = 9, own = 9 }";
        let new =
            "[config]\nkept = 2\nunset = 2\nearly = 2\n# why\nadded = 2\n[[config.rule]]\nkind = 2";
        let (before, after) = (parse(old), parse(new));
        let text =
            with_config_of(installed, new, before.as_object().zip(after.as_object())).unwrap();
        let expected = json!({"kept": 1, "changed": 9, "early": 9, "own": 9, "added": 2, "rule": [{"kind": 2}]});
        assert_eq!(parse(&text), expected);
        assert!(text.contains("# why\nadded"), "{text}");
    }
}
