//! Capability `downloads`: the last good copies of the files at the operator's URLs.

use std::{collections::BTreeMap, fs, path::PathBuf, sync::Arc};

use nostr_gateway_protocol::hex;
use sha2::{Digest, Sha256};
use wasmtime::component::HasSelf;

use super::{Capability, Host};
use crate::{
    HostServices,
    package::manifest::Manifest,
    wasm::bindings::nostr_gateway::plugin::downloads::{self, Error},
};

impl Capability {
    pub const DOWNLOADS: Self = Self {
        name: "downloads",
        needs_grant: true,
        is_pure: false,
        host: None,
        link: Some(|interface| {
            downloads::add_to_linker_instance::<_, HasSelf<Host>>(interface, |host| host)
        }),
    };
}

/// In the data directory, with a folder for each plugin. Backups include it.
pub const DOWNLOADS_DIR: &str = "plugins/.downloads";

/// By URL; `None` until there is a good copy.
pub type Files = BTreeMap<String, Option<Arc<[u8]>>>;

pub fn path(services: &HostServices, id: &str, url: &str) -> Option<PathBuf> {
    Some(services.downloads_dir.as_ref()?.join(id).join(hex::encode(&Sha256::digest(url))))
}

pub(super) fn saved(manifest: &Manifest, services: &HostServices) -> Files {
    // A shadow version starts with the copies of the live one, so that their verdicts can be compared.
    let ids = [Some(&manifest.id), manifest.shadow_of.as_ref()].into_iter().flatten();
    let read =
        |url| ids.clone().find_map(|id| fs::read(path(services, id, url)?).ok()).map(Arc::from);
    manifest.urls().map(|url| (url.to_owned(), read(url))).collect()
}

impl downloads::Host for Host {
    fn get(&mut self, url: String) -> Result<Vec<u8>, Error> {
        Ok(self.files.get(&url).ok_or(Error::Unavailable)?.as_ref().ok_or(Error::Pending)?.to_vec())
    }
}
