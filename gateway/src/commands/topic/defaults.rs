//! The public topics that get what clients publish on `/`, and the command that leaves them.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::{
    commands::{Audited, Command, CommandError, Context, config_file},
    config::{ConfigFile, Loaded},
    page::Role,
    pipeline::config::TopicsConfig,
    protocol::TopicName,
};

pub fn public_defaults(topics: &TopicsConfig) -> Vec<TopicName> {
    topics.default.iter().filter(|topic| topics.join.contains(topic)).cloned().collect()
}

/// Removes the public default topics and the built-in topics from `topics.join` and `topics.default`, except topics
/// that a stream uses. Returns the removed topics.
pub fn leave_default_topics(file: &mut ConfigFile) -> Result<Vec<TopicName>, CommandError> {
    let Loaded { config, provenance, .. } = file.load()?;
    for key in ["topics.join", "topics.default"] {
        let set_by = provenance.of(key);
        if set_by.overrides_file() {
            let why = format!(
                "nothing was changed, because {key} is set by {set_by}, which overrides the file"
            );
            return Err(CommandError::invalid(why));
        }
    }
    let public = public_defaults(&config.topics);
    let built_in = TopicsConfig::default().join;
    let is_left = |topic: &TopicName| {
        (public.contains(topic) || built_in.contains(topic))
            && config.upstream.iter().all(|stream| !stream.topics.contains(topic))
    };
    let (left, kept): (Vec<_>, Vec<_>) = config.topics.join.iter().cloned().partition(is_left);
    let default =
        Vec::from_iter(config.topics.default.iter().filter(|topic| !left.contains(topic)));
    file.set("topics.default", &json!(default).to_string())?;
    file.set("topics.join", &json!(kept).to_string())?;
    Ok(left)
}

/// What `timeline on --leave-default-topics` does, without a timeline.
#[derive(Clone, Serialize, Deserialize)]
pub struct TopicLeaveDefaults {}

#[derive(Serialize, Deserialize, JsonSchema)]
pub struct LeftDefaults {
    left: Vec<TopicName>,
    /// The default topics that stay, because a stream uses them.
    kept: Vec<TopicName>,
}

impl Command for TopicLeaveDefaults {
    const NAME: &str = "topic_leave_defaults";
    type Reply = LeftDefaults;

    async fn run(&self, gateway: &Context) -> Result<LeftDefaults, CommandError> {
        config_file::change(gateway, |sources| {
            let mut file = ConfigFile::open(sources)?;
            let left = leave_default_topics(&mut file)?;
            file.save()?;
            Ok(LeftDefaults { left, kept: public_defaults(&file.load()?.config.topics) })
        })
        .await
    }

    fn audit(&self, reply: Option<&LeftDefaults>) -> Audited {
        Some((Self::NAME, json!({ "left": reply.map(|reply| &reply.left) })))
    }

    fn page_role(&self) -> Option<Role> {
        Some(Role::Operator)
    }
}
