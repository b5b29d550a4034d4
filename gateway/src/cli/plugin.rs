//! `nostr-gateway plugin`: manages plugins.
//!
//! These commands change the plugins folder and the file with the grants, which a gateway watches. A running
//! gateway rescans them at once on request, and provides the status of the plugins.

mod apply;
mod build;
mod pack;
mod scaffold;
mod sdk;
mod settings;
mod test;
mod versions;

use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use serde_json::{Value, json};

use super::{Failure, GlobalArgs, Outcome, Output, PreviewFlags, Session, logging, session};
use crate::{
    audit::Actor,
    commands::{
        hiding::Hidden,
        plugin::{
            PluginForget, PluginLift, PluginList, PluginLog, PluginRescan, PluginShow, Plugins,
            choices::VersionChange, details, removal, requirements,
            settings::compile_cache_of_author, state, table_of,
        },
        preview::Preview,
    },
    permissions::Trust,
    pipeline::sending::KeptBackCause,
    plugins::{
        self, CompileCache, ManifestSummary, PluginDetails, PluginState,
        package::{
            grant_changes::{self, GrantChange},
            grants::{Grants, listed},
            install::Package,
            installed,
            manifest::{self, Capability, Manifest},
            sources,
        },
    },
    plural::pluralize,
    store, terminal,
};

#[derive(Debug, Subcommand)]
pub enum PluginCommand {
    /// List plugins in evaluation order, with their status
    List(Output),
    /// Show details of a plugin
    Show(Plugin),
    /// Install a plugin
    ///
    /// Compiles and starts it first and shows the capabilities it needs. log, config, clock, facts and jobs
    /// are always allowed; allow others with --grant. These need a grant, for example: queries (check what clients
    /// read), downloads (URLs that you set), http or http:HOST (send requests), and private-data (see private
    /// events despite http). Programs are not sandboxed and start only with --grant program.
    Add(versions::AddArgs),
    /// Bring shipped plugins up to date, with your settings and choices
    Update {
        /// The plugin's id [default: all that are outdated]
        id: Option<String>,
        #[command(flatten)]
        output: Output,
    },
    /// Go back to the version that an update or --replace has replaced, with your present settings and choices
    Rollback(Plugin),
    /// Choose a plugin's scope, order, limits, failure mode or shadow mode. New versions keep these
    Set(settings::SetArgs),
    /// Show what a plugin has refused or hidden, or would have, with its output and failures
    ///
    /// The running gateway keeps the last 1,000 verdicts, failures and lines of output.
    Log {
        #[command(flatten)]
        command: PluginLog,
        /// Print only the events, for `plugin test --events`
        #[arg(long, conflicts_with = "json")]
        events: bool,
        #[command(flatten)]
        output: Output,
    },
    /// Show or change the settings of a plugin
    ///
    /// Checks the values against the plugin's schema, and that it starts with them. Keeps the comments in
    /// its plugin.toml. No restart is needed. Exit code 2: a value is not allowed.
    Config(settings::ConfigArgs),
    /// Remove a plugin with its configuration, grants and stored data
    Remove {
        #[command(flatten)]
        plugin: Plugin,
        /// Keep its stored data, in case it is installed again
        #[arg(long)]
        keep_data: bool,
        /// Only say what would be destroyed
        #[arg(long)]
        dry_run: bool,
    },
    /// Enable a plugin, or end its quarantine
    Enable {
        #[command(flatten)]
        plugin: Plugin,
        /// Also allow these capabilities, e.g. kv,lookup
        #[arg(long, value_name = "NAMES", value_delimiter = ',', value_parser = capability)]
        grant: Vec<Capability>,
    },
    /// Disable a plugin: it no longer checks events, and what it hid is shown again
    Disable(Plugin),
    /// Run a plugin over the stored events, and hide those that it would refuse
    ///
    /// Shows what it would hide first, and asks if there is a terminal. Events of owners are never hidden.
    /// Disabling or removing the plugin undoes it. With or without a running gateway. Exit code 2: not
    /// confirmed.
    Apply(apply::ApplyArgs),
    /// Check that a plugin compiles and starts, without installing it
    ///
    /// Exit code 1: it does not start. Programs are not started, because they are not sandboxed.
    Check {
        /// The plugin's folder, a package (.tar.gz), or a component (.wasm) that contains its manifest or
        /// has it in the same folder
        #[arg(value_name = "PATH", default_value = ".")]
        path: PathBuf,
        #[command(flatten)]
        output: Output,
    },
    /// Create a plugin project with tests and examples
    ///
    /// The folder sdk contains the source of the SDK in the version that fits this gateway.
    New(scaffold::NewArgs),
    /// Build a plugin from its source
    ///
    /// Writes the component next to plugin.toml. Rust needs cargo and the target wasm32-wasip2; without
    /// it, the build has no WASI. For JavaScript, npm runs the package's build script;
    /// for Python, the packages in requirements.txt are installed into the folder venv.
    Build(build::BuildArgs),
    /// Pack a plugin into one file for `plugin add`, and print its SHA-256
    ///
    /// Checks that it starts, and writes ID-VERSION.tar.gz into its folder, with the manifest, the component, the
    /// schema and the folder data (at most 2,000 files and 64 MiB, without links and hidden files). The same
    /// files give the same hash. Programs cannot be packed.
    Pack {
        /// The plugin's folder
        #[arg(value_name = "PATH", default_value = ".")]
        path: PathBuf,
        #[command(flatten)]
        output: Output,
    },
    /// Run a plugin on a file of events, without installing it
    ///
    /// Runs the gateway's own code on a temporary store, with only this plugin, all its capabilities, and no
    /// network. That includes jobs, the timer and later hiding. The clock is set to the time of each event. Exit
    /// code 1: the output differs from the golden file, or, without one, a call failed.
    Test(test::TestArgs),
}

