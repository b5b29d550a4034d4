//! Warns of valid values that were probably meant otherwise. A file has no preview, so each start says these.

use super::Config;
use crate::{pipeline::settings::Unit, protocol::input};

/// Lower limits have probably lost their unit.
const MIN_LIKELY_AGE_S: u64 = 3_600;
const MIN_LIKELY_BYTES: u64 = 10_000;

pub fn of(config: &Config) -> Vec<String> {
    let mut warnings = Vec::from_iter(config.storage.size_limit_fault());

    for (index, rule) in config.retention.iter().enumerate() {
        for (name, unit, value, min, example) in [
            ("max_age_s", Unit::Seconds, rule.max_age_s, MIN_LIKELY_AGE_S, "30d"),
            ("max_bytes", Unit::Bytes, rule.max_bytes, MIN_LIKELY_BYTES, "500MB"),
        ] {
            if (1..min).contains(&value) {
                warnings.push(format!(
                    "retention[{index}].{name} is only {}, and removes all events beyond that; it also takes units, \
                     like {example:?}",
                    unit.text(value)
                ));
            }
        }

        if config
            .private_topic
            .iter()
            .any(|topic| topic.replicas && topic.name.as_str() == rule.topic)
        {
            warnings.push(format!(
                "retention[{index}] removes nothing, because its topic is that of replicas; without `topic`, it \
                 applies to the whole relay"
            ));
        }
    }

    for (index, _) in
        config.route.iter().enumerate().filter(|(_, route)| route.filter.limit.is_some())
    {
        warnings.push(format!(
            "route[{index}].filter.limit has no effect: a route takes all matching events"
        ));
    }

    for (index, name) in config.topics.join.iter().enumerate() {
        if let Err(why) = input::new_topic_name(name) {
            warnings.push(format!(
                "topics.join[{index}] is taken for the name of a public topic, but {why}"
            ));
        }
    }
    warnings
}
