//! One-time tokens from `nostr-gateway open`, and the sessions that they open.
//!
//! A session has two secrets, and a request needs both. Scripts cannot read the cookie, but browsers send it
//! to every port of the host. The key is kept in the page's storage, which only this port can read.
//!
//! The data directory has a hash and the end of each session, so that a restart signs no one out. A restore moves
//! that file aside with the old data.

use std::{
    collections::VecDeque,
    io,
    path::Path,
    time::{Duration, Instant, SystemTime},
};

use hyper::{
    HeaderMap,
    header::{COOKIE, HeaderValue, ORIGIN, SEC_WEBSOCKET_PROTOCOL},
};
use parking_lot::Mutex;
use sha2::{Digest, Sha256};
use tokio_util::sync::{CancellationToken, DropGuard};

use super::session_file::{SavedSession, SessionFile};
use crate::protocol::hex;

pub const TOKEN_LIFETIME: Duration = Duration::from_secs(5 * 60);
const SESSION_LIFETIME: Duration = Duration::from_secs(7 * 86_400);
/// Tokens and sessions, each. A new one replaces the oldest.
const MAX_ENTRIES: usize = 32;
const KEY_HEADER: &str = "x-session-key";
/// Pages cannot add headers to a websocket, so its subprotocol is this with the key.
const KEY_PROTOCOL: &str = "session-key.";

/// The methods that change sessions write their file, and so block.
pub struct Sessions {
    /// Kept in memory only.
    tokens: Mutex<Secrets>,
    sessions: Mutex<Secrets>,
    /// Locked during a change, so that changes reach the disk in their order.
    file: Mutex<SessionFile>,
}

pub(super) struct NewSession {
    pub key: String,
    /// The value of `Set-Cookie`.
    pub cookie: HeaderValue,
}

impl Sessions {
    /// Reads the sessions of a data directory. Blocks.
    pub fn load(data_dir: &Path) -> Self {
        let file = SessionFile::of(data_dir);

        // A session that ends later than a new one would is from a time when the clock was ahead.
        let now = SystemTime::now();
        let mut sessions = Secrets::default();
        for SavedSession { hash, end } in file.read() {
            if now < end && end <= now + SESSION_LIFETIME {
                sessions.insert_hash(hash, end);
            }
        }
        Self { tokens: Mutex::default(), sessions: Mutex::new(sessions), file: Mutex::new(file) }
    }

    /// Changes the sessions, and saves them.
    fn change<T>(&self, change: impl FnOnce(&mut Secrets) -> T) -> io::Result<T> {
        let file = self.file.lock();
        let (result, saved) = {
            let mut sessions = self.sessions.lock();
            (change(&mut sessions), sessions.saved())
        };
        file.write(&saved)?;
        Ok(result)
    }

    pub fn new_token(&self) -> String {
        let token = random();
        self.tokens.lock().insert(&token, SystemTime::now() + TOKEN_LIFETIME);
        token
    }

    /// Ends all sessions and withdraws all tokens. Returns the number of sessions.
    ///
    /// # Errors
    /// If they could not be removed from the disk, and so would return with the next start.
    pub fn close_all(&self) -> io::Result<usize> {
        self.tokens.lock().0.clear();
        self.change(|sessions| std::mem::take(sessions).saved().len())
    }

    /// Uses up a token. `headers` are those of the request that brought it.
    pub(super) fn open(&self, token: &str, headers: &HeaderMap) -> Option<NewSession> {
        let now = SystemTime::now();
        if !self.tokens.lock().take(token, now) {
            return None;
        }
        let (key, secret) = (random(), random());
        let both = format!("{key} {secret}");
        if let Err(error) = self.change(|sessions| sessions.insert(&both, now + SESSION_LIFETIME)) {
            tracing::warn!("cannot save the sessions of the web page: {error}");
        }

        let is_https = origin(headers).starts_with("https:");
        let cookie = format!(
            "{}={secret}; Path=/; Max-Age={}; HttpOnly; SameSite=Strict{}",
            cookie_name(headers),
            SESSION_LIFETIME.as_secs(),
            if is_https { "; Secure" } else { "" },
        );
        Some(NewSession { key, cookie: HeaderValue::from_str(&cookie).ok()? })
    }

    /// The session of a request.
    pub(super) fn find(&self, headers: &HeaderMap) -> Option<Validity> {
        credentials(headers).find_map(|both| {
            let sessions = self.sessions.lock();
            Some(sessions.0[sessions.position(&both, SystemTime::now())?].validity.clone())
        })
    }

    pub(super) fn close(&self, headers: &HeaderMap) -> io::Result<()> {
        // Anyone may ask for this, so only a real session costs a write.
        if self.find(headers).is_none() {
            return Ok(());
        }
        self.change(|sessions| {
            for both in credentials(headers) {
                sessions.take(&both, SystemTime::now());
            }
        })
    }
}

/// How long a secret is valid.
#[derive(Clone)]
pub(super) struct Validity {
    /// The system clock is used because it goes on while the machine sleeps.
    end: SystemTime,
    /// The same on the monotonic clock, in case the system clock was ahead.
    deadline: Instant,
    removed: CancellationToken,
}

impl Validity {
    fn left(&self, now: SystemTime) -> Duration {
        let left = self.end.duration_since(now).unwrap_or_default();
        left.min(self.deadline.saturating_duration_since(Instant::now()))
    }

    pub async fn ended(self) {
        let left = self.left(SystemTime::now());
        self.removed.run_until_cancelled(tokio::time::sleep(left)).await;
    }
}

struct Entry {
    /// Comparing hashes takes a time that tells nothing about the secrets.
    hash: [u8; 32],
    validity: Validity,
    _removal: DropGuard,
}

#[derive(Default)]
struct Secrets(VecDeque<Entry>);

