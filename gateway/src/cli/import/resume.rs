//! Saves the progress of an import in the data directory, for `--resume`.

use std::{
    cell::{Cell, RefCell},
    fs::{self, File},
    io::{self, Read, Seek, SeekFrom},
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use crate::protocol::{TopicName, hex};

const FILE: &str = "import.json";
/// Events after the last saved position are imported again, as duplicates.
const SAVE_INTERVAL: Duration = Duration::from_secs(1);
/// Number of bytes before the position that must be unchanged to continue.
const FINGERPRINT_BYTES: u64 = 16 << 10;

/// A position in the file. All events before it have been imported.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Position {
    pub line: u64,
    pub offset: u64,
    /// Set if reading cannot begin at `offset`, for example in a compressed file. The file is then scanned again,
    /// up to this offset in its text.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub text_offset: Option<u64>,
}

#[derive(Debug, Serialize, Deserialize)]
struct SavedCheckpoint {
    file: PathBuf,
    #[serde(flatten)]
    position: Position,
    /// The topics from `--topic` or `--no-topics`.
    #[serde(default)]
    topics: Option<Vec<TopicName>>,
    #[serde(default)]
    budget: bool,
    /// Events before the position that were refused.
    #[serde(default)]
    refused: u64,
    /// SHA-256 of the last [`FINGERPRINT_BYTES`] bytes before the position.
    tail: String,
}

/// The saved progress of an import. A data directory has only one, that of the last import.
pub(super) struct ImportCheckpoint {
    path: PathBuf,
    /// The absolute path; absent for standard input and pipes.
    file: Option<PathBuf>,
    topics: Option<Vec<TopicName>>,
    budget: bool,
    /// The position, and the number of events before it that were refused.
    reached: Cell<Option<(Position, u64)>>,
    written: RefCell<Option<(Instant, Position)>>,
}

impl ImportCheckpoint {
    pub fn new(
        data_dir: &Path,
        file: &Path,
        mut topics: Option<Vec<TopicName>>,
        budget: bool,
    ) -> Self {
        if let Some(topics) = &mut topics {
            topics.sort();
            topics.dedup();
        }
        let file = (file != Path::new("-") && file.is_file())
            .then(|| fs::canonicalize(file).ok())
            .flatten();
        Self {
            path: data_dir.join(FILE),
            file,
            topics,
            budget,
            reached: Cell::default(),
            written: RefCell::default(),
        }
    }

    /// Records that all events before the position were imported or finally refused.
    pub fn reached(&self, position: &Position, refused: u64) {
        self.reached.set(Some((*position, refused)));
        let due = self.written.borrow().is_none_or(|(at, _)| at.elapsed() >= SAVE_INTERVAL);
        if due {
            self.save();
        }
    }

    /// Saves the position.
    pub fn save(&self) {
        let (Some(file), Some((position, refused))) = (&self.file, self.reached.get()) else {
            return;
        };
        if self.written.borrow().is_some_and(|(_, written)| written == position) {
            return;
        }
        let save = || -> io::Result<()> {
            let (topics, tail) = (self.topics.clone(), tail(file, position.offset)?);
            let written = SavedCheckpoint {
                file: file.clone(),
                position,
                topics,
                budget: self.budget,
                refused,
                tail,
            };
            let draft = self.path.with_extension("new");
            fs::write(&draft, serde_json::to_vec(&written)?)?;
            fs::rename(draft, &self.path)
        };
        // If saving fails, the import starts from the beginning, which is slower but gives the same result.
        if save().is_ok() {
            *self.written.borrow_mut() = Some((Instant::now(), position));
        }
    }

    /// Deletes the saved progress after a complete import.
    pub fn forget(&self) {
        if self.is_of_this_file() {
            let _ = fs::remove_file(&self.path);
        }
    }

    fn is_of_this_file(&self) -> bool {
        self.load().is_some_and(|written| Some(&written.file) == self.file.as_ref())
    }

    fn load(&self) -> Option<SavedCheckpoint> {
        serde_json::from_slice(&fs::read(&self.path).ok()?).ok()
    }

    /// Returns the position at which to continue, and the number of events before it that were refused.
    ///
    /// # Errors
    /// When there is no interrupted import of this file, it used other topics, or the file has changed.
    pub fn read(&self) -> Result<(Position, u64), String> {
        let again = "import it without --resume; duplicates are skipped";
        let file = self.file.as_deref().unwrap_or(Path::new("-"));
        let shown = file.display();
        let written = self.load().filter(|written| written.file == file);
        let Some(SavedCheckpoint { position, topics, budget, refused, tail: known, .. }) = written
        else {
            return Err(format!(
                "no interrupted import of {shown} in this data directory; {again}"
            ));
        };
        if topics != self.topics || budget != self.budget {
            let mut flags = flags(topics.as_deref());
            if budget != self.budget {
                flags += if budget { ", and with --budget" } else { ", and without --budget" };
            }
            return Err(format!(
                "the interrupted import of {shown} was started {flags}; continue it with the same \
                 flags, or {again}"
            ));
        }
        match tail(file, position.offset) {
            Ok(now) if now == known => Ok((position, refused)),
            Ok(_) => Err(format!("{shown} has changed up to line {}; {again}", position.line)),
            Err(error) => Err(format!("cannot read {shown} up to line {}: {error}", position.line)),
        }
    }

