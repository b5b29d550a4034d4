//! The command line: its subcommands, and what they do besides running one of `commands`. Results go to
//! standard output, everything else to standard error.

// These replace the macros of the standard library in all modules below, so that no message can pass foreign
// control characters to the terminal.
macro_rules! eprint {
    ($($format:tt)+) => {
        std::eprint!("{}", $crate::terminal::escape(&std::fmt::format(format_args!($($format)+))))
    };
}
macro_rules! eprintln {
    ($($format:tt)+) => {
        std::eprintln!("{}", $crate::terminal::escape(&std::fmt::format(format_args!($($format)+))))
    };
}

mod access;
mod autostart;
mod backup;
mod bans;
mod bring;
mod config_editor;
mod config_set;
mod control_client;
mod delete;
mod demo;
mod doctor;
mod event_file;
mod events;
mod failure;
mod global_args;
mod guesses;
mod help;
mod import;
mod logging;
mod manuals;
mod open;
mod output;
mod owner;
mod phone;
mod plugin;
mod preview;
mod problem;
mod proxy;
#[cfg(test)]
mod reference;
mod refused;
mod repair;
mod retention;
mod review;
mod run;
mod session;
mod status;
mod sync;
#[cfg(test)]
mod tests;
mod timeline;
mod topic;
mod topic_names;
mod upstream;

use std::{path::PathBuf, process::ExitCode};

use clap::{Args, CommandFactory, Parser, Subcommand};
use nostr_gateway_bench as bench;

use crate::{
    commands::{
        backup::{Backup, Restore},
        events::{Scan, Share},
        hiding::{Hidden, Hide, Unhide},
        owner::sharing::{Waiting, Where},
        rules::{Allow, Ban, Banned, Unallow, Unban},
        status::{ConfigReload, Peers},
    },
    config::{self, Flags},
};
use failure::{Failure, INTERRUPTED, Outcome, USAGE};
pub use global_args::GlobalArgs;
use output::{Bar, Output, Printed, print, print_reply, show};
use preview::{PreviewFlags, Previewed};
use session::Session;

