//! Text format for fuzz inputs, one per line: printable ASCII, with `\xNN` for other bytes and backslashes.

use std::{fs, path::Path};

/// Reads the inputs in a file; none if it does not exist. Lines that start with `#` are comments.
pub fn read(path: &Path) -> Vec<Vec<u8>> {
    let text = fs::read_to_string(path).unwrap_or_default();
    text.lines().filter(|line| !line.is_empty() && !line.starts_with('#')).map(decode).collect()
}

pub fn encode(input: &[u8]) -> String {
    let mut line = String::new();
    for (at, &byte) in input.iter().enumerate() {
        let is_plain = matches!(byte, b' '..=b'~') && byte != b'\\' && (at, byte) != (0, b'#');
        if is_plain {
            line.push(char::from(byte))
        } else {
            line.push_str(&format!("\\x{byte:02x}"))
        }
    }
    line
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

#[test]
fn every_input_is_a_line() {
    let all: Vec<u8> = (0..=255).collect();
    for input in [&all[..], b"#", b"\\x41", b" "] {
        let line = encode(input);
        assert!(line.is_ascii() && !line.contains('\n') && !line.starts_with('#'));
        assert_eq!(decode(&line), input);
    }
}