#[derive(Debug, Clone, Args)]
pub struct Plugin {
    /// The plugin's id, as shown by `plugin list`
    #[arg(value_name = "ID")]
    pub id: String,
    #[command(flatten)]
    pub output: Output,
}

fn capability(name: &str) -> Result<Capability, String> {
    Capability::parse(name).ok_or_else(|| {
        let names = listed(Capability::ALL).replace(',', ", ");
        format!("unknown capability {name:?}; allowed: {names}")
    })
}

impl PluginCommand {
    /// The commands that may compile a plugin show the progress, unless a program reads their output.
    fn init_logging(&self) -> Outcome {
        let result = match self {
            Self::Test(args) => logging::init_for_plugin_test(!args.output.json),
            Self::Add(versions::AddArgs { output, .. })
            | Self::Update { output, .. }
            | Self::Rollback(Plugin { output, .. })
            | Self::Set(settings::SetArgs { plugin: Plugin { output, .. }, .. })
            | Self::Config(settings::ConfigArgs { plugin: Plugin { output, .. }, .. })
            | Self::Check { output, .. }
            | Self::Pack { output, .. }
                if !output.json =>
            {
                logging::init_for_compiling()
            }
            _ => Ok(()),
        };
        result.map_err(|error| Failure::other(error.to_string()))
    }
}

