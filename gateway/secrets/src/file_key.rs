//! The key of the encrypted file: an age key or a passphrase, and where it comes from.

use std::{
    fmt,
    path::{Path, PathBuf},
};

use age::{
    Decryptor, Encryptor,
    secrecy::{ExposeSecret, SecretString},
    x25519,
};
use zeroize::Zeroizing;

use super::{SecretsError, config::SecretsConfig, private_file};

/// File name of the key that the gateway creates in the data directory when none is configured.
pub(super) const FILE: &str = "secrets.key";

/// Name of the systemd credential (`LoadCredential=` or `LoadCredentialEncrypted=`).
pub(super) const CREDENTIAL: &str = "nostr-gateway";

/// Prefix of a secret key in the age format.
const SECRET_KEY: &str = "AGE-SECRET-KEY-1";

/// Work factor of scrypt: N = 2^17 takes 128 MiB and a fraction of a second, which suits passphrases chosen
/// by people. Tests have no secrets to protect.
const WORK: u8 = if cfg!(test) { 4 } else { 17 };
/// Highest work factor accepted from files that another program has encrypted.
const MAX_WORK: u8 = 20;

/// Where a key comes from.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Source {
    /// `secrets.key_file`.
    Setting(PathBuf),
    /// A credential that systemd handed over.
    Credential(PathBuf),
    /// `secrets.key` in the data directory.
    Beside(PathBuf),
}

impl Source {
    /// Returns the key that the operator has configured, if any.
    pub fn given(config: &SecretsConfig, credentials: Option<&Path>) -> Option<Self> {
        if !config.key_file.as_os_str().is_empty() {
            return Some(Self::Setting(config.key_file.clone()));
        }
        let credential = credentials?.join(CREDENTIAL);
        credential.is_file().then_some(Self::Credential(credential))
    }

    pub fn beside(data_dir: &Path) -> Self {
        Self::Beside(data_dir.join(FILE))
    }

    pub fn path(&self) -> &Path {
        match self {
            Self::Setting(path) | Self::Credential(path) | Self::Beside(path) => path,
        }
    }

    /// Reads the key, or returns `None` if there is no file.
    pub fn read(&self) -> Result<Option<Key>, SecretsError> {
        let Some(bytes) = private_file::read(self.path())? else { return Ok(None) };
        if matches!(self, Self::Beside(_)) {
            private_file::warn_if_open(self.path());
        }
        let invalid = |reason: &str| SecretsError::KeyFile {
            path: self.path().to_owned(),
            reason: reason.to_owned(),
        };
        let text = str::from_utf8(&bytes).map_err(|_| {
            invalid("not text; the key is one line: a passphrase, or what age-keygen makes")
        })?;
        Key::parse(text).map(Some).map_err(invalid)
    }
}

impl fmt::Display for Source {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let path = self.path().display();
        match self {
            Self::Setting(_) => write!(f, "the key in {path} (secrets.key_file)"),
            Self::Credential(_) => write!(f, "the systemd credential {path}"),
            Self::Beside(_) => write!(f, "the key in {path}"),
        }
    }
}

/// The key that encrypts and decrypts the file. Overwritten when dropped.
pub(super) enum Key {
    Pair(x25519::Identity),
    Passphrase(SecretString),
}

impl fmt::Debug for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Key(…)")
    }
}

