//! Answers the commands that people guess with the right one.

use clap::{
    CommandFactory,
    error::{ContextKind, ErrorKind},
};

const STOP: &str = "press Ctrl-C where the gateway runs. To stop a service:
  systemctl --user stop nostr-gateway                    after `autostart on`, on Linux
  launchctl bootout gui/$(id -u)/local.nostr-gateway     after `autostart on`, on macOS
  sudo systemctl stop nostr-gateway                      the system service";

const LOGS: &str = "the log is in the gateway's terminal. For that of a service:
  journalctl --user --unit nostr-gateway      after `autostart on`, on Linux
  tail ~/Library/Logs/nostr-gateway.log       after `autostart on`, on macOS
  sudo journalctl --unit nostr-gateway        the system service
`nostr-gateway status` lists what is wrong now.";

const GUESSES: &[(&str, &str)] = &[
    (
        "start",
        "to start the gateway now, or at each login:\n  nostr-gateway run\n  nostr-gateway autostart on",
    ),
    ("stop", STOP),
    ("logs", LOGS),
    ("log", LOGS),
    ("search", "to search the stored events:\n  nostr-gateway scan '{\"search\":\"WORDS\"}'"),
    (
        "invite",
        "for a private topic, or a public one:\n  nostr-gateway topic invite NAME\n  nostr-gateway topic link NAME",
    ),
    ("join", "to join a topic:\n  nostr-gateway topic join NAME-OR-INVITE"),
    (
        "mute",
        "to hide and refuse an author's events:\n  nostr-gateway plugin add blocklist\n  \
         nostr-gateway plugin config blocklist authors+=NPUB",
    ),
    (
        "room",
        "each private topic has a room. To create one, and see its address:\n  \
         nostr-gateway topic create NAME --private\n  nostr-gateway topic show NAME",
    ),
    (
        "version",
        concat!("this is version ", env!("CARGO_PKG_VERSION"), ":\n  nostr-gateway --version"),
    ),
];

/// The answer, if the error is about such a guess.
pub(super) fn answer(error: &clap::Error) -> Option<String> {
    if error.kind() != ErrorKind::InvalidSubcommand {
        return None;
    }
    let typed = error.get(ContextKind::InvalidSubcommand)?.to_string();
    let (_, advice) = GUESSES.iter().find(|(guess, _)| *guess == typed)?;

    // `upstream stop` means something else.
    let parsed = super::Cli::command().allow_external_subcommands(true).try_get_matches();
    (parsed.ok()?.subcommand_name()? == typed)
        .then(|| format!("there is no command `{typed}`; {advice}"))
}
