//! `nostr-gateway plugin add`, `update` and `rollback`.

use std::path::PathBuf;

use clap::Args;
use serde_json::json;

use super::{
    CommandFailure, CommandOutput, GlobalArgs, Output, PluginDirs, capability, pack,
    warn_of_stale_build,
};
use crate::{
    audit::{Actor, Audit},
    commands::{
        format::escaped,
        plugin::{
            choices::{self, NewVersion, VersionChange},
            requirements,
            settings::compile_cache,
        },
    },
    plugins::{
        ManifestSummary,
        package::{
            grant_changes::GrantChange,
            grants::{Grants, listed},
            install::{InstallError, InstalledConfig, Package, ShadowPlace},
            installed,
            manifest::Capability,
        },
    },
};

#[derive(Debug, Args)]
pub struct AddArgs {
    /// A shipped plugin (blocklist, moderators, nip05, rate-limit, rotate-by-age, spam, topic-router,
    /// web-of-trust), a plugin's folder, the file or URL of a package (.tar.gz), or a component (.wasm) that
    /// contains its manifest or has it in the same folder
    #[arg(value_name = "PATH")]
    path: PathBuf,
    /// The package's SHA-256, as printed by `plugin pack`. Required for a URL
    #[arg(long, value_name = "HASH", value_parser = pack::parse_hash)]
    sha256: Option<String>,
    /// Allow these capabilities, e.g. kv,lookup
    #[arg(long, value_name = "NAMES", value_delimiter = ',', value_parser = capability)]
    grant: Vec<Capability>,
    /// Replace the installed plugin with this id. Keeps its [config], your choices, your files in its folder
    /// data, and a program's own files. `plugin rollback` returns to the previous version
    #[arg(long)]
    replace: bool,
    /// With --replace, use the [config] of the new version. A rollback does not bring yours back
    #[arg(long, requires = "replace")]
    reset_config: bool,
    /// Only log what it would do; see `plugin log`. A version that is live stays, and this one runs beside it as
    /// ID-shadow
    #[arg(long)]
    shadow: bool,
    #[command(flatten)]
    pub output: Output,
}

impl AddArgs {
    /// The path or URL. A URL's query is left out, because it may contain an access token.
    fn source_for_audit(&self) -> String {
        match pack::as_url(&self.path).and_then(|url| url.split_once('?')) {
            Some((without_query, _)) => without_query.to_owned(),
            None => self.path.to_string_lossy().into_owned(),
        }
    }
}

/// Describes what a package needs. Fails if some of that is not granted.
fn check_grants(package: &Package, granted: &Grants) -> Result<String, CommandFailure> {
    let manifest = &package.manifest;
    let requirements = requirements(&ManifestSummary::new(manifest, granted));
    let missing = granted.missing(&manifest.id, &manifest.capabilities);
    if missing.is_empty() {
        return Ok(requirements);
    }
    let missing = listed(&missing);
    let why = if manifest.is_program() {
        "it is a program and would not be sandboxed. If you trust it"
    } else {
        "it needs extra capabilities. To allow them"
    };
    Err(CommandFailure(format!(
        "{requirements}not installed: {why}, add it with --grant {missing}"
    )))
}

fn describe(kept: &[String]) -> String {
    if kept.is_empty() {
        String::new()
    } else {
        format!("kept the installed {}\n", escaped(&kept.join(", ")))
    }
}