/// Why a file cannot be decrypted.
#[derive(Debug)]
pub(super) enum UnsealError {
    WrongKey(&'static str),
    Damaged(String),
}

impl Key {
    #[expect(
        deprecated,
        reason = "earlier releases and the `age` of Debian read no other kind of key"
    )]
    pub fn generate() -> Self {
        Self::Pair(x25519::Identity::generate())
    }

    /// Parses a secret key of age, which may have comments around it, or a passphrase on one line.
    fn parse(text: &str) -> Result<Self, &'static str> {
        let lines = || text.lines().map(str::trim).filter(|line| !line.is_empty());
        let mut keys = lines().filter(|line| line.starts_with(SECRET_KEY));
        match (keys.next(), keys.next()) {
            (Some(key), None) => key.parse().map(Self::Pair).map_err(
                |_| "the AGE-SECRET-KEY-1 line is not a valid key: it is damaged or cut off",
            ),
            (Some(_), Some(_)) => Err("it has several keys; keep only one"),
            (None, _) => match (lines().next(), lines().nth(1)) {
                (None, _) => Err("empty; write a passphrase into it, or what age-keygen makes"),
                (Some(_), Some(_)) => Err("several lines and no key; a passphrase is one line"),
                (Some(phrase), None) => Ok(Self::Passphrase(SecretString::from(phrase))),
            },
        }
    }

    /// Returns the content of the key file. A passphrase has none, because it is never written.
    pub fn to_file(&self) -> Option<Zeroizing<Vec<u8>>> {
        let Self::Pair(pair) = self else { return None };
        let secret = pair.to_string();
        let parts = [
            "# Key of secrets.age of this nostr-gateway. Keep it secret.\n",
            secret.expose_secret(),
            "\n",
        ];
        let mut bytes = Zeroizing::new(Vec::with_capacity(parts.iter().map(|p| p.len()).sum()));
        parts.iter().for_each(|part| bytes.extend_from_slice(part.as_bytes()));
        Some(bytes)
    }

    pub fn seal(&self, plain: &[u8]) -> std::io::Result<Vec<u8>> {
        use std::io::Write as _;
        let seal_for = |recipient: &dyn age::Recipient| {
            let encryptor = Encryptor::with_recipients(std::iter::once(recipient))
                .map_err(std::io::Error::other)?;
            let mut sealed = Vec::with_capacity(plain.len() + 1_024);
            let mut writer = encryptor.wrap_output(&mut sealed)?;
            writer.write_all(plain)?;
            writer.finish()?;
            Ok(sealed)
        };
        match self {
            Self::Pair(pair) => seal_for(&pair.to_public()),
            Self::Passphrase(phrase) => {
                let mut recipient = age::scrypt::Recipient::new(phrase.clone());
                recipient.set_work_factor(WORK);
                seal_for(&recipient)
            }
        }
    }

    pub fn open(&self, sealed: &[u8]) -> Result<Zeroizing<Vec<u8>>, UnsealError> {
        use std::io::Read as _;
        let damaged = |text: &str| UnsealError::Damaged(text.to_owned());
        let decryptor = Decryptor::new_buffered(sealed).map_err(|_| damaged("not an age file"))?;
        let by_passphrase = decryptor.is_scrypt();
        let identity: Box<dyn age::Identity> = match self {
            Self::Pair(pair) => Box::new(pair.clone()),
            Self::Passphrase(phrase) => {
                let mut identity = age::scrypt::Identity::new(phrase.clone());
                identity.set_max_work_factor(MAX_WORK);
                Box::new(identity)
            }
        };
        let mut reader = decryptor.decrypt(std::iter::once(&*identity)).map_err(|error| {
            use age::DecryptError::{DecryptionFailed, KeyDecryptionFailed, NoMatchingKeys};
            match (error, self) {
                (NoMatchingKeys, Self::Pair(_)) if by_passphrase => {
                    UnsealError::WrongKey("it is encrypted with a passphrase")
                }
                (NoMatchingKeys, Self::Passphrase(_)) => {
                    UnsealError::WrongKey("it is encrypted with a key, not with a passphrase")
                }
                (NoMatchingKeys | DecryptionFailed | KeyDecryptionFailed, Self::Pair(_)) => {
                    UnsealError::WrongKey("it is encrypted with another key")
                }
                (DecryptionFailed | KeyDecryptionFailed, Self::Passphrase(_)) => {
                    UnsealError::WrongKey("it is encrypted with another passphrase")
                }
                _ => damaged("its header is damaged"),
            }
        })?;
        let mut plain = Zeroizing::new(Vec::with_capacity(sealed.len()));
        match reader.read_to_end(&mut plain) {
            Ok(_) => Ok(plain),
            Err(_) => Err(damaged("it is damaged or cut off")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_file_is_what_age_keygen_makes_or_a_passphrase() {
        let pair = Key::generate();
        let file = pair.to_file().unwrap();
        let text = str::from_utf8(&file).unwrap();
        let sealed = pair.seal(b"hello").unwrap();
        assert_eq!(**Key::parse(text).unwrap().open(&sealed).unwrap(), *b"hello");
        let phrase = Key::parse("correct horse battery\n").unwrap();
        assert!(
            matches!(&phrase, Key::Passphrase(p) if p.expose_secret() == "correct horse battery")
        );
        assert!(phrase.to_file().is_none());
        for bad in ["", "\n\n", "one\ntwo", "AGE-SECRET-KEY-1QQQ", &format!("{text}{text}")] {
            assert!(Key::parse(bad).is_err(), "{bad:?}");
        }
        assert_eq!(format!("{pair:?} {phrase:?}"), "Key(…) Key(…)");
    }

    #[test]
    fn a_wrong_key_differs_from_a_damaged_file() {
        let keys = || [Key::generate(), Key::Passphrase(SecretString::from("one"))];
        for key in keys() {
            let sealed = key.seal(b"hello").unwrap();
            assert_eq!(**key.open(&sealed).unwrap(), *b"hello");
            for other in [Key::generate(), Key::Passphrase(SecretString::from("two"))] {
                assert!(matches!(other.open(&sealed), Err(UnsealError::WrongKey(_))));
            }
            // Each byte of header and content is protected.
            for cut in [0, 1, sealed.len() / 2, sealed.len() - 1] {
                assert!(matches!(key.open(&sealed[..cut]), Err(UnsealError::Damaged(_))), "{cut}");
                let mut changed = sealed.clone();
                changed[cut] ^= 1;
                assert!(key.open(&changed).is_err(), "{cut}");
            }
        }
    }
}
