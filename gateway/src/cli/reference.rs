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

fn meaning(arg: &Arg) -> String {
    let mut text = sentences(arg.get_long_help().or(arg.get_help()));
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

/// A row for the command and for each of its arguments, then those of its subcommands.
fn rows(command: &Command, path: &str) -> Vec<[String; 3]> {
    let about = sentences(command.get_long_about().or(command.get_about()));
    let mut all = vec![[format!("`{path}`"), String::new(), about]];
    let mut own = Vec::from_iter(arguments(command).filter(|arg| !arg.is_global_set()));
    own.sort_by_key(|arg| !arg.is_positional());
    all.extend(own.into_iter().map(|arg| [String::new(), usage(arg), meaning(arg)]));
    for sub in subcommands(command) {
        all.extend(rows(sub, &format!("{path} {}", sub.get_name())));
    }
    all
}

fn command_line() -> String {
    let mut root = Cli::command().disable_help_subcommand(true);
    root.build();
    let mut text = table(["Flag", "Meaning"], arguments(&root).map(|a| [usage(a), meaning(a)]));
    let mut commands = Vec::from_iter(subcommands(&root));
    commands.sort_by_key(|command| command.get_name());
    for command in commands {
        let name = command.get_name();
        text += &format!("## {name}\n\n");
        text += &table(["Command", "Argument", "Meaning"], rows(command, name));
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
