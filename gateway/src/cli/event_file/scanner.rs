//! Finds events in any text, in one pass and with bounded memory.
//!
//! A JSON parser would need a valid document, and stop at the first damaged line. This only follows strings and
//! brackets, and recognizes events by their keys. The caller parses and verifies them. Outside of objects and
//! protocol messages only the end of a list is tracked, so commas and prefixes of log lines need no rules.

use std::{
    collections::VecDeque,
    io::{self, Cursor},
    mem,
};

use memchr::{memchr3, memmem};

use super::{compression::Reader, window::Window};
use crate::commands::events::IMPORT_LINE;

/// What is wrong with a line without any object.
pub const OTHER_TEXT: &str = "not an event";
const MAX_DEPTH: usize = 32;
/// Records within one string. No more events fit into the longest one.
const MAX_QUOTED: usize = 100_000;
/// Bytes that decide whether a bracket begins an object or a message.
const LOOKAHEAD: usize = 256;
/// Messages whose content is ignored.
const OTHER_MESSAGES: [&str; 12] = [
    "EOSE",
    "NOTICE",
    "OK",
    "CLOSED",
    "CLOSE",
    "REQ",
    "COUNT",
    "AUTH",
    "NEG-OPEN",
    "NEG-MSG",
    "NEG-ERR",
    "NEG-CLOSE",
];
/// How lines of JavaScript around the events begin, including those of block comments.
const SCRIPT_LINES: [&str; 8] =
    ["const ", "let ", "var ", "export ", "module.exports", "/*", "* ", "*/"];

/// An object that should be an event, or text that is none.
#[derive(Debug)]
pub struct Record {
    /// Where it begins, counted from 1.
    pub line: u64,
    /// The object on one line, or what is wrong.
    pub json: Result<String, &'static str>,
    /// It has the keys of an event.
    pub is_event: bool,
}

/// An open object or array.
#[derive(Default)]
struct Container {
    is_object: bool,
    start: u64,
    line: u64,
    keys: Keys,
    /// Nothing within it is reported.
    is_opaque: bool,
    /// It contains events, or is meant to.
    is_wrapper: bool,
    has_trailing_comma: bool,
    /// Events in one of its strings. They count only if it is no event itself, because reposts have them too.
    quoted: VecDeque<Record>,
}

/// Which keys an object has.
#[derive(Default)]
struct Keys {
    sig: bool,
    pubkey: bool,
    content: bool,
    tags: bool,
}

impl Keys {
    fn are_of_event(&self) -> bool {
        self.sig || self.pubkey && self.content
    }
}

/// What the current line has had so far, outside of containers.
#[derive(Default, Clone, Copy, PartialEq)]
enum LineContent {
    #[default]
    Nothing,
    Text,
    /// JavaScript, which is no error.
    Script,
    /// Text with an object that is not JSON.
    Object,
    Understood,
}

pub struct Scanner {
    window: Window,
    open: Vec<Container>,
    /// The last byte that was not white space.
    previous: u8,
    /// Finished lines, and the offset after them.
    lines: u64,
    line_start: u64,
    content: LineContent,
    /// A list of objects has begun, outside of all containers, and has not ended.
    is_in_list: bool,
    /// The text is itself the content of a string.
    is_quoted: bool,
    /// Report `{"event": …}` as a whole, because it describes a case of a plugin test.
    pub keeps_test_cases: bool,
    /// What was found, until the caller takes it.
    pub records: VecDeque<Record>,
}

impl Scanner {
    /// `text` continues a file after this many lines and bytes.
    pub fn new(text: Reader, lines: u64, offset: u64) -> Self {
        Self {
            window: Window::new(text, offset, IMPORT_LINE),
            open: Vec::new(),
            previous: 0,
            lines,
            line_start: offset,
            content: LineContent::Nothing,
            is_in_list: false,
            is_quoted: false,
            keeps_test_cases: false,
            records: VecDeque::new(),
        }
    }