/// A local Nostr relay that shares events with other gateways over peer-to-peer topics.
#[derive(Parser)]
#[command(
    name = "nostr-gateway",
    version,
    max_term_width = 100,
    propagate_version = true,
    after_help = "Precedence, lowest first: built-in defaults, configuration file, environment \
                  variables such as NOSTR_GATEWAY_RELAY__LISTEN, flags. RUST_LOG sets what is \
                  logged, for example RUST_LOG=debug."
)]
struct Cli {
    #[command(flatten)]
    pub global_args: GlobalArgs,
    #[command(subcommand)]
    pub command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Run the gateway
    Run(RunArgs),
    /// Show what gateways do, without the internet, an account or a client
    ///
    /// Starts gateways, a relay and a DHT on loopback, in a temporary folder. Prints what they do, and the
    /// commands for it. Uses none of your data, settings or keys. In a terminal, it then keeps running until
    /// Ctrl-C. Exit code: 1 if a step failed, 130 if a step was interrupted.
    Demo,
    /// Start the gateway whenever you log in
    ///
    /// Writes or removes a systemd user unit, a launchd agent, or a script in the Startup folder of Windows.
    /// Does not start or stop the gateway now, but says how.
    #[command(subcommand)]
    Autostart(autostart::AutostartCommand),
    /// Show the problems and the status of the running gateway
    Status(status::StatusArgs),
    /// List problems, and retry or dismiss those about the past
    #[command(subcommand)]
    Problem(problem::ProblemCommand),
    /// Open the web page of the running gateway, signed in
    ///
    /// Prints a link that works once, and starts your browser with it. Without such a link, the page cannot
    /// manage the gateway.
    Open(open::OpenArgs),
    /// Show this gateway's endpoint and its connected peers
    Peers(Output),
    /// Manage the topics of the running gateway
    #[command(subcommand)]
    Topic(topic::TopicCommand),
    /// Show where an event went: topics, neighbors, relays and inboxes, or why it stayed here
    Where(Printed<Where>),
    /// List the events that wait, with what ends each wait, and the deliveries that have failed
    Waiting(Output),
    /// Add a stored event to a topic, even if the event is private or local
    ///
    /// In a public topic, everyone can read it, and this cannot be undone. With or without a running gateway.
    Share(Previewed<Share>),
    /// Tell the running gateway which keys are yours
    ///
    /// Events of owners are shared at once, never evicted, and not rejected by plugins. Previous versions of
    /// their lists are kept.
    #[command(subcommand)]
    Owner(owner::OwnerCommand),
    /// Let your phone use the running gateway over the local network
    #[command(subcommand)]
    Phone(phone::PhoneCommand),
    /// Receive direct messages from other gateways, without a server
    #[command(subcommand)]
    Inbox(owner::InboxCommand),
    /// Show and restore previous versions of your follow list and other lists
    Lists(owner::ListsArgs),
    /// Keep a local, searchable copy of your timeline
    #[command(subcommand)]
    Timeline(timeline::TimelineCommand),
    /// Add, remove, show, pause and resume streams from and to other relays
    #[command(subcommand, visible_alias = "bridge")]
    Upstream(upstream::UpstreamCommand),
    /// Manage plugins
    ///
    /// If a gateway is running in the data directory, changes take effect at once.
    #[command(subcommand)]
    Plugin(plugin::PluginCommand),
    /// Approve or reject events that are held for review
    ///
    /// With or without a running gateway.
    #[command(subcommand)]
    Review(review::ReviewCommand),
    /// Show which events were refused and why, newest first
    ///
    /// Covers clients, topics, relays and imports. The content of refused events is not kept. With or without
    /// a running gateway.
    Refused(refused::RefusedArgs),
    /// Hide an event and its reposts from this relay's clients, search and streams
    ///
    /// It stays stored, and peers still get it. It need not be stored yet. Owners' events and reposts are never
    /// hidden. With or without a running gateway.
    Hide(Printed<Hide>),
    /// Show a hidden event and its reposts again
    ///
    /// If a plugin has hidden it, plugins cannot hide it again. With or without a running gateway.
    Unhide(Previewed<Unhide>),
    /// List hidden events with topic, moderator and reason
    ///
    /// With or without a running gateway.
    Hidden(Printed<Hidden>),
    /// List who has access, and confirm that after a restore
    ///
    /// With or without a running gateway.
    #[command(subcommand)]
    Access(access::AccessCommand),
    /// Ban a key, an event, an address or a peer
    ///
    /// Events of a banned key are refused from every source, and its stored events are deleted; the same for
    /// one event and its reposts. Clients at a banned address cannot connect. A banned peer is disconnected, not dialed and
    /// not accepted; `delete --peer` deletes what it delivered. With or without a running gateway.
    Ban(bans::RuleArgs),
    /// Lift a ban
    ///
    /// With or without a running gateway.
    Unban(bans::TargetArgs),
    /// List what is banned and allowed
    ///
    /// Includes the rules that admins set over NIP-86. With or without a running gateway.
    Banned(Output),
    /// Add a key to the access list, or exempt an event from bans
    ///
    /// A key may then read and write where [access] says "list". An event is exempt from bans of authors and
    /// kinds, approved if it is held for review, and fetched again if `delete` has removed it. A ban of that key
    /// or event is lifted. Plugins and limits still apply. With or without a running gateway.
    #[command(mut_args = bans::for_allow_lists)]
    Allow(bans::RuleArgs),
    /// Undo allow
    ///
    /// With or without a running gateway.
    #[command(mut_args = bans::for_allow_lists)]
    Unallow(bans::UnallowArgs),
    /// Import events from a file as if a client had published them
    ///
    /// Deletions, bans and plugins apply; duplicates are skipped. With or without a running gateway. Exit
    /// code: 1 if events were refused or the import stopped early, 130 after Ctrl-C. Events counted so far
    /// are stored; --resume continues.
    Import(import::ImportArgs),
    /// Print all stored events as JSONL, in the order in which they arrived
    ///
    /// Includes direct messages and private topics: keep the file private. Private and local events are marked,
    /// so that import keeps them so. With or without a running gateway. Exit code 1: the database is
    /// damaged, and events were skipped.
    Export(events::ExportArgs),
    /// Print stored events that match a filter, newest first
    ///
    /// Includes direct messages and private topics. With or without a running gateway.
    Scan(Printed<Scan>),
    /// Permanently delete stored events
    ///
    /// Includes events that are held for review or for a job. Other gateways and relays cannot bring them back; publishing or importing one again does. Replicas
    /// delete them too; copies elsewhere stay. With or without a running gateway. Exit code 2: not confirmed.
    Delete(delete::DeleteArgs),
    /// Show what retention would remove, without removing it
    ///
    /// Applies expiration, [[retention]] and storage.max_bytes of this command's configuration, so --config
    /// and environment variables try limits that are not in force yet. With or without a running gateway.
    ///
    /// An event is counted once, under the first limit that would remove it. Sizes are those of the events' JSON.
    /// The result for storage.max_bytes is an estimate; the others are exact.
    Retention(retention::RetentionArgs),
    /// Synchronize with a relay once
    ///
    /// Transfers missing events under the rules of an [[upstream]]: limits, bans and plugins apply to
    /// incoming events; direct messages, protected events and private topics are never sent. Uses NIP-77, or
    /// reads everything if the relay lacks it. With or without a running gateway. Exit code: 1 if incomplete,
    /// 130 after Ctrl-C. Run it again to continue.
    Sync(sync::SyncArgs),
    /// Back up the gateway to one file, even while it runs
    ///
    /// Contains the database, the files of private topics, the plugins in the data directory, their grants, and the
    /// encrypted secrets without their key. Only --with-key adds the configuration, and secrets in a keyring. With or
    /// without a running gateway; a running one writes the file itself.
    Backup(Printed<Backup>),
    /// Restore a backup, with or without a running gateway
    ///
    /// The backup is verified first. Nothing is deleted: with --force, existing data is moved aside. A
    /// running gateway then restarts itself with the backup, and the command waits until it is ready. Events
    /// newer than the backup, including those acknowledged until the restart, are moved aside too.
    ///
    /// Writes the backup's configuration only where there is none. Exit code 1 also if the data is restored, but
    /// the gateway cannot start, for example without its key.
    Restore(Printed<Restore>),
    /// Build a new database from what can be read of a damaged one
    ///
    /// Stop the gateway first. Verifies the files of private topics.
    /// Saves every event whose signature verifies, with its audience, and the topics,
    /// owners, bans and deletions that can be read. An event whose audience is in doubt becomes private. Needs
    /// space for a second database: the old one is moved to a folder before-repair-… at the end.
    Repair(Output),
    /// Say whether the private topics would lose anything without this gateway
    ///
    /// Checks that another member has all their events, and that the files of this gateway's users are at a member
    /// that never evicts them. Deletes nothing. Exits with 1 if the answer is no.
    CanRetire(Output),
    /// Check what the gateway needs: network, clock, ports, keyring, disk, database
    ///
    /// Takes the same flags as run. Uses the running gateway, if there is one in the data directory, and
    /// begins with its problems. Exit code 1: a check failed.
    Doctor(Printed<Overrides>),
    /// Show, change or reload the configuration
    #[command(subcommand)]
    Config(ConfigCommand),
    /// Measure a relay: publishing, queries, live delivery, idle connections
    ///
    /// Publishes thousands of meaningless events: use a relay with an empty data directory that forwards
    /// nothing.
    Bench(bench::BenchArgs),
    /// Print the script that completes commands and flags in a shell
    Completions { shell: clap_complete::Shell },
    /// Write the manual pages of all commands to a folder
    ManPages {
        /// The folder, like ~/.local/share/man/man1
        #[arg(value_name = "DIR")]
        folder: PathBuf,
    },
}

