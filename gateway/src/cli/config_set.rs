//! `nostr-gateway config set` and `config unset`. They are no commands of the control socket or the page,
//! because settings name files and decide who has access.

mod preview;

use clap::Args;
use serde_json::json;

use super::{Failure, GlobalArgs, Outcome, PreviewFlags, config_editor::ConfigEditor};
use crate::{
    commands::{config_file::effect, topic::TopicList},
    config::{Config, ConfigFile, toml_file::format_value},
    protocol::input,
};

#[derive(Args)]
pub struct KeyArgs {
    /// The key with its section, like relay.name; `config default` explains all
    #[arg(value_name = "KEY")]
    key: String,
    #[command(flatten)]
    flags: PreviewFlags,
}

#[derive(Args)]
pub struct SetArgs {
    #[command(flatten)]
    target: KeyArgs,
    /// Text needs no quotation marks; a list is written like one,two or as in TOML. Sizes and times take units, like 500MB or 30d
    #[arg(value_name = "VALUE", allow_negative_numbers = true)]
    value: String,
    /// Take new topics for names, even if they look like files, URLs or parts of invites
    #[arg(long)]
    force: bool,
}

pub fn set(args: &SetArgs, global: &GlobalArgs) -> Outcome {
    change(&args.target, Some(args), global)
}

pub fn unset(args: &KeyArgs, global: &GlobalArgs) -> Outcome {
    change(args, None, global)
}

/// Refuses a new topic that was probably not meant as a name.
fn check_new_topics(before: &Config, after: &Config, editor: &ConfigEditor) -> Outcome {
    let joined = editor.session.ask(&TopicList {}).map(|list| list.topics).unwrap_or_default();

    for name in after.topics.join.iter().filter(|name| !before.topics.join.contains(name)) {
        let topic = joined.iter().find(|topic| topic.name == *name);
        if topic.is_some_and(|topic| topic.private) {
            eprintln!(
                "warning: {name} is a private topic here, and stays so; its entry has no effect"
            );
        } else if let (None, Err(why)) = (topic, input::new_topic_name(name)) {
            return Err(Failure::usage(format!(
                "{why}\nif it really is a topic's name, add --force"
            )));
        }
    }
    Ok(())
}

/// Without a new value, removes the key.
fn change(args: &KeyArgs, new: Option<&SetArgs>, global: &GlobalArgs) -> Outcome {
    let (key, editor) = (args.key.as_str(), ConfigEditor::open(global)?);
    let mut file = ConfigFile::open(&editor.sources)?;
    let before = file.load().map(|loaded| loaded.config).unwrap_or_default();
    let value = new.map(|new| file.set(key, &new.value)).transpose()?;
    if value.is_none() {
        file.unset(key)?;
    }
    let (loaded, path) = (file.load()?, file.path().to_owned());

    if key == "topics.join" && new.is_some_and(|new| !new.force) {
        check_new_topics(&before, &loaded.config, &editor)?;
    }
    let known = before.warnings();
    for warning in loaded.config.warnings().iter().filter(|warning| !known.contains(warning)) {
        eprintln!("warning: {warning}");
    }
    if !args.flags.announce(&preview::of_change(key, &before, &loaded))? {
        return Ok(());
    }

    file.save()?;
    drop(file);
    // The value is left out: a URL may contain a password.
    let action = if value.is_some() { "config_set" } else { "config_unset" };
    let reloaded = editor.apply(Some((action, json!({ "key": key }))))?;
    let needs_restart =
        reloaded.is_some_and(|reloaded| reloaded.needs_restart.iter().any(|other| other == key));
    let set_by = loaded.provenance.of(key);
    let overridden_by = set_by.overrides_file().then(|| set_by.to_string());
    let reply = json!({
        "key": key, "value": value, "file": path.to_string_lossy(), "running": editor.is_live,
        "needs_restart": needs_restart, "overridden_by": overridden_by,
    });
    args.flags.output.print(reply, || {
        let change = match &value {
            Some(value) => format!("{key} = {}", format_value(value)),
            None => format!("{key} is not set"),
        };
        let saved = format!("saved in {}", path.display());
        match (&overridden_by, needs_restart) {
            (Some(source), _) => {
                format!("{change}\n{saved}; no effect while {source} overrides it\n")
            }
            (None, true) => format!("{change}\n{saved}; restart the gateway to apply it\n"),
            (None, false) => format!("{change}\n{}", effect(&path, editor.is_live)),
        }
    })
}
