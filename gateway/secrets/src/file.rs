//! The encrypted file `secrets.age` in the data directory. Uses the age format (age-encryption.org), so that
//! its owner can open it with other programs too.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
};

use data_encoding::BASE64;
use nostr_gateway_pipeline::{Secret, SecretLocation, traits::secrets::check_secret};
use nostr_gateway_sys::filesystem;
use zeroize::Zeroizing;

use super::{
    SecretsError,
    file_key::{Key, Source, UnsealError},
    private_file,
    worker::Backend,
};

/// The file's name in the data directory.
pub(super) const FILE: &str = "secrets.age";

/// The first line of the decrypted text. One line for each secret follows: name, space, base64.
const HEADER: &str = "nostr-gateway secrets 1";

/// Maximum number of secrets. Limited because the whole file is written each time.
const MAX_SECRETS: usize = 4_096;

type Secrets = BTreeMap<String, Secret>;

/// The decrypted file, kept in memory: anyone who can read the gateway's memory has its keys anyway.
pub(super) struct SecretFile {
    path: PathBuf,
    key: Key,
    secrets: Secrets,
}

impl SecretFile {
    /// Returns whether there is a file in this folder, and checks that it opens with the given key or the
    /// gateway's own. Unlike [`Self::open`], this changes nothing.
    ///
    /// # Errors
    /// When the file is damaged, or its key is missing or wrong.
    pub fn check(folder: &Path, own: &Source, given: Option<Source>) -> Result<bool, SecretsError> {
        let path = folder.join(FILE);
        let Some(sealed) = private_file::read(&path)? else { return Ok(false) };
        let source = given.unwrap_or_else(|| own.clone());
        let key = source.read()?.ok_or_else(|| SecretsError::NoKey(path.clone()))?;
        match unseal(&path, &sealed, &key, &source) {
            // A key that was configured later is used from the next start.
            Err(error @ SecretsError::WrongKey { .. }) => match own.read()? {
                Some(earlier) if unseal(&path, &sealed, &earlier, own).is_ok() => Ok(true),
                _ => Err(error),
            },
            opened => opened.map(|_| true),
        }
    }

    /// Opens the file. If there is none, it is created with the first secret.
    ///
    /// `given` is the key that the operator has configured. Without one, the gateway creates its own key
    /// beside the file. If a key is configured later, the file is encrypted again with that key.
    ///
    /// # Errors
    /// When the file is damaged, or its key is missing or wrong.
    pub fn open(data_dir: &Path, given: Option<Source>) -> Result<Self, SecretsError> {
        let path = data_dir.join(FILE);
        let sealed = private_file::read(&path)?;
        let own = Source::beside(data_dir);
        let is_given = given.is_some();
        let source = given.unwrap_or_else(|| own.clone());
        let key = match (source.read()?, &sealed) {
            (Some(key), _) => key,
            (None, _) if is_given => {
                let reason = "there is no such file (secrets.key_file)".to_owned();
                return Err(SecretsError::KeyFile { path: source.path().to_owned(), reason });
            }
            (None, Some(_)) => return Err(SecretsError::NoKey(path)),
            (None, None) => make_key(&own, &path)?,
        };
        let Some(sealed) = sealed else {
            return Ok(Self { path, key, secrets: Secrets::new() });
        };
        match unseal(&path, &sealed, &key, &source) {
            Ok(secrets) => {
                let file = Self { path, key, secrets };
                // Left over from an earlier start, or from a crash during the change of keys.
                if is_given {
                    drop_own_key(&own, Some(&source))?;
                }
                Ok(file)
            }
            Err(error @ SecretsError::WrongKey { .. }) if is_given => {
                let Some(earlier) = own.read()? else { return Err(error) };
                let Ok(secrets) = unseal(&path, &sealed, &earlier, &own) else { return Err(error) };
                let file = Self { path, key, secrets };
                file.write(&file.secrets)?;
                drop_own_key(&own, Some(&source))?;
                tracing::info!("{} is now encrypted with {source}", file.path.display());
                Ok(file)
            }
            Err(error) => Err(error),
        }
    }

    /// Returns all secrets, to move them elsewhere.
    pub fn all(&self) -> Secrets {
        self.secrets.clone()
    }

    /// Adds all of these secrets atomically.
    pub fn put_all(&mut self, more: Secrets) -> Result<(), SecretsError> {
        let mut secrets = self.secrets.clone();
        secrets.extend(more);
        self.keep(secrets)
    }

    fn keep(&mut self, secrets: Secrets) -> Result<(), SecretsError> {
        self.write(&secrets)?;
        self.secrets = secrets;
        Ok(())
    }

