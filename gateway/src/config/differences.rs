//! Compares two configurations.

use figment::value::Value;

use super::{Config, SECTIONS, check};

/// Lists the keys whose changes need a restart, in the order of `config/default.toml`: `relay.listen`, or
/// `route` for a list of tables. Streams (`[[upstream]]`) change at run time and are never listed. Topics and
/// routes do so too; where they have been applied, `former` must already contain the new values.
pub fn needing_restart(former: &Config, next: &Config) -> Vec<String> {
    let (former, next) = (check::tree_of(former), check::tree_of(next));
    let mut names = Vec::new();
    for section in SECTIONS.iter().filter(|section| section.name != "upstream") {
        let both = [&former, &next].map(|tree| tree.get(section.name));
        match both {
            [Some(Value::Dict(_, former)), Some(Value::Dict(_, next))] => {
                let differing =
                    section.keys.iter().filter(|key| former.get(key.name) != next.get(key.name));
                names.extend(differing.map(|key| format!("{}.{}", section.name, key.name)));
            }
            [former, next] if former != next => names.push(section.name.to_owned()),
            _ => {}
        }
    }
    names
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_differences_except_streams_are_listed() {
        let former = Config::default();
        let mut next = former.clone();
        assert!(needing_restart(&former, &next).is_empty());
        next.upstream = vec![
            serde_json::from_value(serde_json::json!({ "name": "a", "urls": ["wss://a"] }))
                .unwrap(),
        ];
        assert!(needing_restart(&former, &next).is_empty());
        next.relay.name = "another".to_owned();
        next.limits.min_pow = 7;
        next.retention.push(Default::default());
        assert_eq!(needing_restart(&former, &next), ["relay.name", "limits.min_pow", "retention"]);
    }
}