#[derive(Debug, Clone, Default, Args)]
pub struct RunArgs {
    #[command(flatten)]
    pub overrides: Overrides,
    /// Set when a gateway restarts itself after a restore: the previous port of its relay.
    #[arg(long, hide = true)]
    pub after_restore: Option<u16>,
}

#[derive(Subcommand)]
pub enum ConfigCommand {
    /// Print the effective configuration as TOML, with the source of each value
    ///
    /// Takes the same flags as run and shows their effect.
    Show(RunArgs),
    /// Print the default configuration with comments, as a starting point
    Default,
    /// Print the path of the configuration file and whether it exists
    Path,
    /// Set a key in the configuration file
    ///
    /// Checks the value, keeps the file's comments, and says whether a restart is needed. With or without a
    /// running gateway. Exit code 2: the configuration would be invalid.
    ///
    /// Changes the file that the running gateway reads, unless --config names another one. A missing file is
    /// created. The file is replaced atomically, so its folder must be writable; permissions, owner and
    /// symbolic links stay. For the system service, use sudo.
    Set(config_set::SetArgs),
    /// Remove a key from the configuration file, so that its default applies
    Unset(config_set::KeyArgs),
    /// Reload the configuration in the running gateway and show the result
    ///
    /// This also happens on SIGHUP, and automatically when the file changes. [[upstream]], [[route]], [outbox],
    /// topics.join, topics.default, topics.tagged_also_default, relay.name, relay.page_pictures and
    /// storage.daily_backups take effect at once, everything else after a restart. A configuration that was
    /// read from a pipe cannot be reloaded.
    Reload(Output),
}