    fn write(&self, secrets: &Secrets) -> Result<(), SecretsError> {
        let failed =
            |source| SecretsError::Io { path: self.path.clone(), action: "encrypt", source };
        if secrets.len() > MAX_SECRETS {
            let text = format!("at most {MAX_SECRETS} secrets fit");
            return Err(failed(std::io::Error::other(text)));
        }
        let sealed = self.key.seal(&to_text(secrets)).map_err(failed)?;
        private_file::replace(&self.path, &sealed)
    }
}

/// Removes the gateway's own key, once no file needs it. Keeps it if it is the key that the operator has
/// configured, even by another path: a container may have it mounted elsewhere.
pub(super) fn drop_own_key(own: &Source, given: Option<&Source>) -> Result<(), SecretsError> {
    let own_file = filesystem::identity(own.path());
    let is_given = given.is_some_and(|given| filesystem::identity(given.path()) == own_file);
    if is_given || !private_file::exists(own.path())? {
        return Ok(());
    }

    private_file::remove_name(own.path())?;
    tracing::warn!(
        "deleted {own}; earlier backups need a copy of it unless they were made --with-key, so make a new one"
    );
    Ok(())
}

/// Creates the gateway's own key beside the file. It only protects against a copy of
/// one of the two files, which is logged once.
fn make_key(own: &Source, file: &Path) -> Result<Key, SecretsError> {
    let key = Key::generate();
    let text = key.to_file().expect("a generated key has a file");
    private_file::replace(own.path(), &text)?;
    tracing::info!(
        "secrets are stored in {}, encrypted with {own}. Anyone who can read both files can read \
         the secrets. To keep the key elsewhere, set secrets.key_file",
        file.display()
    );
    Ok(key)
}

fn unseal(path: &Path, sealed: &[u8], key: &Key, source: &Source) -> Result<Secrets, SecretsError> {
    let damaged = |reason| SecretsError::Damaged { path: path.to_owned(), reason };
    let plain = key.open(sealed).map_err(|closed| match closed {
        UnsealError::WrongKey(hint) => {
            SecretsError::WrongKey { path: path.to_owned(), key: source.to_string(), hint }
        }
        UnsealError::Damaged(reason) => damaged(reason),
    })?;
    from_text(&plain).ok_or_else(|| {
        damaged("it can be decrypted, but does not contain secrets of this gateway".to_owned())
    })
}

pub(super) fn to_text(secrets: &Secrets) -> Zeroizing<Vec<u8>> {
    let line = |(name, secret): (&String, &Secret)| {
        name.len() + BASE64.encode_len(secret.bytes().len()) + 2
    };
    let length = HEADER.len() + 1 + secrets.iter().map(line).sum::<usize>();
    let mut text = Zeroizing::new(Vec::with_capacity(length));
    text.extend_from_slice(HEADER.as_bytes());
    text.push(b'\n');
    for (name, secret) in secrets {
        text.extend_from_slice(name.as_bytes());
        text.push(b' ');
        let start = text.len();
        text.resize(start + BASE64.encode_len(secret.bytes().len()), 0);
        BASE64.encode_mut(secret.bytes(), &mut text[start..]);
        text.push(b'\n');
    }
    text
}

fn from_text(text: &[u8]) -> Option<Secrets> {
    let mut lines = str::from_utf8(text).ok()?.strip_suffix('\n')?.split('\n');
    if lines.next()? != HEADER {
        return None;
    }
    let mut secrets = Secrets::new();
    for line in lines {
        let (name, encoded) = line.split_once(' ')?;
        let secret = Secret::new(BASE64.decode(encoded.as_bytes()).ok()?);
        check_secret(name, Some(&secret)).ok()?;
        if secrets.insert(name.to_owned(), secret).is_some() {
            return None;
        }
    }
    Some(secrets)
}

impl Backend for SecretFile {
    fn storage_location() -> SecretLocation {
        SecretLocation::File
    }

    fn called() -> &'static str {
        "the encrypted secrets file"
    }

    fn timeout_hint() -> &'static str {
        "the disk or the machine is very busy"
    }

    fn get(&mut self, name: &str) -> Result<Option<Secret>, SecretsError> {
        Ok(self.secrets.get(name).cloned())
    }

    fn set(&mut self, name: &str, secret: &Secret) -> Result<(), SecretsError> {
        self.put_all(Secrets::from([(name.to_owned(), secret.clone())]))
    }

    fn delete(&mut self, name: &str) -> Result<(), SecretsError> {
        let mut secrets = self.secrets.clone();
        if secrets.remove(name).is_some() { self.keep(secrets) } else { Ok(()) }
    }

    fn names(&mut self) -> Vec<String> {
        self.secrets.keys().cloned().collect()
    }
}
