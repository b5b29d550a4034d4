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

/// The folder of the copies in the data directory, with a subfolder for each plugin. Backups include it.
pub const DOWNLOADS_DIR: &str = "plugins/.downloads";

/// By URL; `None` until there is a good copy.
pub type Files = BTreeMap<String, Option<Arc<[u8]>>>;

/// Where a plugin's copy of a URL is saved; `None` without a data directory.
pub fn path(services: &HostServices, id: &str, url: &str) -> Option<PathBuf> {
    let name = hex::encode(&Sha256::digest(url));
    Some(services.downloads_dir.as_ref()?.join(id).join(name))
}

/// Loads the saved copies of a plugin's URLs.
pub(super) fn saved(manifest: &Manifest, services: &HostServices) -> Files {
    let mut files = Files::new();
    for url in manifest.urls() {
        let read = |id: &str| fs::read(path(services, id, url)?).ok();
        // A shadow version starts with the copies of the live one, so that their verdicts can be compared.
        let copy = read(&manifest.id).or_else(|| read(manifest.shadow_of.as_ref()?));
        files.insert(url.to_owned(), copy.map(Arc::from));
    }
    files
}

impl downloads::Host for Host {
    fn get(&mut self, url: String) -> Result<Vec<u8>, Error> {
        match self.files.get(&url) {
            Some(Some(copy)) => Ok(copy.to_vec()),
            Some(None) => Err(Error::Pending),
            None => Err(Error::Unavailable),
        }
    }
}
