//! Parses strace output of a gateway into ordered steps: writes and flushes of files in its data directory,
//! and OK answers to clients.
//!
//! strace writes a line at the start of a call if another thread's line precedes its end, and no thread
//! continues before its line is written. So an answer that waited for a flush appears after it.

use std::{
    collections::HashMap,
    fmt,
    fs::File,
    io::{BufRead, BufReader, Read, Seek, SeekFrom},
    path::{Path, PathBuf},
};

/// 0o100 and 0o1000.
const O_CREAT: u64 = 0x40;
const O_TRUNC: u64 = 0x200;

/// The start of an accepted event's OK, and its length including the id.
const OK: &[u8] = br#"["OK",""#;
const OK_LENGTH: usize = OK.len() + 64 + br#"",true"#.len();

pub enum Step {
    /// A file was opened, and created if it did not exist.
    Opened {
        path: PathBuf,
        truncates: bool,
    },
    Wrote {
        path: PathBuf,
        offset: u64,
        data: Vec<u8>,
    },
    Truncated {
        path: PathBuf,
        length: u64,
    },
    Renamed {
        from: PathBuf,
        to: PathBuf,
    },
    Removed(PathBuf),
    /// A thread started to flush a file or a directory.
    FlushBegan {
        thread: u32,
        path: PathBuf,
    },
    FlushEnded {
        thread: u32,
        path: PathBuf,
        succeeded: bool,
    },
    /// A client received an OK for this event.
    Accepted(String),
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Opened { path, .. } => write!(f, "open {}", path.display()),
            Self::Wrote { path, offset, data } => {
                write!(f, "write {} {offset}+{}", path.display(), data.len())
            }
            Self::Truncated { path, length } => write!(f, "truncate {} {length}", path.display()),
            Self::Renamed { from, to } => write!(f, "rename {} {}", from.display(), to.display()),
            Self::Removed(path) => write!(f, "remove {}", path.display()),
            Self::FlushBegan { path, .. } => write!(f, "flush {}", path.display()),
            Self::FlushEnded { path, succeeded, .. } => {
                write!(f, "flushed {}: {succeeded}", path.display())
            }
            Self::Accepted(id) => write!(f, "accept {id}"),
        }
    }
}

/// Whether the record is complete: it must end with the SIGKILL of the gateway.
pub fn is_complete(record: &Path) -> bool {
    let mut file = File::open(record).unwrap();
    let length = file.metadata().unwrap().len();
    file.seek(SeekFrom::Start(length.saturating_sub(100))).unwrap();
    let mut end = String::new();
    file.read_to_string(&mut end).unwrap();
    end.contains("+++ killed by SIGKILL")
}

/// Parses the record of a gateway that has ended.
pub fn read(record: &Path, data_dir: &Path) -> Vec<Step> {
    let mut reader = Reader {
        data_dir: data_dir.to_owned(),
        unfinished: HashMap::new(),
        offsets: HashMap::new(),
        sent: HashMap::new(),
        steps: Vec::new(),
    };
    for line in BufReader::new(File::open(record).unwrap()).lines() {
        reader.line(&line.unwrap());
    }
    reader.steps
}

struct Reader {
    data_dir: PathBuf,
    /// The first parts of unfinished calls, by thread.
    unfinished: HashMap<u32, String>,
    /// The position of the next `write` for each descriptor.
    offsets: HashMap<u64, u64>,
    /// The last bytes sent on each descriptor, because an answer may be split in two.
    sent: HashMap<u64, Vec<u8>>,
    steps: Vec<Step>,
}

impl Reader {
    fn line(&mut self, line: &str) {
        let (thread, call) = line.split_once(' ').unwrap();
        let (thread, call) = (thread.parse().unwrap(), call.trim_start());
        if let Some(resumed) = call.strip_prefix("<... ") {
            let (_, rest) = resumed.split_once(" resumed>").unwrap();
            let begun = self.unfinished.remove(&thread).unwrap();
            self.ended(thread, &(begun + rest));
        } else if let Some(begun) = call.strip_suffix(" <unfinished ...>") {
            self.began(thread, begun);
            self.unfinished.insert(thread, begun.to_owned());
        } else if !call.starts_with(['+', '-']) {
            self.began(thread, call);
            self.ended(thread, call);
        }
    }

    fn began(&mut self, thread: u32, call: &str) {
        let (name, arguments) = call.split_once('(').unwrap();
        match name {
            "fsync" | "fdatasync" => {
                if let Some(path) = self.file(arguments) {
                    self.steps.push(Step::FlushBegan { thread, path });
                }
            }
            "write" | "writev" | "sendto" => {
                let (descriptor, path) = descriptor(arguments);
                if path.starts_with("socket:") {
                    let data = quoted(arguments).collect::<Vec<_>>().concat();
                    self.sent(descriptor, &data);
                }
            }
            _ => {}
        }
    }