pub(super) fn run(command: PluginCommand, global: &GlobalArgs) -> Outcome {
    command.init_logging()?;
    let dirs = || PluginDirs::find(global);
    let cache = || compile_cache_of_author(session::data_dir(global).ok().as_deref());

    let (result, output) = match command {
        PluginCommand::List(output) => (dirs()?.list(), output),
        PluginCommand::Show(Plugin { id, output }) => (dirs()?.show(&id), output),
        PluginCommand::Add(args) => (dirs()?.add(&args, global), args.output),
        PluginCommand::Update { id: Some(id), output } => {
            (dirs()?.change_version(&id, VersionChange::Update), output)
        }
        PluginCommand::Update { id: None, output } => (dirs()?.update_all(), output),
        PluginCommand::Rollback(Plugin { id, output }) => {
            (dirs()?.change_version(&id, VersionChange::Rollback), output)
        }
        PluginCommand::Set(args) => return settings::choose(&args, &dirs()?),
        PluginCommand::Log { command, events: false, output } => {
            return super::output::show(&command, output, global);
        }
        PluginCommand::Log { command, .. } => {
            let entries =
                Session::open_for::<PluginLog>(global)?.ask(&command)?.entries.into_iter();
            return super::output::print(&String::from_iter(
                entries.filter_map(|entry| Some(format!("{}\n", entry.case?))),
            ));
        }
        PluginCommand::Config(args) => return settings::run(&args, &dirs()?),
        PluginCommand::Remove { plugin, keep_data, dry_run } => {
            let dirs = dirs()?;
            let flags = PreviewFlags { dry_run, output: plugin.output };
            if !flags.announce(&dirs.preview_of_removal(&plugin.id, keep_data))? {
                return Ok(());
            }
            (dirs.remove(&plugin.id, keep_data), plugin.output)
        }
        PluginCommand::Enable { plugin, grant } => {
            (dirs()?.enable(&plugin.id, &grant), plugin.output)
        }
        PluginCommand::Disable(Plugin { id, output }) => (dirs()?.disable(&id), output),
        PluginCommand::Apply(args) => return apply::apply(args, global),
        PluginCommand::Check { path, output } => (check(&path, &cache()), output),
        PluginCommand::New(args) => (scaffold::new(&args), args.output),
        PluginCommand::Build(args) => (build::build(&args), args.output),
        PluginCommand::Pack { path, output } => (pack::pack(&path, &cache()), output),
        PluginCommand::Test(args) => return test::test(&args, &cache()),
    };
    let CommandOutput { json, text } = result.map_err(|CommandFailure(why)| Failure::other(why))?;
    output.print(json, || text)
}

/// The result of a command, as JSON and as text.
struct CommandOutput {
    json: Value,
    text: String,
}

/// Why a command failed.
struct CommandFailure(String);

impl<E: std::error::Error> From<E> for CommandFailure {
    fn from(error: E) -> Self {
        Self(error.to_string())
    }
}

/// The plugins folder and the data directory.
struct PluginDirs {
    dir: PathBuf,
    data_dir: PathBuf,
    /// The running gateway, if there is one.
    running: Option<Session>,
}

impl PluginDirs {
    fn find(global: &GlobalArgs) -> Outcome<Self> {
        let data_dir = session::data_dir(global)?;
        let session = Session::connect(data_dir.clone())?;
        let (dir, running) = match session.ask(&PluginList {}) {
            Err(Failure::NotRunning(_)) => {
                (plugins::dir(&global.load_stopped()?.config.plugins, &data_dir).0, None)
            }
            reply => (reply?.dir, Some(session)),
        };
        // It can be outside the data directory (plugins.dir).
        Trust::in_directory(&data_dir).check(&dir).map_err(|insecure| {
            Failure::other(format!(
                "the plugins folder {} is not safe to use: {insecure}",
                dir.display()
            ))
        })?;
        Ok(Self { dir, data_dir, running })
    }

    fn granted(&self) -> Result<Grants, CommandFailure> {
        Ok(Grants::read(&self.data_dir)?)
    }

    fn list(&self) -> Result<CommandOutput, CommandFailure> {
        let (dir, data_dir) = (self.dir.display(), self.data_dir.display());
        let (json, plugins, remark) = match &self.running {
            Some(session) => {
                let plugins = session.ask(&PluginList {})?.plugins;
                (json!(plugins), plugins, String::new())
            }
            None => {
                let plugins = installed::list(&self.dir, &self.granted()?)?;
                let remark = format!(
                    "\nno gateway is running in {data_dir}: these are the plugins in {dir}\n"
                );
                (json!(plugins), plugins.into_iter().map(|plugin| plugin.summary).collect(), remark)
            }
        };
        plugins.iter().for_each(|plugin| self.warn_of_stale_build(&plugin.id));

        let text = if plugins.is_empty() {
            format!("there is no plugin in {dir}\n")
        } else {
            table_of(&plugins)
        };
        let json = json!({ "running": self.running.is_some(), "dir": self.dir, "plugins": json });
        Ok(CommandOutput { json, text: text + &remark })
    }

    /// An author may develop a plugin inside the plugins folder, or link to it from there.
    fn warn_of_stale_build(&self, id: &str) {
        let Ok(Some(folder)) = installed::find(&self.dir, id) else { return };
        let Ok(manifest) = Manifest::read(&folder.join(manifest::FILE_NAME)) else { return };
        if !manifest.is_program() {
            warn_of_stale_build(sources::stale_build(&folder.join(manifest.file)).as_deref());
        }
    }

