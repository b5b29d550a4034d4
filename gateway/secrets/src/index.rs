//! The index `keyring.json`: lists the secrets that this data directory has in the keyring. Not every keyring
//! can list its entries, and an empty one must not be mistaken for a first start.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
};

use nostr_gateway_pipeline::traits::secrets::check_secret;
use serde::{Deserialize, Serialize};

use super::{SecretsError, private_file};

/// The file's name in the data directory.
pub(super) const FILE: &str = "keyring.json";

/// The index. Changes are written to disk before they take effect.
#[derive(Debug, Clone)]
pub(super) struct Index {
    path: PathBuf,
    content: Content,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Content {
    /// Distinguishes the entries of this data directory from those of others.
    /// Stays the same when the directory is moved.
    id: String,
    /// Secrets are being moved between keyring and file. As long as the file exists, it is the valid one.
    moving: bool,
    names: BTreeMap<String, State>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum State {
    /// The keyring holds it.
    #[serde(rename = "held")]
    Stored,
    /// Being stored or removed: the keyring may hold it.
    Pending,
}

impl Index {
    /// Creates an index with a new unique id. It is not on disk yet.
    pub fn new(data_dir: &Path) -> Self {
        let id = nostr_gateway_protocol::hex::encode(&rand::random::<[u8; 16]>());
        let content = Content { id, moving: false, names: BTreeMap::new() };
        Self { path: data_dir.join(FILE), content }
    }

    /// Reads the index, or returns `None` if this data directory has nothing in the keyring.
    ///
    /// # Errors
    /// When it is damaged. Ignoring that would lead to a new identity.
    pub fn read(data_dir: &Path) -> Result<Option<Self>, SecretsError> {
        let path = data_dir.join(FILE);
        let Some(bytes) = private_file::read(&path)? else { return Ok(None) };
        let content = serde_json::from_slice::<Content>(&bytes).ok().filter(|content| {
            let hex = |b: u8| b.is_ascii_hexdigit();
            content.id.len() == 32
                && content.id.bytes().all(hex)
                && content.names.keys().all(|name| check_secret(name, None).is_ok())
        });
        match content {
            Some(content) => Ok(Some(Self { path, content })),
            None => {
                let reason = "it is not a valid index of the keyring".to_owned();
                Err(SecretsError::Damaged { path, reason })
            }
        }
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    pub fn id(&self) -> &str {
        &self.content.id
    }

    pub fn is_empty(&self) -> bool {
        self.content.names.is_empty()
    }

    pub fn is_moving(&self) -> bool {
        self.content.moving
    }

    pub fn state(&self, name: &str) -> Option<State> {
        self.content.names.get(name).copied()
    }

    pub fn names(&self) -> impl Iterator<Item = &String> {
        self.content.names.keys()
    }

    /// Returns the first name that the keyring certainly holds.
    pub fn first_stored(&self) -> Option<String> {
        let mut names = self.content.names.iter();
        names.find(|(_, state)| **state == State::Stored).map(|(name, _)| name.clone())
    }

    /// Saves the state of a name; `None` removes the name.
    pub fn note(&mut self, name: &str, state: Option<State>) -> Result<(), SecretsError> {
        let mut next = self.content.clone();
        match state {
            Some(state) => next.names.insert(name.to_owned(), state),
            None => next.names.remove(name),
        };
        self.write(next)
    }

    /// Saves whether secrets are being moved.
    pub fn note_moving(&mut self, moving: bool) -> Result<(), SecretsError> {
        let next = Content { moving, ..self.content.clone() };
        self.write(next)
    }

    pub fn remove(&self) -> Result<(), SecretsError> {
        private_file::remove(&self.path)
    }

    fn write(&mut self, next: Content) -> Result<(), SecretsError> {
        let mut text = serde_json::to_vec_pretty(&next).expect("texts and words are JSON");
        text.push(b'\n');
        private_file::replace(&self.path, &text)?;
        self.content = next;
        Ok(())
    }
}
