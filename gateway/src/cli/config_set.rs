//! `nostr-gateway config set` and `config unset`. They write the file themselves, because a system service may not.

use std::path::Path;

use clap::Args;
use serde_json::{Value, json};

use super::{
    Failure, GlobalArgs, Outcome, PreviewFlags, config_editor::ConfigEditor, session, topic_names,
};
use crate::{
    commands::{
        config_file::effect,
        proxy::relays_added,
        setting::{Database, SettingChange},
    },
    config::{Config, system, toml_file::format_value},
    protocol::{TopicName, input},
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
fn check_new_topics(before: &Config, typed: &Value, data_dir: &Path) -> Outcome {
    let names: Vec<TopicName> = serde_json::from_value(typed.clone()).map_err(Failure::usage)?;
    for name in names.iter().filter(|name| !before.topics.join.contains(name)) {
        if let Err(why) = input::new_topic_name(name)
            && !(database_of(data_dir) == Database::Readable
                && topic_names::was_used(name, data_dir))
        {
            return Err(Failure::usage(format!(
                "{why}\nif it really is a topic's name, add --force"
            )));
        }
    }
    Ok(())
}

fn database_of(data_dir: &Path) -> Database {
    if session::is_locked(data_dir) || !system::is_foreign_to_root(data_dir) {
        Database::Readable
    } else {
        Database::Foreign
    }
}

/// Without a new value, removes the key.
fn change(args: &KeyArgs, new: Option<&SetArgs>, global: &GlobalArgs) -> Outcome {
    let (key, editor) = (args.key.as_str(), ConfigEditor::open(global)?);
    let change = SettingChange::prepare(&editor.sources, key, new.map(|new| new.value.as_str()))?;
    let SettingChange { before, after, value, .. } = &change;

    if key == "topics.join"
        && new.is_some_and(|new| !new.force)
        && let Some(typed) = value
    {
        check_new_topics(before, typed, &after.data_dir)?;
    }

    if editor.is_live {
        editor.session.require_proxy(&relays_added(before, &after.config))?;
    }

    let known = before.warnings();
    for warning in after.config.warnings().iter().filter(|warning| !known.contains(warning)) {
        eprintln!("warning: {warning}");
    }
    if !args.flags.announce(&change.preview(database_of(&after.data_dir)))? {
        return Ok(());
    }

    let SettingChange { file, value, overridden_by, .. } = change;
    let path = file.path().to_owned();
    file.save()?;
    drop(file);

    let action = SettingChange::action(value.is_some());
    let reloaded = editor.apply(Some((action, json!({ "key": key }))))?;
    let needs_restart =
        reloaded.is_some_and(|reloaded| reloaded.needs_restart.iter().any(|other| other == key));
    let overridden_by = overridden_by.map(|source| source.to_string());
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