    pub fn lines(&self) -> u64 {
        self.lines
    }

    pub fn offset(&self) -> u64 {
        self.window.offset()
    }

    /// Whether a new scanner could continue here.
    pub fn is_between_lines(&self) -> bool {
        self.open.is_empty() && self.offset() == self.line_start
    }

    /// Reads on to the next line, if this one has nothing more.
    pub fn skip_line_end(&mut self) {
        while matches!(self.window.peek(1), [b',' | b']' | b'\r' | b'\n', ..])
            && !self.is_between_lines()
        {
            self.step();
        }
    }

    pub fn has_failed(&self) -> bool {
        self.window.error.is_some()
    }

    /// Why the text ended early.
    pub fn take_error(&mut self) -> Option<io::Error> {
        self.window.error.take()
    }

    /// Reads one string or one other byte. Returns false at the end.
    pub fn step(&mut self) -> bool {
        self.window.mark = self.open.first().map_or(self.offset(), |outer| outer.start);
        let Some(&byte) = self.window.peek(1).first() else {
            // A file that was cut between two events has no other sign of it.
            if mem::take(&mut self.is_in_list) && self.open.is_empty() {
                self.report("the list of events is cut off");
            }
            self.abandon();
            if self.offset() > self.line_start {
                self.end_line();
            }
            return false;
        };
        if byte.is_ascii_whitespace() {
            self.window.consume(1);
            if byte == b'\n' {
                self.end_line();
            }
            return true;
        }
        if self.open.is_empty() {
            self.outside(byte);
        } else {
            self.inside(byte);
        }
        self.previous = byte;
        true
    }

    fn end_line(&mut self) {
        self.lines += 1;
        self.line_start = self.offset();
        // Scripts have lines like `const data =` and `export default data;`.
        let content = mem::take(&mut self.content);
        if content == LineContent::Object
            || content == LineContent::Text && !b"=[;".contains(&self.previous)
        {
            self.records.push_back(Record {
                line: self.lines,
                json: Err(OTHER_TEXT),
                is_event: false,
            });
        }
    }

    fn outside(&mut self, byte: u8) {
        let ahead = self.window.peek(LOOKAHEAD);
        let rest = &ahead[1..ahead.len().min(LOOKAHEAD)];
        let inner = rest.trim_ascii_start();
        let is_verb =
            |verb: &&str| inner[1..].split(|byte| *byte == b'"').next() == Some(verb.as_bytes());
        match (byte, inner) {
            (b'[', [b'{', ..]) => self.is_in_list = true,
            (b']', _) => self.is_in_list = false,
            _ => {}
        }

        match (byte, inner) {
            // One zero may separate records. More are a part of the file that was never written, or is lost.
            (0, [0, ..]) => return self.skip_zeros(),
            (b'{', [] | [b'"' | b'}', ..]) => return self.begin(true, false),
            (b'[', [b'"', ..]) if OTHER_MESSAGES.iter().any(is_verb) => {
                return self.begin(false, true);
            }
            (b'[', [b'"', ..]) if is_verb(&"EVENT") => return self.begin(false, false),
            (b'"', [b'{' | b'[', b'\\', ..]) => return self.string(),
            (b'"', [b'{' | b'[', b'"', b'"', ..]) => return self.csv_field(),
            // A byte order mark.
            (0xef, _) if rest.starts_with(b"\xbb\xbf") => self.window.consume(2),
            (b'{', _) if self.content != LineContent::Understood => {
                self.content = LineContent::Object
            }
            _ if self.content != LineContent::Nothing => {}
            (b'#', _) | (b'/', [b'/', ..]) => return self.skip_comment(),
            // A code fence of Markdown.
            (b'`', [b'`', b'`', ..]) => self.content = LineContent::Understood,
            // RFC 7464 begins each record with 0x1e, and DOS ends files with 0x1a.
            (b'[' | b']' | b',' | b';' | 0x1e | 0x1a, _) => {}
            _ if SCRIPT_LINES.iter().any(|start| ahead.starts_with(start.as_bytes())) => {
                self.content = LineContent::Script
            }
            _ => self.content = LineContent::Text,
        }
        self.window.consume(1);
    }

