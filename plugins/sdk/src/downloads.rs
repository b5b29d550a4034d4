//! Files that the gateway fetches on a schedule, from the URLs in the setting that the manifest's
//! `download_urls` names. Requires the `downloads` capability.

#[doc(inline)]
pub use crate::bindings::nostr_gateway::plugin::downloads::Error;

/// Returns a file. Call it in `init`, and fail there if the file is bad: the last good one then stays.
///
/// # Errors
/// Fails until a good copy has been fetched, for a URL that is not in the setting, and without the grant.
pub fn get(url: &str) -> Result<Vec<u8>, Error> {
    crate::host::downloads::get(url)
}
