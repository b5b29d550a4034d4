//! The proxy variables of this process.
//!
//! The libraries for ACME and pkarr read them too, have no option against that, and fail with SOCKS. So these get
//! only HTTP proxies, and the same exemptions as relays.

use std::{collections::BTreeMap, env, process::Command, sync::LazyLock};

use super::{VARIABLES, exempt_hosts};

const NO_PROXY: [&str; 2] = ["no_proxy", "NO_PROXY"];

static AT_START: LazyLock<BTreeMap<String, String>> = LazyLock::new(|| {
    let names = VARIABLES[0]
        .into_iter()
        .chain(NO_PROXY)
        .flat_map(|name| [name.to_owned(), name.to_ascii_lowercase()]);
    let values = names.filter_map(|name| {
        Some((name.clone(), env::var_os(name)?.to_string_lossy().trim().to_owned()))
    });
    values.filter(|(_, value)| !value.is_empty()).collect()
});

pub(super) fn variable(name: &str) -> Option<String> {
    AT_START.get(name).cloned()
}

/// The variables that name a proxy.
pub fn names() -> impl Iterator<Item = &'static str> {
    AT_START.keys().map(String::as_str).filter(|name| !NO_PROXY.contains(name))
}

/// Call it before the process has other threads at work.
#[allow(unsafe_code, reason = "the libraries read only the environment")]
pub fn prepare_for_libraries() {
    let exempt =
        exempt_hosts(&NO_PROXY.into_iter().find_map(variable).unwrap_or_default(), |_| true);
    for name in names() {
        // SAFETY: no other thread uses the environment yet.
        unsafe {
            if AT_START[name].to_ascii_lowercase().starts_with("socks") {
                env::remove_var(name);
            } else {
                env::set_var(
                    "NO_PROXY",
                    format!("localhost,127.0.0.0/8,::1,{exempt}").trim_end_matches(','),
                );
            }
        }
    }
}

/// Gives a restarted gateway the variables that this one began with.
pub fn pass_on(command: &mut Command) {
    command.env_remove("NO_PROXY").envs(&*AT_START);
}