    /// Finds accepted events in sent data.
    fn sent(&mut self, descriptor: u64, data: &[u8]) {
        let sent = self.sent.entry(descriptor).or_default();
        sent.extend_from_slice(data);
        let mut at = 0;
        while at + OK_LENGTH <= sent.len() {
            if sent[at] == OK[0] && sent[at..].starts_with(OK) {
                let id = &sent[at + OK.len()..at + OK.len() + 64];
                if sent[..at + OK_LENGTH].ends_with(b",true") {
                    self.steps.push(Step::Accepted(String::from_utf8(id.to_vec()).unwrap()));
                }
            }
            at += 1;
        }
        sent.drain(..at);
    }

    fn ended(&mut self, thread: u32, call: &str) {
        let (name, arguments) = call.split_once('(').unwrap();
        // A call that was ended by a signal has no result.
        let result = call.rsplit_once(" = ").and_then(|(_, result)| number(result));
        if name == "fsync" || name == "fdatasync" {
            if call.contains(" = ")
                && !call.ends_with('?')
                && let Some(path) = self.file(arguments)
            {
                let succeeded = result == Some(0);
                self.steps.push(Step::FlushEnded { thread, path, succeeded });
            }
            return;
        }
        let Some(result) = result else { return };
        match name {
            "openat" => self.opened(arguments, result),
            "write" | "pwrite64" => self.wrote(name, arguments, result as usize),
            "ftruncate" => {
                if let Some(path) = self.file(arguments) {
                    let length = arguments.split(", ").nth(1).and_then(number).unwrap();
                    self.steps.push(Step::Truncated { path, length });
                }
            }
            "rename" | "renameat" | "renameat2" => {
                let paths: Vec<PathBuf> = quoted(arguments).map(path).collect();
                let [from, to] = paths.try_into().unwrap();
                if to.starts_with(&self.data_dir) {
                    self.steps.push(Step::Renamed { from, to });
                }
            }
            "unlink" | "unlinkat" => {
                let path = path(quoted(arguments).next().unwrap());
                if path.starts_with(&self.data_dir) {
                    self.steps.push(Step::Removed(path));
                }
            }
            "writev" | "sendto" => {}
            // Only used to reserve disk space; the content does not matter.
            "fallocate" => {}
            // No file is written with these calls. If that changes, the disk model must support them.
            _ => assert!(self.file(arguments).is_none(), "{name} is not part of the model"),
        }
    }

    fn opened(&mut self, arguments: &str, descriptor: u64) {
        self.offsets.insert(descriptor, 0);
        self.sent.remove(&descriptor);
        let path = path(quoted(arguments).next().unwrap());
        let flags = arguments.rsplit("\", ").next().unwrap();
        let flags = flags.strip_prefix("0x").unwrap_or("0");
        let end = flags.find(|c: char| !c.is_ascii_hexdigit()).unwrap_or(flags.len());
        let flags = u64::from_str_radix(&flags[..end], 16).unwrap();
        if path.starts_with(&self.data_dir) && flags & (O_CREAT | O_TRUNC) != 0 {
            self.steps.push(Step::Opened { path, truncates: flags & O_TRUNC != 0 });
        }
    }

    fn wrote(&mut self, name: &str, arguments: &str, written: usize) {
        let Some(path) = self.file(arguments) else { return };
        let mut data = quoted(arguments).next().unwrap();
        data.truncate(written);
        let offset = if name == "pwrite64" {
            arguments.rsplit("\", ").next().unwrap().split(", ").nth(1).and_then(number).unwrap()
        } else {
            let next = self.offsets.entry(descriptor(arguments).0).or_default();
            *next += written as u64;
            *next - written as u64
        };
        self.steps.push(Step::Wrote { path, offset, data });
    }

    /// The file of the call's first argument, if it is in the data directory and not deleted.
    fn file(&self, arguments: &str) -> Option<PathBuf> {
        let (_, name) = descriptor(arguments);
        let path = PathBuf::from(name);
        (path.starts_with(&self.data_dir) && !arguments.contains("(deleted)")).then_some(path)
    }
}

/// The first argument, `12<\x2f…>`: a descriptor and its path.
fn descriptor(arguments: &str) -> (u64, String) {
    let end = arguments.find(['<', ',', ')']).unwrap_or(arguments.len());
    let descriptor = number(&arguments[..end]).unwrap_or(u64::MAX);
    let name = arguments[end..].strip_prefix('<').and_then(|rest| rest.split('>').next());
    (descriptor, String::from_utf8(unescape(name.unwrap_or(""))).unwrap())
}

/// The quoted strings among the arguments.
fn quoted(arguments: &str) -> impl Iterator<Item = Vec<u8>> {
    arguments.split('"').skip(1).step_by(2).map(unescape)
}

fn path(bytes: Vec<u8>) -> PathBuf {
    String::from_utf8(bytes).unwrap().into()
}

/// Parses the leading digits.
fn number(text: &str) -> Option<u64> {
    let end = text.find(|c: char| !c.is_ascii_digit()).unwrap_or(text.len());
    text[..end].parse().ok()
}

/// Decodes strings like `\x2f\x74`; strace writes all strings in this form here.
fn unescape(text: &str) -> Vec<u8> {
    let digit = |digit: u8| if digit > b'9' { digit - b'a' + 10 } else { digit - b'0' };
    let (escapes, _) = text.as_bytes().as_chunks();
    escapes.iter().map(|&[_, _, high, low]| digit(high) << 4 | digit(low)).collect()
}
