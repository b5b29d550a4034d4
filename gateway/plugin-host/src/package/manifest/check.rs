//! Validates manifests.

use nostr_gateway_pipeline::{settings::checks::is_plugin_id, traits::plugins::http::parse_url};

use super::{Capability, LimitsOfCall, Manifest, ManifestError, World, limits, scope::Way};

/// Maximum number of arguments of a program, including its name, and maximum length of each.
const MAX_ARGUMENTS: usize = 64;
const MAX_ARGUMENT_BYTES: usize = 4_096;

const MAX_URLS: usize = 16;

type Checked = Result<(), ManifestError>;

fn invalid<T>(key: &'static str, message: impl Into<String>) -> Result<T, ManifestError> {
    Err(ManifestError::Value { key, message: message.into() })
}

impl Manifest {
    pub(super) fn check(&self) -> Checked {
        if !is_plugin_id(&self.id) {
            return invalid(
                "id",
                "want 1 to 64 lowercase letters, digits and hyphens, and a letter first",
            );
        }
        if semver::Version::parse(&self.version).is_err() {
            return invalid("version", "want a semantic version such as 1.0.0");
        }
        if self.applies_to.directions.is_empty() {
            return invalid(
                "applies_to.directions",
                "want at least one of \"in\", \"to-topics\", \"to-upstream\"",
            );
        }
        if self.shadow_of.is_some() && !self.dry_run {
            return invalid(
                "dry_run",
                "it runs beside another version; `plugin add --replace` takes it live",
            );
        }
        if self
            .watch
            .iter()
            .any(|name| !self.is_program() || name.starts_with('.') || name.contains(['/', '\\']))
        {
            return invalid(
                "watch",
                "want names of files in the folder of a program, without a leading dot",
            );
        }
        self.check_background()?;
        if self.is_program() { self.check_program() } else { self.check_component() }
    }

    fn check_background(&self) -> Checked {
        let has = |capability: Capability| capability.is_among(&self.linked());
        if self.world != World::EventFilter && (has(Capability::JOBS) || has(Capability::QUERIES)) {
            return invalid("capabilities", "\"jobs\" and \"queries\" are only for event filters");
        }
        if (has(Capability::HTTP) || self.timer_s.is_some()) && !has(Capability::JOBS) {
            return invalid("capabilities", "\"http\" and timer_s need \"jobs\"");
        }
        if has(Capability::DOWNLOADS) != self.download_urls.is_some() {
            return invalid(
                "download_urls",
                "want both this key and the capability \"downloads\", or neither",
            );
        }
        if self.urls().count() > MAX_URLS || self.urls().any(|url| parse_url(url).is_err()) {
            return invalid(
                "config",
                format!(
                    "want at most {MAX_URLS} URLs to download, with http:// or https:// and without a user"
                ),
            );
        }
        check_range("timer_s", self.timer_s.unwrap_or(1), &limits::INTERVAL_S)?;
        check_range(
            "download_interval_s",
            self.download_interval_s.unwrap_or(1),
            &limits::INTERVAL_S,
        )
    }

    fn check_component(&self) -> Checked {
        let schema = self.config_schema.as_deref().map(|name| ("config_schema", name));
        for (key, name) in [("file", self.file.as_str())].into_iter().chain(schema) {
            if name.is_empty() || name.contains(['/', '\\', '\0']) || name == ".." {
                return invalid(key, "want the name of a file in the plugin's own folder");
            }
        }
        let limits = &self.limits;
        check_range("limits.time_ms", limits.time_ms, &limits::TIME_MS)?;
        check_range("limits.memory_mib", limits.memory_mib, &limits::MEMORY_MIB)?;
        check_range("limits.output_bytes", limits.output_bytes, &limits::OUTPUT_BYTES)?;
        check_range("limits.kv_bytes", limits.kv_bytes, &limits::KV_BYTES)?;
        check_range("limits.kv_keys", limits.kv_keys, &limits::KV_KEYS)?;
        if self.world != World::EventFilter && self.applies_to.directions != [Way::In] {
            let world = self.world.name();
            return invalid(
                "applies_to.directions",
                format!("a plugin of the world {world} cannot check outgoing events"),
            );
        }
        if self.linked().contains(&Capability::PROGRAM) {
            return invalid("capabilities", "\"program\" is only for programs");
        }
        let is_pure = |capability: &Capability| capability.is_pure;
        if self.world == World::SecretRotation && !self.linked().iter().all(is_pure) {
            return invalid(
                "capabilities",
                "a plugin of the world secret-rotation may have \"log\" and \"config\" only",
            );
        }
        if !self.config.is_empty() && !self.capabilities.contains(&Capability::CONFIG) {
            return invalid(
                "config",
                "the plugin cannot see this without \"config\" in capabilities",
            );
        }
        Ok(())
    }

    /// Checks the manifest of a program. strfry's protocol supports only incoming events and no settings.
    fn check_program(&self) -> Checked {
        if !self.file.is_empty() {
            return invalid("program", "want either a program or a component (file)");
        }
        if self.world != World::EventFilter {
            return invalid("world", "want \"event-filter\" for a program");
        }
        let is_right =
            |argument: &String| argument.len() <= MAX_ARGUMENT_BYTES && !argument.contains('\0');
        if self.program.len() > MAX_ARGUMENTS
            || self.program.first().is_some_and(String::is_empty)
            || !self.program.iter().all(is_right)
        {
            return invalid(
                "program",
                format!(
                    "want a program and its arguments, at most {MAX_ARGUMENTS} of at most \
                     {MAX_ARGUMENT_BYTES} bytes"
                ),
            );
        }
        let others = |capability: &Capability| *capability != Capability::PROGRAM;
        if self.linked().iter().any(others) || !self.optional_capabilities.is_empty() {
            return invalid(
                "capabilities",
                "not for programs, which are not sandboxed and may do anything",
            );
        }
        if !self.config.is_empty() || self.config_schema.is_some() {
            return invalid(
                "config",
                "programs do not get it; use arguments, or a file in the plugin's folder",
            );
        }
        if self.applies_to.directions != [Way::In] {
            return invalid("applies_to.directions", "a program cannot check outgoing events");
        }
        let limits = &self.limits;
        check_range("limits.time_ms", limits.time_ms, &limits::PROGRAM_TIME_MS)?;
        check_range("limits.output_bytes", limits.output_bytes, &limits::OUTPUT_BYTES)?;
        let (time_ms, output_bytes) = (limits.time_ms, limits.output_bytes);
        if *limits != (LimitsOfCall { time_ms, output_bytes, ..LimitsOfCall::default() }) {
            return invalid("limits", "a program supports only time_ms and output_bytes");
        }
        Ok(())
    }
}

fn check_range(key: &'static str, value: u64, range: &std::ops::RangeInclusive<u64>) -> Checked {
    if range.contains(&value) {
        return Ok(());
    }
    invalid(key, format!("{value} is not between {} and {}", range.start(), range.end()))
}