/// Flags that override configuration keys for one run.
#[derive(Debug, Clone, Default, Args)]
pub struct Overrides {
    /// Address and port for Nostr clients (relay.listen), like 127.0.0.1:4869
    #[arg(long, value_name = "ADDR")]
    pub listen: Option<String>,
    /// Address and port for metrics and status (admin.listen), like 127.0.0.1:4870
    #[arg(long, value_name = "ADDR")]
    pub admin: Option<String>,
    /// Join this topic instead of those in topics.join. Repeatable. Topics joined with `topic join` stay
    /// joined. If topics.default is not set, these topics also become the default
    #[arg(long = "topic", value_name = "NAME")]
    pub topics: Vec<String>,
    /// Copy the events of this relay into topics.default, e.g. wss://relay.example.org. Repeatable; each adds
    /// an [[upstream]]
    #[arg(long = "upstream", value_name = "URL")]
    pub upstreams: Vec<String>,
}

impl From<Overrides> for Flags {
    fn from(given: Overrides) -> Self {
        let Overrides { listen, admin, topics, upstreams } = given;
        Self { listen, admin, topics, upstreams }
    }
}

/// The exit code when another program cannot be started, the same as in shells.
#[cfg(unix)]
const CANNOT_RUN: u8 = 127;

/// The arguments after the hidden command with which the gateway starts a plugin's program.
#[cfg(unix)]
fn words_of_program() -> Option<impl Iterator<Item = std::ffi::OsString>> {
    let mut words = std::env::args_os().skip(1);
    (words.next()? == crate::plugins::program::COMMAND).then_some(words)
}

/// Whether the command creates files that belong to the gateway. No other user may access those, whatever the
/// umask. Files that users create for themselves keep the umask: sources and builds of plugins, reports of
/// `bench`, and redirected output. Backups are always private, because they contain the data directory.
#[cfg(unix)]
fn creates_gateway_files(command: &Command) -> bool {
    use plugin::PluginCommand as Plugin;
    match command {
        Command::Bench(_) | Command::Config(_) | Command::ManPages { .. } => false,
        Command::Plugin(command) => !matches!(
            command,
            Plugin::New(_) | Plugin::Build(_) | Plugin::Test(_) | Plugin::Check { .. }
        ),
        _ => true,
    }
}

/// Parses the command line, runs the command and returns its exit code.
pub fn main() -> ExitCode {
    #[cfg(unix)]
    if let Some(words) = words_of_program() {
        eprintln!("{}", crate::plugins::program::become_program(words));
        return ExitCode::from(CANNOT_RUN);
    }
    #[cfg(windows)]
    crate::terminal::enable_colors();
    let Cli { global_args, command } = match Cli::try_parse() {
        Ok(cli) => cli,
        // This includes --help and --version, which clap prints to standard output.
        Err(error) => return print_usage(error),
    };
    #[cfg(unix)]
    if creates_gateway_files(&command) {
        rustix::process::umask(rustix::fs::Mode::from_raw_mode(0o077));
    }
    if matches!(command, Command::Run(_) | Command::Doctor(_)) {
        crate::upstream::relays::proxy_environment::prepare_for_libraries();
    }
    dispatch(command, &global_args)
        .err()
        .map_or(ExitCode::SUCCESS, |failure| failure.report().into())
}

