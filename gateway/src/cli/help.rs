//! Lists the commands of `--help` in groups, which clap cannot do by itself.

use clap::Command;

use crate::first_steps;

/// The headings and their commands. Within a group, they have the order of their definition.
const GROUPS: &[(&str, &[&str])] = &[
    ("Gateway", &["run", "demo", "status", "problem", "open", "doctor", "config", "autostart"]),
    ("Network", &["peers", "topic", "upstream", "sync"]),
    ("Your events", &["timeline", "where", "waiting", "share", "owner", "inbox", "lists", "phone"]),
    ("Moderation", &["plugin", "review", "refused", "hide", "unhide", "hidden"]),
    ("Bans and access", &["access", "ban", "unban", "banned", "allow", "unallow"]),
    ("Stored data", &["import", "export", "scan", "delete", "retention"]),
    ("Backup and recovery", &["backup", "restore", "repair", "can-retire"]),
    ("Other", &["bench", "completions", "man-pages", "help"]),
];

const DAILY: &[&str] = &[
    "run",
    "status",
    "open",
    "doctor",
    "config",
    "autostart",
    "topic",
    "upstream",
    "timeline",
    "plugin",
    "scan",
    "backup",
];

/// Lists all commands, for `--help`.
pub(super) fn with_groups(command: Command) -> Command {
    with_lists(command, GROUPS)
}

/// Lists those of daily use, for `-h`.
pub(super) fn with_daily_commands(command: Command) -> Command {
    with_lists(command, &[("Commands", DAILY)])
        .after_help("`nostr-gateway --help` lists all commands.")
}

fn with_lists(command: Command, groups: &[(&str, &[&str])]) -> Command {
    let style = *command.get_styles().get_header();
    let [open, connect] = first_steps::after_start("127.0.0.1:4869");
    let mut template = format!("{{about-with-newline}}\n{style}First steps:{style:#}\n");
    template +=
        &format!("  1. Start it with `nostr-gateway run`.\n  2. {open}\n  3. {connect}\n\n");
    template += "{usage-heading} {usage}\n\n";
    for (heading, names) in groups {
        // Clap renders each list, so that it has the usual colors and fits the terminal.
        let list = command
            .clone()
            .mut_subcommands(|sub| {
                let is_elsewhere = !names.contains(&sub.get_name());
                sub.hide(is_elsewhere)
            })
            .disable_help_subcommand(!names.contains(&"help"))
            .help_template("{subcommands}")
            .render_help();
        template += &format!("{style}{heading}:{style:#}\n{}\n", list.ansi());
    }
    command.help_template(format!("{template}{style}Options:{style:#}\n{{options}}{{after-help}}"))
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;
    use crate::cli::Cli;

    #[test]
    fn every_command_is_in_one_group() {
        let mut command = with_groups(Cli::command().term_width(100));
        let help = command.render_long_help().to_string();
        for sub in command.get_subcommands().filter(|sub| !sub.is_hide_set()) {
            let name = sub.get_name();
            let count = help.matches(&format!("\n  {name} ")).count();
            assert_eq!(count, 1, "add {name} to one of GROUPS:\n{help}");
        }
    }
}