    /// How to continue after an interruption.
    pub fn advice(&self) -> String {
        let same = |written: &SavedCheckpoint| {
            written.topics == self.topics && written.budget == self.budget && self.is_of_this_file()
        };
        match self.load().filter(same) {
            Some(saved) if saved.position.line == 0 => {
                "Run the same command with --resume to continue.".to_owned()
            }
            Some(SavedCheckpoint { position, .. }) => {
                format!(
                    "Run the same command with --resume to continue after line {}.",
                    position.line
                )
            }
            None => "Import the file again to continue; duplicates are skipped.".to_owned(),
        }
    }
}

/// The flags that choose these topics.
fn flags(topics: Option<&[TopicName]>) -> String {
    match topics {
        None => "with neither --topic nor --no-topics".to_owned(),
        Some([]) => "with --no-topics".to_owned(),
        Some(topics) => {
            let flags = topics.iter().map(|topic| format!("--topic {:?}", topic.as_str()));
            format!("with {}", flags.collect::<Vec<_>>().join(" "))
        }
    }
}

/// The hash that tells whether the file is unchanged up to this offset.
fn tail(file: &Path, offset: u64) -> io::Result<String> {
    let length = offset.min(FINGERPRINT_BYTES);
    let mut opened = File::open(file)?;
    opened.seek(SeekFrom::Start(offset - length))?;
    let mut bytes = Vec::new();
    opened.take(length).read_to_end(&mut bytes)?;
    if bytes.len() as u64 != length {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    Ok(hex::encode(&Sha256::digest(&bytes)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_import_continues_while_the_file_is_unchanged() {
        let data = tempfile::tempdir().unwrap();
        let file = data.path().join("events.jsonl");
        fs::write(&file, "one\ntwo\nthree\n").unwrap();
        let mark = ImportCheckpoint::new(data.path(), &file, None, false);
        assert!(mark.read().unwrap_err().contains("no interrupted import"));
        let at = Position { line: 2, offset: 8, text_offset: None };
        mark.reached(&at, 3);
        assert!(mark.advice().contains("--resume to continue after line 2"));
        assert_eq!(ImportCheckpoint::new(data.path(), &file, None, false).read(), Ok((at, 3)));

        fs::write(&file, "one\ntwo\nthree\nand more\n").unwrap();
        assert_eq!(mark.read(), Ok((at, 3)), "lines may be added");
        fs::write(&file, "one\ntow\nthree\n").unwrap();
        assert!(mark.read().unwrap_err().contains("line 2"));
        fs::write(&file, "one\n").unwrap();
        assert!(mark.read().is_err());

        let other = data.path().join("other.jsonl");
        fs::write(&other, "one\ntwo\n").unwrap();
        let other = ImportCheckpoint::new(data.path(), &other, None, false);
        assert!(other.read().is_err());
        other.forget();
        assert!(mark.load().is_some(), "it belongs to another file");
        mark.forget();
        assert!(mark.load().is_none());
        let stdin = ImportCheckpoint::new(data.path(), Path::new("-"), None, false);
        stdin.reached(&at, 0);
        stdin.save();
        assert!(stdin.advice().contains("again") && stdin.load().is_none());
    }

    #[test]
    fn an_import_continues_only_with_the_same_topics() {
        let data = tempfile::tempdir().unwrap();
        let file = data.path().join("events.jsonl");
        fs::write(&file, "one\ntwo\n").unwrap();
        let topics = |names: &[&str]| {
            Some(names.iter().map(|name| TopicName::new(name).unwrap()).collect::<Vec<_>>())
        };
        let begun = ImportCheckpoint::new(data.path(), &file, topics(&["b", "a", "b"]), false);
        begun.reached(&Position { line: 1, offset: 4, text_offset: None }, 0);
        assert!(
            ImportCheckpoint::new(data.path(), &file, topics(&["a", "b"]), false).read().is_ok()
        );
        for other in [None, topics(&[]), topics(&["a"])] {
            let other = ImportCheckpoint::new(data.path(), &file, other, false);
            let refused = other.read().unwrap_err();
            assert!(refused.contains(r#"with --topic "a" --topic "b""#), "{refused}");
            assert!(other.advice().contains("Import the file again"));
        }
        let budgeted = ImportCheckpoint::new(data.path(), &file, topics(&["a", "b"]), true);
        assert!(budgeted.read().unwrap_err().contains("without --budget"));
        begun.forget();
        let nowhere = ImportCheckpoint::new(data.path(), &file, topics(&[]), false);
        nowhere.reached(&Position { line: 1, offset: 4, text_offset: None }, 0);
        let refused = ImportCheckpoint::new(data.path(), &file, None, false).read().unwrap_err();
        assert!(refused.contains("with --no-topics"), "{refused}");
    }
}