impl Secrets {
    fn insert(&mut self, secret: &str, end: SystemTime) {
        self.insert_hash(Sha256::digest(secret).into(), end);
    }

    fn insert_hash(&mut self, hash: [u8; 32], end: SystemTime) {
        if self.0.len() == MAX_ENTRIES {
            self.0.pop_front();
        }
        let deadline = Instant::now() + end.duration_since(SystemTime::now()).unwrap_or_default();
        let validity = Validity { end, deadline, removed: CancellationToken::new() };
        let _removal = validity.removed.clone().drop_guard();
        self.0.push_back(Entry { hash, validity, _removal });
    }

    /// Those that are still valid.
    fn saved(&self) -> Vec<SavedSession> {
        let now = SystemTime::now();
        let valid = self.0.iter().filter(|entry| !entry.validity.left(now).is_zero());
        valid.map(|entry| SavedSession { hash: entry.hash, end: entry.validity.end }).collect()
    }

    fn position(&self, secret: &str, now: SystemTime) -> Option<usize> {
        let hash: [u8; 32] = Sha256::digest(secret).into();
        self.0.iter().position(|entry| entry.hash == hash && !entry.validity.left(now).is_zero())
    }

    fn take(&mut self, secret: &str, now: SystemTime) -> bool {
        self.position(secret, now).and_then(|index| self.0.remove(index)).is_some()
    }
}

fn random() -> String {
    hex::encode(&rand::random::<[u8; 16]>())
}

fn origin(headers: &HeaderMap) -> &str {
    headers.get(ORIGIN).and_then(|origin| origin.to_str().ok()).unwrap_or_default()
}

/// Has the port that the browser uses, so that several gateways on one machine do not share a cookie.
fn cookie_name(headers: &HeaderMap) -> String {
    let port = origin(headers).rsplit(':').next().and_then(|port| port.parse::<u16>().ok());
    format!("nostr-gateway-{}", port.unwrap_or_default())
}

pub(super) fn subprotocol(headers: &HeaderMap) -> Option<&HeaderValue> {
    let protocol = headers.get(SEC_WEBSOCKET_PROTOCOL);
    protocol.filter(|protocol| protocol.as_bytes().starts_with(KEY_PROTOCOL.as_bytes()))
}

/// The key of a request, joined with each of its cookies that has the right name.
fn credentials(headers: &HeaderMap) -> impl Iterator<Item = String> {
    let key = headers.get(KEY_HEADER).or_else(|| subprotocol(headers));
    let key = key.and_then(|key| key.to_str().ok()).map(|key| key.trim_start_matches(KEY_PROTOCOL));
    let key = key.filter(|key| hex::decode::<16>(key).is_some());
    let name = cookie_name(headers) + "=";
    // Cookies of other programs on this host may not be ASCII.
    let lines = headers.get_all(COOKIE).into_iter();
    lines.flat_map(|line| line.as_bytes().split(|byte| *byte == b';')).filter_map(move |cookie| {
        let secret = str::from_utf8(cookie).ok()?.trim().strip_prefix(&name)?;
        Some(format!("{} {secret}", key?))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secrets_expire_and_are_bounded() {
        let (mut secrets, now) = (Secrets::default(), SystemTime::now());
        for number in 0..=MAX_ENTRIES {
            secrets.insert(&number.to_string(), now + TOKEN_LIFETIME);
        }
        assert!(!secrets.take("0", now), "the oldest made room");
        assert!(!secrets.take("1", now + TOKEN_LIFETIME));
        assert!(secrets.take("2", now));
        assert!(!secrets.take("2", now), "once only");
    }

    #[test]
    fn a_clock_that_is_set_back_extends_no_secret() {
        let (mut secrets, ahead) = (Secrets::default(), SystemTime::now());
        secrets.insert("ended", ahead);
        assert!(!secrets.take("ended", ahead - SESSION_LIFETIME));
    }

    #[test]
    fn a_session_is_found_among_odd_cookies_of_other_programs() {
        let dir = tempfile::tempdir().unwrap();
        let sessions = Sessions::load(dir.path());
        let origin = HeaderValue::from_static("https://relay.example:8443");
        let mut headers = HeaderMap::from_iter([(ORIGIN, origin)]);
        let NewSession { key, cookie } = sessions.open(&sessions.new_token(), &headers).unwrap();
        let (cookie, attributes) = cookie.to_str().unwrap().split_once(';').unwrap();
        assert!(attributes.ends_with("HttpOnly; SameSite=Strict; Secure"), "{attributes}");
        let line = [b"a=\xff; nostr-gateway-8443=planted; ", cookie.as_bytes(), b"; b"].concat();
        headers.insert(COOKIE, HeaderValue::from_bytes(&line).unwrap());
        assert!(sessions.find(&headers).is_none(), "without the key");
        headers.insert(KEY_HEADER, key.parse().unwrap());
        assert!(sessions.find(&headers).is_some());
        sessions.close(&headers).unwrap();
        assert!(sessions.find(&headers).is_none());
    }

    #[test]
    fn a_saved_session_is_loaded_only_within_its_week() {
        const MINUTE: Duration = Duration::from_secs(60);
        let now = SystemTime::now();
        for (end, is_loaded) in [
            (now - MINUTE, false),
            (now + MINUTE, true),
            (now + SESSION_LIFETIME - MINUTE, true),
            (now + SESSION_LIFETIME + MINUTE, false),
        ] {
            let dir = tempfile::tempdir().unwrap();
            SessionFile::of(dir.path()).write(&[SavedSession { hash: [7; 32], end }]).unwrap();
            let loaded = Sessions::load(dir.path()).close_all().unwrap();
            assert_eq!(loaded, usize::from(is_loaded), "{end:?}");
        }
    }
}
