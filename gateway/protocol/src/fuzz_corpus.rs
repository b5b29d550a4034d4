//! Runs the check of a parser on its corpus.
//!
//! Each parser of untrusted input has a corpus in `corpus/` of its package, and a check in a `fuzz.rs`
//! beside it. `parsers!` makes a test of each, and lists them for the fuzz target in `gateway/fuzz`.

use std::{panic, time::Duration};

use sha2::{Digest, Sha256};

/// Maximum length of an input, as in `just fuzz`.
const MAX_BYTES: usize = 64 * 1024;
/// Number of mutations in a test.
const MUTATIONS: usize = 1_000;
/// Limit on the CPU time for one input in a test, which is not optimized.
const MAX_TEST_TIME: Duration = Duration::from_secs(1);

/// Declares the list `parsers::ALL`, and the test `parsers::NAME` for each `NAME: CHECK`.
#[macro_export]
macro_rules! parsers {
    ($($name:ident: $check:expr,)*) => {
        pub mod parsers {
            pub const ALL: &[$crate::fuzz_corpus::Parser] = &[$($crate::fuzz_corpus::Parser {
                name: stringify!($name),
                corpus: include_str!(concat!(
                    env!("CARGO_MANIFEST_DIR"), "/corpus/", stringify!($name), ".txt"
                )),
                check: $check,
            }),*];
            $(
                #[test]
                fn $name() {
                    ALL.iter().find(|parser| parser.name == stringify!($name)).unwrap().test();
                }
            )*
        }
    };
}

pub struct Parser {
    pub name: &'static str,
    /// One input per line: printable ASCII, with `\xNN` for other bytes and backslashes. `#` starts a comment.
    pub corpus: &'static str,
    /// Accepts any bytes, and panics if the parser violates one of its guarantees.
    pub check: fn(&[u8]),
}

impl Parser {
    /// Decodes the corpus.
    pub fn inputs(&self) -> Vec<Vec<u8>> {
        let lines = self.corpus.lines().filter(|line| !line.is_empty() && !line.starts_with('#'));
        lines.map(decode).collect()
    }

    /// Checks the corpus, the empty input and a fixed sequence of mutations.
    pub fn test(&self) {
        let mut inputs = self.inputs();
        assert!(!inputs.is_empty(), "the corpus of {} is empty", self.name);
        inputs.push(Vec::new());
        let mutations = (0..MUTATIONS).map(|n| mutate(&inputs, n));
        for input in inputs.iter().cloned().chain(mutations) {
            self.run(&input, MAX_TEST_TIME);
        }
    }

    /// Checks one input. It has three attempts to stay within `max`, because the first may initialize statics.
    pub fn run(&self, input: &[u8], max: Duration) {
        let (name, check) = (self.name, self.check);
        let is_fast = move || {
            let started_at = thread_time();
            check(input);
            thread_time() - started_at <= max
        };
        let result = panic::catch_unwind(move || {
            assert!((0..3).any(|_| is_fast()), "{} bytes take more than {max:?}", input.len());
        });
        assert!(result.is_ok(), "add this line to corpus/{name}.txt:\n{}", encode(input));
    }
}

/// Replaces a short part of an input with a random byte, a part of another input, or 64 KiB of copies of that.
fn mutate(inputs: &[Vec<u8>], n: usize) -> Vec<u8> {
    let hash: [u8; 32] = Sha256::digest(n.to_string()).into();
    let random = |at: usize, max: usize| {
        usize::from(u16::from_le_bytes([hash[2 * at], hash[2 * at + 1]])) % (max + 1)
    };
    let (input, other) = (&inputs[n % inputs.len()], &inputs[random(0, inputs.len() - 1)]);
    let (head, rest) = input.split_at(random(1, input.len()));
    let part = &other[random(2, other.len())..];
    let part = &part[..random(3, part.len().min(64))];
    let (new, removed) = match random(4, 199) {
        0 => (part.repeat(MAX_BYTES.saturating_sub(input.len()) / part.len().max(1)), 0),
        1..100 => (vec![hash[31]], 1),
        100..110 => (Vec::new(), rest.len()),
        _ => (part.to_vec(), random(5, part.len())),
    };
    [head, new.as_slice(), &rest[removed.min(rest.len())..]].concat()
}

fn encode(input: &[u8]) -> String {
    let encode = |&byte: &u8| match byte {
        b' '..=b'~' if byte != b'\\' && byte != b'#' => char::from(byte).to_string(),
        _ => format!("\\x{byte:02x}"),
    };
    input.iter().map(encode).collect()
}

fn decode(line: &str) -> Vec<u8> {
    let mut parts = line.split("\\x");
    let mut input = parts.next().unwrap().as_bytes().to_vec();
    for part in parts {
        let (digits, rest) = part.split_at(2);
        input.push(u8::from_str_radix(digits, 16).unwrap());
        input.extend_from_slice(rest.as_bytes());
    }
    input
}

/// The CPU time of this thread, which does not depend on the machine's load.
#[cfg(unix)]
fn thread_time() -> Duration {
    let time = rustix::time::clock_gettime(rustix::time::ClockId::ThreadCPUTime);
    Duration::new(time.tv_sec.try_into().unwrap(), time.tv_nsec.try_into().unwrap())
}

#[cfg(not(unix))]
fn thread_time() -> Duration {
    use std::{sync::LazyLock, time::Instant};
    static START: LazyLock<Instant> = LazyLock::new(Instant::now);
    START.elapsed()
}

#[test]
fn every_input_is_a_line() {
    let all: Vec<u8> = (0..=255).collect();
    for input in [&all[..], b"#", b"\\x41", b" "] {
        let line = encode(input);
        assert!(line.is_ascii() && !line.contains('\n') && !line.starts_with('#'));
        assert_eq!(decode(&line), input);
    }
}