/// Prints the help, or what is wrong with the command line.
fn print_usage(error: clap::Error) -> ExitCode {
    if let Some(answer) = guesses::answer(&error) {
        eprintln!("{answer}");
        return ExitCode::from(USAGE);
    }

    if error.to_string().contains("nsec1") {
        eprintln!("one argument is a secret key; no command needs your nsec, so use your npub");
        return ExitCode::from(USAGE);
    }

    // Parsed again, so that other commands do not spend time on the layout of the help.
    let wants_all = std::env::args_os().any(|word| word == "--help" || word == "help");
    let layout = if wants_all { help::with_groups } else { help::with_daily_commands };
    let error = layout(Cli::command()).try_get_matches().err().unwrap_or(error);
    let code = u8::try_from(error.exit_code()).unwrap_or(USAGE);
    // It fails when the terminal has been closed; then the error cannot be shown.
    let _ = error.print();
    ExitCode::from(code)
}

fn dispatch(command: Command, global: &GlobalArgs) -> Outcome {
    match command {
        Command::Run(args) => run::run(global.sources(args.overrides), args.after_restore),
        Command::Demo => demo::run(global),
        Command::Autostart(command) => autostart::run(command, global),
        Command::Status(args) => status::run(&args, global),
        Command::Problem(command) => problem::run(command, global),
        Command::Open(args) => open::run(&args, global),
        Command::Peers(output) => show(&Peers {}, output, global),
        Command::Topic(command) => topic::run(command, global),
        Command::Where(args) => args.run(global),
        Command::Waiting(output) => show(&Waiting {}, output, global),
        Command::Share(args) => args.run(global),
        Command::Owner(command) => owner::run(command, global),
        Command::Access(command) => access::run(command, global),
        Command::Phone(command) => phone::run(command, global),
        Command::Inbox(command) => owner::inbox(command, global),
        Command::Lists(args) => owner::lists(args, global),
        Command::Timeline(command) => timeline::run(command, global),
        Command::Upstream(command) => upstream::run(command, global),
        Command::Plugin(command) => plugin::run(command, global),
        Command::Review(command) => review::run(command, global),
        Command::Refused(args) => refused::run(&args, global),
        Command::Hide(args) => args.run(global),
        Command::Unhide(args) => args.run(global),
        Command::Hidden(args) => args.run(global),
        Command::Ban(args) => args.run(Ban, global),
        Command::Unban(args) => args.run(Unban, global),
        Command::Banned(output) => show(&Banned {}, output, global),
        Command::Allow(args) => args.run(Allow, global),
        Command::Unallow(args) => bans::RuleArgs::from(args).run(Unallow, global),
        Command::Import(args) => import::import(args, global),
        Command::Export(args) => events::export(&args, global),
        Command::Scan(args) => events::scan(&args, global),
        Command::Delete(args) => delete::run(args, global),
        Command::Retention(args) => retention::run(&args, global),
        Command::Sync(args) => sync::run(args, global),
        Command::Backup(args) => backup::backup(args, global),
        Command::Restore(args) => backup::restore(args, global),
        Command::CanRetire(output) => topic::can_retire(output, global),
        Command::Repair(output) => repair::run(output, global),
        Command::Doctor(args) => doctor::run(&global.load(args.command)?, args.output),
        Command::Bench(args) => {
            if proxy::of_command(&args.url, global)?.is_some() {
                return Err(Failure::usage(
                    "bench connects only directly; add the host to NO_PROXY",
                ));
            }
            print(&bench::run(args, global.data_dir.clone()).map_err(Failure::other)?)
        }
        Command::Completions { shell } => manuals::completions(shell),
        Command::ManPages { folder } => manuals::man_pages(&folder),
        Command::Config(ConfigCommand::Show(args)) => {
            print(&config::show(&global.load(args.overrides)?))
        }
        Command::Config(ConfigCommand::Default) => print(config::DEFAULT_TOML),
        Command::Config(ConfigCommand::Set(args)) => config_set::set(&args, global),
        Command::Config(ConfigCommand::Unset(args)) => config_set::unset(&args, global),
        Command::Config(ConfigCommand::Reload(output)) => show(&ConfigReload {}, output, global),
        Command::Config(ConfigCommand::Path) => {
            print(&match global.sources(Overrides::default()).path() {
                Some(path) if path.exists() => format!("{}\n", path.display()),
                Some(path) => format!("{} (there is no such file)\n", path.display()),
                None => "none: this user has no home directory\n".to_owned(),
            })
        }
    }
}