    fn skip_zeros(&mut self) {
        self.report("zero bytes in place of events");
        self.content = LineContent::Understood;
        while matches!(self.window.peek(1), [0, ..]) {
            self.window.consume(1);
        }
    }

    /// Records damage in the current line.
    fn report(&mut self, damage: &'static str) {
        self.records.push_back(Record { line: self.lines + 1, json: Err(damage), is_event: false });
    }

    fn skip_comment(&mut self) {
        while !matches!(self.window.peek(1), [] | [b'\r' | b'\n', ..]) {
            self.window.consume(1);
        }
    }

    fn inside(&mut self, byte: u8) {
        self.content = LineContent::Understood;
        let depth = self.open.len();
        let Some(container) = self.open.last_mut() else { return };
        match byte {
            b'"' => self.string(),
            b'{' | b'[' => {
                let before_value: &[u8] = if container.is_object { b":" } else { b"[," };
                let is_opaque = container.is_opaque;
                // A value that was cut off must not hide the next line.
                let is_cut = is_opaque
                    && (byte == b'{' || !self.open[0].is_object)
                    && !self.keeps_test_cases
                    && self.window.offset() == self.line_start;
                if before_value.contains(&self.previous) && depth < MAX_DEPTH && !is_cut {
                    self.begin(byte == b'{', is_opaque);
                } else {
                    self.abandon();
                    self.outside(byte);
                }
            }
            b'}' | b']' => {
                container.has_trailing_comma |= self.previous == b',';
                self.window.consume(1);
                if container.is_object == (byte == b'}') {
                    self.end();
                } else {
                    self.abandon();
                }
            }
            _ => self.window.consume(1),
        }
    }

    fn begin(&mut self, is_object: bool, is_opaque: bool) {
        self.content = LineContent::Understood;
        self.open.push(Container {
            is_object,
            is_opaque,
            start: self.offset(),
            line: self.lines + 1,
            ..Container::default()
        });
        self.window.consume(1);
    }

    fn end(&mut self) {
        let Some(mut closed) = self.open.pop() else { return };
        let is_event = closed.keys.are_of_event();
        let is_outermost = self.open.iter().all(|outer| !outer.is_object);
        if let Some(parent) = self.open.last_mut() {
            parent.has_trailing_comma |= closed.has_trailing_comma;
            if parent.is_opaque {
                return;
            }
            parent.is_wrapper |= is_event || closed.is_wrapper;
        }
        // Other objects are reported too, so that the caller can say what they lack.
        if is_event || closed.is_object && is_outermost && !closed.is_wrapper {
            let is_tidy = !closed.has_trailing_comma && closed.line > self.lines;
            let json =
                self.window.since(closed.start).ok_or("the event is too long").and_then(|json| {
                    String::from_utf8(if is_tidy { json.to_vec() } else { tidy(json) })
                        .map_err(|_| "not UTF-8")
                });
            self.records.push_back(Record { line: closed.line, json, is_event });
        } else {
            self.records.append(&mut closed.quoted);
        }
    }

    /// Gives up all open containers after a syntax error.
    fn abandon(&mut self) {
        if let Some(broken) = self.open.iter().rfind(|open| open.is_object).or(self.open.last()) {
            self.records.push_back(Record {
                line: broken.line,
                json: Err("incomplete JSON"),
                is_event: broken.keys.pubkey,
            });
        }
        self.open.clear();
    }