    fn details(&self, id: &str) -> Result<PluginDetails, CommandFailure> {
        if let Some(session) = &self.running {
            return Ok(session.ask(&PluginShow { id: id.to_owned() })?);
        }
        let mut plugins = installed::list(&self.dir, &self.granted()?)?.into_iter();
        plugins.find(|plugin| plugin.summary.id == id).ok_or_else(|| self.unknown(id))
    }

    fn show(&self, id: &str) -> Result<CommandOutput, CommandFailure> {
        let plugin = self.details(id)?;
        self.warn_of_stale_build(id);

        let mut text = details(&plugin);
        if self.running.is_none() {
            text += &format!("\nno gateway is running in {}\n", self.data_dir.display());
        }
        Ok(CommandOutput { json: json!(plugin), text })
    }

    fn preview_of_removal(&self, id: &str, keep_data: bool) -> Preview {
        let Ok(Some(folder)) = installed::find(&self.dir, id) else { return Preview::default() };
        removal::preview(&folder, keep_data)
    }

    fn remove(&self, id: &str, keep_data: bool) -> Result<CommandOutput, CommandFailure> {
        let hidden = self.count_hidden(id);
        if self.is_locked_by_program(id) {
            self.change(id, GrantChange::Disable)?;
            self.rescan(None)?;
        }
        if installed::has_shadow(&self.dir, id) {
            self.remove(&installed::shadow_id(id), false)?;
        }
        let folder = removal::uninstall(&self.dir, &self.data_dir, Actor::Operator, id, keep_data)
            .map_err(|failure| CommandFailure(failure.error))?;
        self.show_hidden(id, hidden);
        self.rescan(Some(&folder))?;
        if !keep_data {
            removal::delete_downloads(&self.data_dir, id);
            match &self.running {
                Some(session) => drop(session.ask(&PluginForget { id: id.to_owned() })?),
                None => store::forget_plugin(&self.data_dir, id)?,
            }
        }
        let text = if keep_data {
            format!("removed {id}; its stored data is kept\n")
        } else {
            format!("removed {id}\n")
        };
        Ok(CommandOutput {
            json: json!({ "id": id, "folder": folder, "kept_data": keep_data }),
            text,
        })
    }

    fn enable(&self, id: &str, grant: &[Capability]) -> Result<CommandOutput, CommandFailure> {
        self.require(id)?;
        self.change(id, GrantChange::Enable(grant))?;
        let mut message = format!("{id} is enabled\n");
        if let Some(session) = &self.running {
            self.rescan(None)?;
            if session.ask(&PluginLift { id: id.to_owned() })?.lifted {
                message.push_str("its quarantine has ended\n");
            }
        }
        self.after(id, None, message)
    }

    fn disable(&self, id: &str) -> Result<CommandOutput, CommandFailure> {
        self.require(id)?;
        let hidden = self.count_hidden(id);
        self.change(id, GrantChange::Disable)?;
        self.show_hidden(id, hidden);
        self.after(id, None, format!("{id} is disabled and no longer checks events\n"))
    }

    fn change(&self, id: &str, change: GrantChange<'_>) -> Result<(), CommandFailure> {
        grant_changes::change(&self.data_dir, Actor::Operator, id, change)?;
        Ok(())
    }

    /// The events that a plugin hides in the running gateway.
    fn count_hidden(&self, id: &str) -> u64 {
        let list =
            Hidden { topic: None, plugin: Some(id.to_owned()), limit: Some(1), before: None };
        self.running
            .as_ref()
            .and_then(|session| session.ask(&list).ok())
            .map_or(0, |list| list.total)
    }

    /// Says what becomes of the events that a plugin has kept out, now that it is off.
    fn show_hidden(&self, id: &str, mut hidden: u64) {
        // The next start would not notice it if the plugin is enabled or added again by then.
        if self.running.is_none() {
            match store::undo_hiding(&self.data_dir, id) {
                Ok(events) => hidden = events,
                Err(error) => eprintln!(
                    "warning: what {id} has hidden is shown only at the next start: {error}"
                ),
            }
        }

        let shown = pluralize(hidden, "hidden event is", "hidden events are");
        let shown = if hidden > 0 { format!("{shown} shown again; ") } else { String::new() };
        let command = KeptBackCause::Plugin(id.to_owned()).command();
        eprintln!(
            "{shown}what it has hidden or rejected is kept back from relays until you run `{command}`"
        );
    }

