//! The proxy variables of this process.
//!
//! The libraries for ACME and pkarr read these variables too, which cannot be turned off, and they fail with a SOCKS
//! proxy. So the gateway saves the variables for itself, and then changes them for the libraries.

use std::{collections::BTreeMap, env, process::Command, sync::LazyLock};

use super::{VARIABLES, exempt_hosts};

const NO_PROXY: [&str; 2] = ["no_proxy", "NO_PROXY"];

/// The variables that were set and not empty, before [`prepare_for_libraries`] changed them.
static AT_START: LazyLock<BTreeMap<String, String>> = LazyLock::new(|| {
    let mut variables = BTreeMap::new();
    for name in VARIABLES.into_iter().flatten().chain(NO_PROXY) {
        for spelling in [name.to_owned(), name.to_ascii_lowercase()] {
            let value = env::var_os(&spelling).unwrap_or_default();
            let value = value.to_string_lossy().trim().to_owned();
            if !value.is_empty() {
                variables.insert(spelling, value);
            }
        }
    }
    variables
});

pub(super) fn variable(name: &str) -> Option<String> {
    AT_START.get(name).cloned()
}

/// The variables that name a proxy.
pub fn names() -> impl Iterator<Item = &'static str> {
    AT_START.keys().map(String::as_str).filter(|name| !NO_PROXY.contains(name))
}

/// Removes SOCKS proxies, and exempts the same hosts from HTTP proxies as for relays. Call it before the process has
/// other threads at work.
#[allow(unsafe_code, reason = "the libraries read only the environment")]
pub fn prepare_for_libraries() {
    let listed = NO_PROXY.into_iter().find_map(variable).unwrap_or_default();
    let listed = exempt_hosts(&listed, |_port| true);
    let exempt = format!("localhost,127.0.0.0/8,::1,{listed}");
    for name in names() {
        // SAFETY: no other thread uses the environment yet.
        unsafe {
            if AT_START[name].to_ascii_lowercase().starts_with("socks") {
                env::remove_var(name);
            } else {
                env::set_var("NO_PROXY", exempt.trim_end_matches(','));
            }
        }
    }
}

/// Gives a restarted gateway the variables that this one began with.
pub fn pass_on(command: &mut Command) {
    command.env_remove("NO_PROXY").envs(&*AT_START);
}
