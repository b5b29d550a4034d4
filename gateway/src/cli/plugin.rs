//! `nostr-gateway plugin`: manages plugins.
//!
//! These commands change the plugins folder and the file with the grants, which a gateway watches. A running
//! gateway rescans them at once on request, and provides the status of the plugins.

mod build;
mod describe;
mod scaffold;
mod sdk;
mod test;

use std::{
    path::{Path, PathBuf},
    process::ExitCode,
};

use clap::{Args, Subcommand};
use serde_json::{Value, json};

use super::{
    GlobalArgs, Output, Overrides, USAGE,
    control::{self, ControlError},
    json_fields::{list, text},
    print, sources,
};
use crate::{
    admin::api::Command,
    audit::{Actor, Audit},
    config,
    permissions::Trust,
    plugins::{
        self,
        package::{
            grant_changes::{self, GrantChange},
            grants::{Grants, listed},
            install::{self, Package},
            manifest::Capability,
        },
    },
    store,
};

pub(super) use describe::table_of;
use describe::{requirements, shown, state};

#[derive(Debug, Args)]
pub struct PluginArgs {
    #[command(subcommand)]
    pub command: PluginCommand,
}

#[derive(Debug, Subcommand)]
pub enum PluginCommand {
    /// List plugins in evaluation order, with their status
    List(Output),
    /// Show details of a plugin
    Show(Plugin),
    /// Install a plugin
    ///
    /// Compiles and starts it first and shows the capabilities it needs. log, config and clock are always
    /// allowed; allow others with --grant. Programs are not sandboxed and start only with --grant program.
    Add {
        /// A shipped plugin (blocklist, rate-limit, rotate-by-age, topic-router, web-of-trust), a plugin's
        /// folder, or a component (.wasm) that contains its manifest or has it in the same folder
        #[arg(value_name = "PATH")]
        path: PathBuf,
        /// Allow these capabilities, e.g. kv,lookup
        #[arg(long, value_name = "NAMES", value_delimiter = ',', value_parser = capability)]
        grant: Vec<Capability>,
        /// Replace the installed plugin with this id, and keep its [config]. The old version is kept as
        /// .ID.previous in the plugins folder
        #[arg(long)]
        replace: bool,
        /// With --replace, use the [config] of the new version
        #[arg(long, requires = "replace")]
        reset_config: bool,
        #[command(flatten)]
        output: Output,
    },
    /// Remove a plugin with its configuration, grants and stored data
    Remove {
        #[command(flatten)]
        plugin: Plugin,
        /// Keep its stored data, in case it is installed again
        #[arg(long)]
        keep_data: bool,
    },
    /// Enable a plugin, or end its quarantine
    Enable {
        #[command(flatten)]
        plugin: Plugin,
        /// Also allow these capabilities, e.g. kv,lookup
        #[arg(long, value_name = "NAMES", value_delimiter = ',', value_parser = capability)]
        grant: Vec<Capability>,
    },
    /// Disable a plugin: it no longer checks events
    Disable(Plugin),
    /// Check that a plugin compiles and starts, without installing it
    ///
    /// Exit code 1: it does not start. Programs are not started, because they are not sandboxed.
    Check {
        /// The plugin's folder, or a component (.wasm) that contains its manifest or has it in the same
        /// folder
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
    /// Writes the component next to plugin.toml. Rust needs cargo and the target wasm32-unknown-unknown, or
    /// the source of the standard library (rust-src). For JavaScript, npm runs the package's build script;
    /// for Python, the packages in requirements.txt are installed into the folder venv.
    Build(build::BuildArgs),
    /// Run a plugin on a file of events, without installing it
    ///
    /// Runs with the gateway's sandbox, scope and limits, and with all capabilities granted. The clock is set
    /// to the time of each event. Exit code 1: the output differs from the golden file, or, without one, a
    /// call failed.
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

pub(super) fn run(args: PluginArgs, global_args: GlobalArgs) -> ExitCode {
    // These commands need no data directory.
    match &args.command {
        PluginCommand::Check { path, output } => return print_result(check(path), *output),
        PluginCommand::New(args) => return print_result(scaffold::new(args), args.output),
        PluginCommand::Build(args) => return print_result(build::build(args), args.output),
        PluginCommand::Test(args) => return test::test(args),
        _ => {}
    }
    let place = match PluginDirs::find(global_args) {
        Ok(place) => place,
        Err(code) => return code,
    };
    match args.command {
        PluginCommand::List(output) => print_result(place.list(), output),
        PluginCommand::Show(Plugin { id, output }) => print_result(place.show(&id), output),
        PluginCommand::Add { path, grant, replace, reset_config, output } => {
            print_result(place.add(&path, &grant, replace, reset_config), output)
        }
        PluginCommand::Remove { plugin: Plugin { id, output }, keep_data } => {
            print_result(place.remove(&id, keep_data), output)
        }
        PluginCommand::Enable { plugin: Plugin { id, output }, grant } => {
            print_result(place.enable(&id, &grant), output)
        }
        PluginCommand::Disable(Plugin { id, output }) => print_result(place.disable(&id), output),
        PluginCommand::Check { .. }
        | PluginCommand::New(_)
        | PluginCommand::Build(_)
        | PluginCommand::Test(_) => ExitCode::SUCCESS,
    }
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

fn print_result(result: Result<CommandOutput, CommandFailure>, output: Output) -> ExitCode {
    match result {
        Ok(done) if output.json => print(&format!("{}\n", done.json)),
        Ok(done) => print(&done.text),
        Err(CommandFailure(why)) => {
            eprintln!("{why}");
            ExitCode::FAILURE
        }
    }
}

/// The plugins folder and the data directory.
struct PluginDirs {
    dir: PathBuf,
    data_dir: PathBuf,
    /// The running gateway's reply to `PluginList`, if there is a gateway.
    running: Option<Value>,
}

impl PluginDirs {
    fn find(global_args: GlobalArgs) -> Result<Self, ExitCode> {
        let place = Self::look_up(global_args)?;
        // It can be outside the data directory (plugins.dir).
        Trust::in_directory(&place.data_dir).check(&place.dir).map_err(|insecure| {
            eprintln!("the plugins folder {} is not safe to use: {insecure}", place.dir.display());
            ExitCode::FAILURE
        })?;
        Ok(place)
    }

    fn look_up(global_args: GlobalArgs) -> Result<Self, ExitCode> {
        let data_dir = control::data_dir(global_args.clone())?;
        match control::ask(&data_dir, &Command::PluginList, drop) {
            Ok(answer) => {
                let dir = PathBuf::from(text(&answer["dir"]));
                return Ok(Self { dir, data_dir, running: Some(answer) });
            }
            Err(ControlError::NotRunning(_)) => {}
            Err(failure) => return Err(failure.report()),
        }
        let loaded =
            config::load(&sources(global_args, Overrides::default())).map_err(|errors| {
                eprintln!("{errors}");
                ExitCode::from(USAGE)
            })?;
        let (dir, _) = plugins::dir(&loaded.config.plugins, &data_dir);
        Ok(Self { dir, data_dir, running: None })
    }

    fn granted(&self) -> Result<Grants, CommandFailure> {
        Ok(Grants::read(&self.data_dir)?)
    }

    /// Sends a command to the running gateway.
    fn ask(&self, command: &Command) -> Result<Value, CommandFailure> {
        Ok(control::ask(&self.data_dir, command, drop)?)
    }

    fn list(&self) -> Result<CommandOutput, CommandFailure> {
        let plugins = match &self.running {
            Some(answer) => answer["plugins"].clone(),
            None => json!(install::list(&self.dir, &self.granted()?)?),
        };
        let mut message = match list(&plugins) {
            [] => format!("there is no plugin in {}\n", self.dir.display()),
            plugins => table_of(plugins),
        };
        if self.running.is_none() {
            message.push_str(&format!(
                "\nno gateway is running in {}: these are the plugins in {}\n",
                self.data_dir.display(),
                self.dir.display()
            ));
        }
        let running = self.running.is_some();
        let json = json!({ "running": running, "dir": self.dir, "plugins": plugins });
        Ok(CommandOutput { json, text: message })
    }

    fn show(&self, id: &str) -> Result<CommandOutput, CommandFailure> {
        let plugin = match &self.running {
            Some(_) => self.ask(&Command::PluginShow { id: id.to_owned() })?,
            None => {
                let plugins = install::list(&self.dir, &self.granted()?)?;
                let found = plugins.into_iter().find(|plugin| plugin["id"] == id);
                found.ok_or_else(|| self.unknown(id))?
            }
        };
        let mut message = shown(&plugin);
        if self.running.is_none() {
            let data_dir = self.data_dir.display();
            message.push_str(&format!("\nno gateway is running in {data_dir}\n"));
        }
        Ok(CommandOutput { json: plugin, text: message })
    }

    fn add(
        &self,
        path: &Path,
        grant: &[Capability],
        replace: bool,
        reset_config: bool,
    ) -> Result<CommandOutput, CommandFailure> {
        let mut package = Package::read(path)?;
        let id = package.manifest.id.clone();
        let mut granted = self.granted()?;
        granted.allow(&id, grant);
        let requirements = requirements(&package.described(&granted));
        let missing = granted.missing(&id, &package.manifest.capabilities);
        if !missing.is_empty() {
            let missing = listed(&missing);
            let why = if package.manifest.is_program() {
                "it is a program and would not be sandboxed. If you trust it"
            } else {
                "it needs extra capabilities. To allow them"
            };
            return Err(CommandFailure(format!(
                "{requirements}\nnot installed: {why}, add it with --grant {missing}"
            )));
        }
        let unfit = |error: &dyn std::error::Error| {
            CommandFailure(format!(
                "with the installed [config], {error}\nedit it, or use --reset-config"
            ))
        };
        let is_kept = replace
            && !reset_config
            && package.keep_config(&self.dir).map_err(|error| unfit(&error))?;
        package.check().map_err(|error| if is_kept { unfit(&error) } else { error.into() })?;
        let kept = if is_kept {
            "kept the installed [config]; --reset-config uses the new one\n"
        } else {
            ""
        };
        let was_dry_run = self.show(&id).is_ok_and(|installed| installed.json["dry_run"] == true);
        let ended = if was_dry_run && !package.manifest.dry_run {
            "the dry run has ended: verdicts take effect\n"
        } else {
            ""
        };
        let version = package.manifest.version.to_string();
        let folder = package.install(&self.dir, replace)?;
        let details = json!({ "id": id, "version": version, "from": path.to_string_lossy(), "replace": replace });
        Audit::new(&self.data_dir).record(Actor::Operator, "plugin_add", details);
        self.change(&id, GrantChange::Enable(grant))?;
        let message = format!("{requirements}\ninstalled in {}\n{kept}{ended}", folder.display());
        self.after(&id, Some(&folder), message)
    }

    fn remove(&self, id: &str, keep_data: bool) -> Result<CommandOutput, CommandFailure> {
        let folder = install::remove(&self.dir, id)?;
        let details = json!({ "id": id, "keep_data": keep_data });
        Audit::new(&self.data_dir).record(Actor::Operator, "plugin_remove", details);
        self.change(id, GrantChange::Forget)?;
        self.rescan(Some(&folder))?;
        if !keep_data {
            match &self.running {
                Some(_) => drop(self.ask(&Command::PluginForget { id: id.to_owned() })?),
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
        if self.running.is_some() {
            self.rescan(None)?;
            let lifted = self.ask(&Command::PluginLift { id: id.to_owned() })?;
            if lifted["lifted"] == true {
                message.push_str("its quarantine has ended\n");
            }
        }
        self.after(id, None, message)
    }

    fn disable(&self, id: &str) -> Result<CommandOutput, CommandFailure> {
        self.require(id)?;
        self.change(id, GrantChange::Disable)?;
        self.after(id, None, format!("{id} is disabled and no longer checks events\n"))
    }

    fn change(&self, id: &str, change: GrantChange<'_>) -> Result<(), CommandFailure> {
        Ok(grant_changes::change(&self.data_dir, Actor::Operator, id, change)?)
    }

    fn require(&self, id: &str) -> Result<(), CommandFailure> {
        match install::find(&self.dir, id)? {
            Some(_) => Ok(()),
            None => Err(self.unknown(id)),
        }
    }

    fn unknown(&self, id: &str) -> CommandFailure {
        CommandFailure(format!("there is no plugin {id} in {}", self.dir.display()))
    }

    /// Tells the running gateway, if there is one, to rescan the plugins.
    fn rescan(&self, folder: Option<&Path>) -> Result<Option<Value>, CommandFailure> {
        if self.running.is_none() {
            return Ok(None);
        }
        let name = folder.and_then(Path::file_name).map(|name| name.to_string_lossy().into_owned());
        self.ask(&Command::PluginLook { folder: name }).map(Some)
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
            let text = format!(
                "{message}no gateway is running in {}; takes effect at the next start\n",
                self.data_dir.display()
            );
            return Ok(CommandOutput { json: json!({ "id": id, "running": false }), text });
        };
        let plugin = list(&answer["plugins"]).iter().find(|plugin| plugin["id"] == id);
        let Some(plugin) = plugin else {
            return Err(CommandFailure(format!(
                "{message}but the running gateway does not find it"
            )));
        };
        let state = state(plugin);
        if !plugin["state"]["broken"].is_null() || !plugin["update"].is_null() {
            return Err(CommandFailure(format!(
                "{message}but in the running gateway it is {state}"
            )));
        }
        let json = json!({ "id": id, "running": true, "state": plugin["state"] });
        Ok(CommandOutput { json, text: format!("{message}in the running gateway it is {state}\n") })
    }
}

/// Joins a folder and a file name, without a leading `./`.
fn in_folder(folder: &Path, name: &str) -> PathBuf {
    if folder == Path::new(".") { PathBuf::from(name) } else { folder.join(name) }
}

fn check(path: &Path) -> Result<CommandOutput, CommandFailure> {
    let package = Package::read(path)?;
    let described = package.described(&Grants::default());
    let outcome = if package.manifest.is_program() {
        package.check_program()?;
        "not started, because programs are not sandboxed; plugin add starts it"
    } else {
        package.check()?;
        "it starts"
    };
    let text = format!("{}\n{outcome}\n", requirements(&described));
    Ok(CommandOutput { json: described, text })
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
