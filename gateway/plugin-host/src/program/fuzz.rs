//! Fuzz target for the output of programs, which should be answers in strfry's protocol.

#![allow(clippy::unwrap_used, reason = "a panic is a finding")]

use futures_util::FutureExt;
use nostr_gateway_protocol::EventId;
use tokio::io::AsyncReadExt;

use super::{
    lines::{Line, Lines},
    protocol,
};
use crate::chain::verdict::Verdict;

/// Maximum length of a line, in bytes.
const MAX_LINE: usize = 1_024;
/// Maximum length of a text for clients or the log, in bytes.
const MAX_TEXT: usize = 512;

/// Parses a program's output after the request about an event.
pub fn program(input: &[u8]) {
    let lines = read(input, 0);
    // A pipe delivers pieces of any length.
    for at in [1, input.len() / 2, input.len().saturating_sub(1)] {
        assert_eq!(read(input, at), lines, "in two pieces, the first of {at} bytes");
    }
    for line in lines {
        let (Line::Whole(line) | Line::Cut(line)) = line else { continue };
        assert!(line.len() <= MAX_LINE && !line.contains(&b'\n'));
        let said = match protocol::verdict(&line, &EventId([0x11; 32])) {
            Ok(Verdict::Reject(reason)) => reason.to_string(),
            Ok(verdict) => {
                assert!(matches!(
                    verdict,
                    Verdict::Accept | Verdict::ShadowReject | Verdict::Hold(_)
                ));
                continue;
            }
            Err(failure) => failure.to_string(),
        };
        assert!(said.len() <= MAX_TEXT && !said.contains(char::is_control), "{said:?}");
    }
}

fn read(input: &[u8], at: usize) -> Vec<Line> {
    let (first, second) = input.split_at(at.min(input.len()));
    let mut reader = Lines::new(first.chain(second), MAX_LINE);
    let mut lines = Vec::new();
    loop {
        let line = reader.next().now_or_never().expect("all bytes are there").unwrap();
        if line == Line::End {
            return lines;
        }
        lines.push(line);
    }
}
