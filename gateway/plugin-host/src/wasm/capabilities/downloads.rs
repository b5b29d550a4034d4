//! Capability `downloads`: the last good copies of the files at the operator's URLs.

use std::{collections::BTreeMap, fs, path::PathBuf, sync::Arc, time::Duration};

use nostr_gateway_pipeline::http::{self, HttpError};
use nostr_gateway_protocol::hex;
use parking_lot::Mutex;
use sha2::{Digest, Sha256};
use wasmtime::component::HasSelf;

use super::{Capability, Host};
use crate::{
    HostServices,
    package::manifest::Manifest,
    wasm::{
        bindings::nostr_gateway::plugin::downloads::{self, Error},
        call_error::CallError,
        instance::Instance,
        plugin::Plugin,
    },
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
const MAX_BYTES: usize = 8 << 20;
const TIMEOUT: Duration = Duration::from_secs(60);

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

impl Plugin {
    pub async fn download(&self, url: &str) -> Result<Vec<u8>, HttpError> {
        http::download(&*self.shared.http, url, MAX_BYTES, TIMEOUT).await
    }

    /// Uses a new copy of a file, after putting this many instances with it into `spares`. Returns whether it
    /// has changed. Runs guest code.
    ///
    /// # Errors
    /// When the plugin does not start with it.
    pub fn replace_download(
        self: &Arc<Self>,
        url: &str,
        body: &[u8],
        count: usize,
        spares: &Mutex<Vec<Instance>>,
    ) -> Result<bool, CallError> {
        let Some(downloads) = &self.shared.downloads else { return Ok(false) };
        let mut files = downloads.load_full();
        if Arc::make_mut(&mut files).insert(url.to_owned(), Some(body.into())).flatten().as_deref()
            == Some(body)
        {
            return Ok(false);
        }
        let started =
            (0..count.max(1)).map(|_| Instance::with_files(self, &self.shared, Arc::clone(&files)));
        *spares.lock() = started.collect::<Result<_, _>>()?;
        downloads.store(files);
        Ok(true)
    }
}

impl downloads::Host for Host {
    fn get(&mut self, url: String) -> Result<Vec<u8>, Error> {
        Ok(self.files.get(&url).ok_or(Error::Unavailable)?.as_ref().ok_or(Error::Pending)?.to_vec())
    }
}
