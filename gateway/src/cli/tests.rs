//! Tests of the command line: help texts, flags and their errors.

use super::*;

/// The help texts of all subcommands.
fn help() -> String {
    fn add(command: &mut clap::Command, path: &str, text: &mut String) {
        text.push_str(&format!("$ {path} --help\n{}\n", command.render_long_help()));
        let names: Vec<String> =
            command.get_subcommands().map(|sub| sub.get_name().to_owned()).collect();
        for name in names.iter().filter(|name| *name != "help") {
            let sub = command.find_subcommand_mut(name).unwrap();
            add(sub, &format!("{path} {name}"), text);
        }
    }
    let mut command = help::with_groups(Cli::command().term_width(100));
    command.build();
    let mut text = String::new();
    add(&mut command, "nostr-gateway", &mut text);
    text
}

#[test]
fn the_help_matches_the_snapshot() {
    crate::reference::assert_file("gateway/src/cli/help.txt", &help());
}

#[test]
fn the_definition_is_consistent() {
    Cli::command().debug_assert();
}

#[test]
fn global_flags_may_come_before_or_after_the_subcommand() {
    for line in [
        ["nostr-gateway", "--config", "a.toml", "--data-dir", "d", "config", "show"].as_slice(),
        &["nostr-gateway", "config", "--data-dir", "d", "show", "--config", "a.toml"],
        &["nostr-gateway", "run", "--config", "a.toml", "--data-dir", "d"],
    ] {
        let cli = Cli::try_parse_from(line).unwrap();
        assert_eq!(cli.global_args.config, Some(PathBuf::from("a.toml")), "{line:?}");
        assert_eq!(cli.global_args.data_dir, Some(PathBuf::from("d")), "{line:?}");
    }
}

#[test]
fn flags_for_peers_are_listed_only_for_bans_and_parse_everywhere() {
    for (name, is_listed) in [("ban", true), ("unban", true), ("allow", false), ("unallow", false)]
    {
        let help = Cli::command().find_subcommand_mut(name).unwrap().render_help().to_string();
        for flag in ["--key", "--peer"] {
            assert_eq!(help.contains(flag), is_listed, "{help}");
            assert!(
                Cli::try_parse_from(["nostr-gateway", name, flag, "x"]).is_ok(),
                "{name} {flag}"
            );
        }
    }
}

#[test]
fn flags_can_be_repeated() {
    let line = ["nostr-gateway", "run", "--topic", "a", "--topic", "b", "--upstream", "wss://x"];
    let Command::Run(args) = Cli::try_parse_from(line).unwrap().command else { panic!() };
    let flags = Flags::from(args.overrides);
    assert_eq!(flags.topics, ["a", "b"]);
    assert_eq!(flags.upstreams, ["wss://x"]);
}
