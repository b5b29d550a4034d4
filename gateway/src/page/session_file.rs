//! The file with the sessions of the page: a line for each, with its hash and its end in Unix seconds.

use std::{
    fs::{self, File},
    io::{self, Write},
    path::{Path, PathBuf},
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use crate::{data_dir::replace::SESSIONS, filesystem, protocol::hex};

pub(super) struct SavedSession {
    pub hash: [u8; 32],
    pub end: SystemTime,
}

impl SavedSession {
    fn parse(line: &str) -> Option<Self> {
        let (hash, end) = line.split_once(' ')?;
        let end = UNIX_EPOCH.checked_add(Duration::from_secs(end.parse().ok()?))?;
        Some(Self { hash: hex::decode(hash)?, end })
    }

    fn line(&self) -> String {
        let end = self.end.duration_since(UNIX_EPOCH).unwrap_or_default();
        format!("{} {}\n", hex::encode(&self.hash), end.as_secs())
    }
}

pub(super) struct SessionFile(PathBuf);

impl SessionFile {
    pub fn of(data_dir: &Path) -> Self {
        Self(data_dir.join(SESSIONS))
    }

    /// What cannot be read is no session. Blocks.
    pub fn read(&self) -> Vec<SavedSession> {
        let text = fs::read_to_string(&self.0).unwrap_or_default();
        text.lines().filter_map(SavedSession::parse).collect()
    }

    /// Replaces the sessions. Blocks.
    ///
    /// # Errors
    /// Only if the former ones are still there.
    pub fn write(&self, sessions: &[SavedSession]) -> io::Result<()> {
        let text = String::from_iter(sessions.iter().map(SavedSession::line));
        let written = filesystem::replace(&self.0, |draft| {
            let mut file = File::create(draft)?;
            file.write_all(text.as_bytes())?;
            Ok(file)
        });
        let Err(error) = written else { return Ok(()) };

        // An ended session must not return, and deleting also works on a full disk.
        tracing::warn!("the next start signs all browsers out: {}: {error}", self.0.display());
        match fs::remove_file(&self.0) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            removed => removed.and_then(|()| filesystem::flush_name(&self.0)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failed_write_leaves_no_former_session() {
        let dir = tempfile::tempdir().unwrap();
        let file = SessionFile::of(dir.path());
        let session = |byte| SavedSession { hash: [byte; 32], end: SystemTime::now() };
        file.write(&[session(1), session(2)]).unwrap();
        assert_eq!(file.read().len(), 2);

        fs::create_dir(dir.path().join(format!("{SESSIONS}.new"))).unwrap();
        file.write(&[session(2)]).unwrap();
        assert!(file.read().is_empty());
    }

    #[test]
    fn damaged_lines_are_no_sessions() {
        let hash = "ab".repeat(32);
        for line in ["", "ab 5", &hash, &format!("{hash} -1"), &format!("{hash} {}", u64::MAX)] {
            assert!(SavedSession::parse(line).is_none(), "{line}");
        }
    }
}
