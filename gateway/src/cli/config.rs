//! `nostr-gateway config path` and `config reload`.

use std::process::ExitCode;

use serde_json::Value;

use super::{
    GlobalArgs, Output, control,
    json_fields::{joined, list, text},
    print,
};
use crate::{admin::api::Command, config::Sources};

/// The path of the file that `run` would read, with a note if it does not exist.
pub(super) fn path(sources: &Sources) -> String {
    match sources.path() {
        Some(path) if path.exists() => format!("{}\n", path.display()),
        Some(path) => format!("{} (there is no such file)\n", path.display()),
        None => "none: this user has no home directory\n".to_owned(),
    }
}

pub(super) fn reload(output: Output, global_args: GlobalArgs) -> ExitCode {
    let data_dir = match control::data_dir(global_args) {
        Ok(data_dir) => data_dir,
        Err(code) => return code,
    };
    match control::ask(&data_dir, &Command::ConfigReload, drop) {
        Ok(answer) if output.json => print(&format!("{answer}\n")),
        Ok(answer) => print(&format_reply(&answer)),
        Err(failure) => failure.report(),
    }
}

fn format_reply(answer: &Value) -> String {
    let mut lines = format!("read {}\n", text(&answer["file"]));
    for (what, name) in [("new", "added"), ("changed", "changed"), ("removed", "removed")] {
        if !list(&answer[name]).is_empty() {
            lines.push_str(&format!("{what} streams: {}\n", joined(&answer[name])));
        }
    }
    if !list(&answer["needs_restart"]).is_empty() {
        lines.push_str(&format!("restart required for: {}\n", joined(&answer["needs_restart"])));
    }
    lines
}