impl PluginDirs {
    pub(super) fn add(
        &self,
        args: &AddArgs,
        global: &GlobalArgs,
    ) -> Result<CommandOutput, CommandFailure> {
        let mut package = pack::read(&args.path, args.sha256.as_deref(), global)?;
        warn_of_stale_build(package.stale_build.as_deref());
        let mut granted = self.granted()?;
        let main_id = package.manifest.id.clone();
        let old = if args.replace || args.shadow { self.details(&main_id).ok() } else { None };
        let mut kept = Vec::new();
        let mut was_shadow = false;
        if let Some(old) = &old {
            let config =
                if args.reset_config { InstalledConfig::Reset } else { InstalledConfig::Keep };
            kept = package.inherit(&old.folder, config)?;
            was_shadow = old.manifest.as_ref().is_some_and(|old| old.dry_run);
        }

        // Beside a live version, it is installed as ID-shadow, where it replaces any earlier shadow.
        let is_beside = args.shadow && old.is_some() && !was_shadow;
        let has_shadow = installed::has_shadow(&self.dir, &main_id);
        let replace = if is_beside { has_shadow } else { args.replace };
        let mut grant = args.grant.clone();
        if args.shadow {
            package.make_shadow(if is_beside {
                ShadowPlace::BesideLive
            } else {
                ShadowPlace::Alone
            })?;
            grant.extend_from_slice(granted.of(&main_id));
        }
        let id = package.manifest.id.clone();
        granted.allow(&id, &grant);
        let requirements = check_grants(&package, &granted)?;

        // Stopping the running program here would let events pass unchecked without the operator's knowledge.
        if replace && self.is_locked_by_program(&id) {
            return Err(CommandFailure(format!(
                "not installed: Windows cannot replace a running program. First run `nostr-gateway plugin \
                 disable {id}`; events then pass unchecked until you add it again"
            )));
        }
        package.cache = compile_cache(&self.data_dir);
        package.check().map_err(|error| {
            if kept.is_empty() { error } else { InstallError::Unfit(error.to_string()) }
        })?;
        let folder = package.install(&self.dir, replace)?;

        // The installation may have created the data directory, whose cache the gateway uses.
        package.cache = compile_cache(&self.data_dir);
        package.compile();

        let details = json!({
            "id": id,
            "version": package.manifest.version,
            "from": args.source_for_audit(),
            "replace": replace,
        });
        Audit::new(&self.data_dir).record(Actor::Operator, "plugin_add", details);
        self.change(&id, GrantChange::Enable(&grant))?;
        let mut message =
            format!("{requirements}installed in {}\n{}", folder.display(), describe(&kept));
        if has_shadow && !is_beside {
            // Removes the shadow version, because the live version was replaced.
            let keep_data = false;
            message += &self.remove(&installed::shadow_id(&id), keep_data)?.text;
        }
        if package.manifest.dry_run {
            let next = if is_beside {
                "add --replace".to_owned()
            } else {
                format!("set {id} shadow=false")
            };
            message += &format!(
                "`plugin log {id}` shows what it would do; `plugin {next}` takes it live\n"
            );
        } else if was_shadow {
            message += "the dry run has ended: verdicts take effect\n";
        }
        self.after(&id, Some(&folder), message)
    }

    pub(super) fn change_version(
        &self,
        id: &str,
        change: VersionChange,
    ) -> Result<CommandOutput, CommandFailure> {
        let folder = self.details(id)?.folder;
        let new = choices::change_version(&folder, &self.data_dir, id, change, &self.granted()?)?;
        let Some(NewVersion { version, kept, dropped }) = new else {
            return self.after(id, None, format!("{id} is up to date\n"));
        };
        let details = json!({ "id": id, "version": version });
        Audit::new(&self.data_dir).record(Actor::Operator, change.command_name(), details);
        let mut message = format!("installed {id} {version}\n{}", describe(&kept));
        if !dropped.is_empty() {
            let names = escaped(&dropped.join(", "));
            message += &format!("left out the settings that this version does not take: {names}\n");
        }
        self.after(id, Some(&folder), message)
    }

    pub(super) fn update_all(&self) -> Result<CommandOutput, CommandFailure> {
        let mut updated = Vec::new();
        let mut text = String::new();
        let plugins = installed::list(&self.dir, &self.granted()?)?;
        for plugin in plugins.iter().filter(|plugin| plugin.summary.outdated.is_some()) {
            let id = &plugin.summary.id;
            let done = self
                .change_version(id, VersionChange::Update)
                .map_err(|CommandFailure(why)| CommandFailure(format!("{text}{id}: {why}")))?;
            updated.push(done.json);
            text += &done.text;
        }
        Ok(CommandOutput {
            json: json!({ "updated": updated }),
            text: text + "all shipped plugins are up to date\n",
        })
    }
}