    fn string(&mut self) {
        let start = self.offset();
        if !self.skip_string() {
            if self.content == LineContent::Nothing {
                self.content = LineContent::Text;
            }
            return self.abandon();
        }
        let Some(string) = self.window.since(start) else { return };
        let is_test_case = self.keeps_test_cases && self.open.len() == 1;
        match self.open.last_mut() {
            Some(object) if object.is_object && self.previous != b':' => match string {
                b"\"sig\"" => (object.keys.sig, object.is_opaque) = (true, true),
                b"\"pubkey\"" => object.keys.pubkey = true,
                b"\"content\"" => object.keys.content = true,
                b"\"tags\"" => object.keys.tags = true,
                b"\"events\"" => object.is_wrapper = true,
                b"\"event\"" if is_test_case => object.is_opaque = true,
                _ => {}
            },
            Some(container) if container.is_opaque || container.keys.are_of_event() => {}
            _ if matches!(string, [_, b'{' | b'[', ..])
                && memmem::find(string, br#"\"sig\""#).is_some() =>
            {
                let text: String = serde_json::from_slice(string).unwrap_or_default();
                self.scan_quoted(text.into_bytes());
            }
            _ => {}
        }
    }

    /// Returns false if the line ends before the string does.
    fn skip_string(&mut self) -> bool {
        self.window.consume(1);
        loop {
            let ahead = self.window.peek(2);
            let count = match ahead {
                [] | [b'\n', ..] => return false,
                [b'"', ..] => {
                    self.window.consume(1);
                    return true;
                }
                [b'\\', b'"' | b'\\', ..] => 2,
                _ => memchr3(b'"', b'\\', b'\n', ahead).unwrap_or(ahead.len()).max(1),
            };
            self.window.consume(count);
        }
    }

    /// Reads a field with doubled quotation marks, as spreadsheets write it (RFC 4180).
    fn csv_field(&mut self) {
        self.window.consume(1);
        let mut text = Vec::new();
        while text.len() < IMPORT_LINE {
            let (byte, count) = match self.window.peek(2) {
                [b'"', b'"', ..] => (b'"', 2),
                [] | [b'"' | b'\n', ..] => break,
                [byte, ..] => (*byte, 1),
            };
            text.push(byte);
            self.window.consume(count);
        }
        self.scan_quoted(text);
    }

    fn scan_quoted(&mut self, text: Vec<u8>) {
        // The strings of an event's tags are part of that event.
        if self.is_quoted
            || self.open.iter().any(|open| open.keys.tags)
                && self.open.last().is_some_and(|open| !open.is_object)
        {
            return;
        }
        let mut inner = Self {
            is_quoted: true,
            keeps_test_cases: self.keeps_test_cases,
            ..Self::new(Box::new(Cursor::new(text)), 0, 0)
        };
        while inner.records.len() < MAX_QUOTED && inner.step() {}
        if inner.step() {
            inner.records.push_back(Record {
                line: 0,
                json: Err("too many values in one string"),
                is_event: false,
            });
        }
        inner.records.iter_mut().for_each(|record| record.line = self.lines + 1);
        self.content = LineContent::Understood;
        if let Some(container) = self.open.last_mut() {
            container.is_wrapper = true;
            if container.is_object {
                mem::swap(&mut container.quoted, &mut inner.records);
            }
        }
        self.records.append(&mut inner.records);
    }
}

/// Removes trailing commas, and the line breaks between values.
fn tidy(json: &[u8]) -> Vec<u8> {
    let mut out: Vec<u8> = Vec::with_capacity(json.len());
    let (mut in_string, mut is_escaped) = (false, false);
    for &byte in json {
        if !in_string && matches!(byte, b'}' | b']') {
            out.truncate(out.trim_ascii_end().len());
            out.pop_if(|last| *last == b',');
        }
        in_string ^= byte == b'"' && !is_escaped;
        is_escaped = byte == b'\\' && !is_escaped;
        out.push(if byte == b'\n' { b' ' } else { byte });
    }
    out
}