    /// Windows cannot rename or delete the working directory of a process.
    fn is_locked_by_program(&self, id: &str) -> bool {
        cfg!(windows)
            && self.details(id).is_ok_and(|PluginDetails { summary, .. }| {
                !summary.sandboxed && matches!(summary.state, PluginState::Ready { .. })
            })
    }

    fn require(&self, id: &str) -> Result<(), CommandFailure> {
        match installed::find(&self.dir, id)? {
            Some(_) => Ok(()),
            None => Err(self.unknown(id)),
        }
    }

    fn unknown(&self, id: &str) -> CommandFailure {
        CommandFailure(format!("there is no plugin {id} in {}", self.dir.display()))
    }

    /// Tells the running gateway, if there is one, to rescan the plugins.
    fn rescan(&self, folder: Option<&Path>) -> Result<Option<Plugins>, CommandFailure> {
        let Some(session) = &self.running else { return Ok(None) };
        let name = folder.and_then(Path::file_name).map(|name| name.to_string_lossy().into_owned());
        Ok(Some(session.ask(&PluginRescan { folder: name })?))
    }

    /// Returns the result of a change with the plugin's state in the running gateway. Fails if the plugin
    /// does not run there.
    fn after(
        &self,
        id: &str,
        folder: Option<&Path>,
        message: String,
    ) -> Result<CommandOutput, CommandFailure> {
        let Some(answer) = self.rescan(folder)? else {
            let passes_all = self.details(id).ok().and_then(|plugin| plugin.summary.passes_all);
            let message = message + &passes_all.map(|why| why + "\n").unwrap_or_default();
            let text = format!(
                "{message}no gateway is running in {}; takes effect at the next start\n",
                self.data_dir.display()
            );
            return Ok(CommandOutput { json: json!({ "id": id, "running": false }), text });
        };
        let plugin = answer.plugins.iter().find(|plugin| plugin.id == id);
        let Some(plugin) = plugin else {
            return Err(CommandFailure(format!(
                "{message}but the running gateway does not find it"
            )));
        };
        let state = state(plugin);
        if matches!(plugin.state, PluginState::Broken { .. }) || plugin.update.is_some() {
            return Err(CommandFailure(format!(
                "{message}but in the running gateway it is {state}"
            )));
        }
        let json = json!({ "id": id, "running": true, "state": plugin.state });
        Ok(CommandOutput { json, text: format!("{message}in the running gateway it is {state}\n") })
    }
}

/// Joins a folder and a file name, without a leading `./`.
fn in_folder(folder: &Path, name: &str) -> PathBuf {
    if folder == Path::new(".") { PathBuf::from(name) } else { folder.join(name) }
}

/// Reads a plugin that is not installed, and warns if it was built before the last edit.
fn read_package(path: &Path, cache: &CompileCache) -> Result<Package, CommandFailure> {
    let mut package = Package::read(path)?;
    package.cache = cache.clone();
    warn_of_stale_build(package.stale_build.as_deref());
    Ok(package)
}

fn warn_of_stale_build(warning: Option<&str>) {
    if let Some(warning) = warning {
        eprintln!("warning: {}", terminal::escape(warning));
    }
}

fn check(path: &Path, cache: &CompileCache) -> Result<CommandOutput, CommandFailure> {
    let package = read_package(path, cache)?;
    let described = ManifestSummary::new(&package.manifest, &Grants::default());
    let outcome = if package.manifest.is_program() {
        package.check_program()?;
        "not started, because programs are not sandboxed; plugin add starts it"
    } else {
        package.check()?;
        "it starts"
    };
    let text = format!("{}{outcome}\n", requirements(&described));
    Ok(CommandOutput { json: json!(described), text })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unknown_capabilities_are_refused() {
        assert!(capability("log").is_ok());
        let error = capability("net").unwrap_err();
        assert!(error.contains("\"net\"") && error.contains("log, config, clock"), "{error}");
    }
}
