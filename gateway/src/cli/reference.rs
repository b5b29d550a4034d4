//! Generates the tables of commands: those of the command line from clap, and those of the control socket.

use clap::{Arg, ArgAction, Command, CommandFactory, builder::StyledStr};

use super::Cli;
use crate::{
    commands::GROUPS,
    reference::{assert_page, code_list, table},
};

/// Joins the paragraphs of a help text. Those of one line have no period in `--help`.
fn sentences(help: Option<&StyledStr>) -> String {
    let help = help.map(ToString::to_string).unwrap_or_default();
    let paragraphs = help.split_terminator("\n\n");
    paragraphs.map(|text| format!("{}. ", text.trim().trim_end_matches('.'))).collect()
}

fn usage(arg: &Arg) -> String {
    let short = arg.get_short().map(|short| format!("`-{short}`, ")).unwrap_or_default();
    let required = if arg.is_required_set() && !arg.is_positional() { " (required)" } else { "" };
    format!("{short}`{arg}`{required}")
}

/// Turns `[default: …]` and `[env: …]` of a help text into sentences, like the defaults that clap knows.
fn without_brackets(help: &str) -> String {
    let Some((text, default)) = help.split_once(" [default: ") else { return help.to_owned() };
    let default = default.replace("] [env: ", ". Environment variable: ").replacen(']', "", 1);
    format!("{text}. Default: {default}")
}

fn meaning(arg: &Arg) -> String {
    let mut text = without_brackets(&sentences(arg.get_long_help().or(arg.get_help())));
    let values = arg.get_possible_values();
    if !values.is_empty() {
        let shown = values.iter().filter(|value| !value.is_hide_set());
        text += &format!("One of {}. ", code_list(shown.map(|value| value.get_name())));
    }
    let defaults = arg.get_default_values();
    if arg.get_action().takes_values() && !defaults.is_empty() {
        let defaults = defaults.iter().map(|value| value.to_string_lossy());
        text += &format!("Default: {}.", code_list(defaults));
    }
    text
}

/// The arguments and flags, without `--help` and `--version`.
fn arguments(command: &Command) -> impl Iterator<Item = &Arg> {
    command.get_arguments().filter(|arg| {
        !arg.is_hide_set() && !matches!(arg.get_action(), ArgAction::Help | ArgAction::Version)
    })
}

fn subcommands(command: &Command) -> impl Iterator<Item = &Command> {
    command.get_subcommands().filter(|sub| !sub.is_hide_set())
}

fn is_json_flag(arg: &Arg) -> bool {
    arg.get_long() == Some("json") && !arg.get_action().takes_values()
}

/// The paths of this command or its subcommands, if they lack the flag `--json`.
fn without_json(command: &Command, path: &str) -> Vec<String> {
    if !command.has_subcommands() && !arguments(command).any(is_json_flag) {
        return vec![path.to_owned()];
    }
    let of_sub = |sub: &Command| without_json(sub, &format!("{path} {}", sub.get_name()));
    subcommands(command).flat_map(of_sub).collect()
}

/// A row for the command and for each of its arguments, then those of its subcommands. A global flag is listed
/// where it is defined, and `--json` only at the top of the page.
fn rows(command: &Command, parent: &Command, path: &str) -> Vec<[String; 3]> {
    let about = sentences(command.get_long_about().or(command.get_about()));
    let mut all = vec![[format!("`{path}`"), String::new(), about]];
    let mut own = Vec::from_iter(arguments(command).filter(|arg| !is_json_flag(arg)));
    own.retain(|arg| {
        !arguments(parent).any(|above| above.is_global_set() && above.get_id() == arg.get_id())
    });
    own.sort_by_key(|arg| !arg.is_positional());
    all.extend(own.into_iter().map(|arg| [String::new(), usage(arg), meaning(arg)]));
    for sub in subcommands(command) {
        all.extend(rows(sub, command, &format!("{path} {}", sub.get_name())));
    }
    all
}

fn command_line() -> String {
    let mut root = Cli::command().disable_help_subcommand(true);
    root.build();
    let mut text = table(["Flag", "Meaning"], arguments(&root).map(|a| [usage(a), meaning(a)]));
    let mut commands = Vec::from_iter(subcommands(&root));
    commands.sort_by_key(|command| command.get_name());
    let plain = commands.iter().flat_map(|command| without_json(command, command.get_name()));
    text += &format!(
        "With the flag `--json`, all commands print JSON, except {}.\n\n",
        code_list(plain)
    );
    for command in commands {
        let name = command.get_name();
        text += &format!("## {name}\n\n");
        text += &table(["Command", "Argument", "Meaning"], rows(command, &root, name));
    }
    text
}

fn control_socket() -> String {
    let alike = GROUPS.iter().flat_map(|group| group.chunk_by(|a, b| a.fields == b.fields));
    let rows = alike
        .map(|same| [code_list(same.iter().map(|entry| entry.name)), same[0].fields.to_owned()]);
    table(["`command`", "Fields"], rows)
}

#[test]
fn the_page_of_commands_is_current() {
    assert_page("docs/reference/commands.md", &[command_line(), control_socket()]);
}
