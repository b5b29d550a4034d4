//! Carries the operator's `[config]`, with its comments, over to the manifest of a new version.

use toml_edit::{DocumentMut, Item};

/// The new manifest with the `[config]` of the installed one; `None` if that has none, or is not TOML.
pub fn with_config_of(installed: &str, new: &str) -> Option<String> {
    let mut config = installed.parse::<DocumentMut>().ok()?.remove("config")?.into_table().ok()?;
    config.set_dotted(false);
    config.set_implicit(false);
    let mut kept = DocumentMut::new();
    kept["config"] = Item::Table(config);
    let mut new: DocumentMut = new.parse().ok()?;
    new.remove("config");
    Some(format!("{}\n\n{}", new.to_string().trim_end(), kept.to_string().trim_start()))
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn every_way_to_write_a_table_is_kept() {
        let new = "version = 2\n[config]\nwords = []\nother = 1\n[limits]\ntime_ms = 9";
        for installed in [
            "version = 1\n[config]\nwords = ['a'] # mine\n[[config.rule]]\nkind = 1\n[limits]\ntime_ms = 1",
            "config = { words = ['a'], rule = [{ kind = 1 }] }",
            "config.words = ['a']\nconfig.rule = [{ kind = 1 }]",
        ] {
            let text = with_config_of(installed, new).unwrap();
            let config = json!({"words": ["a"], "rule": [{"kind": 1}]});
            assert_eq!(
                toml_edit::de::from_str::<Value>(&text).unwrap(),
                json!({"version": 2, "config": config, "limits": {"time_ms": 9}})
            );
            assert_eq!(text.contains("# mine"), installed.contains("# mine"));
        }
    }
}
