//! Mutates fuzz inputs: byte by byte, and also by values if they are JSON.

use rand::{Rng, rngs::StdRng, seq::IndexedRandom};
use serde_json::Value;

/// Longer inputs are truncated.
pub const MAX_BYTES: usize = 64 * 1024;

/// Bytes with a meaning for parsers.
const BYTES: &[u8] = b"\0\x01\x02\x7f\x80\xff \t\n\"\\{}[]:;,.-+/#*=@0129aefx";
/// Numbers close to common limits.
const NUMBERS: &[&str] = &[
    "0",
    "-1",
    "1",
    "64",
    "255",
    "65535",
    "65536",
    "4294967296",
    "9007199254740991",
    "9007199254740992",
    "18446744073709551615",
    "18446744073709551616",
    "0.5",
    "1e999",
];

/// Returns a mutation of `input`, which may contain parts of `other`.
pub fn mutate(random: &mut StdRng, input: &[u8], other: &[u8]) -> Vec<u8> {
    let mut input = input.to_vec();
    if random.random_bool(0.2)
        && let Some(json) = with_other_value(random, &input, other)
    {
        input = json;
    }
    for _ in 0..random.random_range(1..=4) {
        change(random, &mut input, other);
    }
    if random.random_bool(0.005) {
        repeat(random, &mut input);
    }
    input.truncate(MAX_BYTES);
    input
}

fn change(random: &mut StdRng, input: &mut Vec<u8>, other: &[u8]) {
    let at = random.random_range(0..=input.len());
    let byte = BYTES.choose(random).copied().unwrap_or_default();
    match random.random_range(0..10) {
        0 => {
            if let Some(place) = input.get_mut(at) {
                *place ^= 1 << random.random_range(0..8);
            }
        }
        1 => {
            if let Some(place) = input.get_mut(at) {
                *place = byte;
            }
        }
        2 => input.insert(at, byte),
        3 => {
            let end = at + piece(random, &input[at..]).len();
            input.drain(at..end);
        }
        4 => {
            let copy = piece(random, input).to_vec();
            input.splice(at..at, copy);
        }
        5 => {
            input.splice(at..at, piece(random, other).iter().copied());
        }
        6 => {
            let same = piece(random, other);
            let end = input.len().min(at + same.len());
            input.splice(at..end, same.iter().copied());
        }
        7 => {
            input.truncate(at);
            input.extend_from_slice(&other[random.random_range(0..=other.len())..]);
        }
        8 => {
            let is_digit = |byte: &u8| byte.is_ascii_digit();
            let start = input[at..].iter().position(is_digit).map_or(at, |skip| at + skip);
            let length = input[start..].iter().take_while(|byte| is_digit(byte)).count();
            let number = NUMBERS.choose(random).copied().unwrap_or_default();
            input.splice(start..start + length, number.bytes());
        }
        // A length or count, as a big-endian number of up to four bytes.
        _ => {
            let near = [0, 1, input.len(), input.len() - at, 0x7fff_ffff, 0xffff_ffff];
            let number = near.choose(random).copied().unwrap_or_default() as u32;
            let bytes = number.wrapping_add(random.random_range(0..3)).to_be_bytes();
            let bytes = &bytes[random.random_range(0..4)..];
            let end = input.len().min(at + bytes.len());
            input.splice(at..end, bytes.iter().copied());
        }
    }
}

/// A random part of the bytes, which is usually short.
fn piece<'a>(random: &mut StdRng, bytes: &'a [u8]) -> &'a [u8] {
    let start = random.random_range(0..=bytes.len());
    let rest = &bytes[start..];
    let longest = rest.len().min(1 << random.random_range(0..10));
    &rest[..random.random_range(0..=longest)]
}

/// Repeats a part until the input is long, to find work that grows faster than its input.
fn repeat(random: &mut StdRng, input: &mut Vec<u8>) {
    let copy = piece(random, input).to_vec();
    if !copy.is_empty() {
        let at = random.random_range(0..=input.len());
        let times = (MAX_BYTES / copy.len()).saturating_sub(input.len() / copy.len());
        input.splice(at..at, copy.repeat(times));
    }
}

/// Replaces a random value in the JSON text with one from `other`.
fn with_other_value(random: &mut StdRng, input: &[u8], other: &[u8]) -> Option<Vec<u8>> {
    let mut json: Value = serde_json::from_slice(input).ok()?;
    let mut other: Value = serde_json::from_slice(other).ok()?;
    let value = random_value(random, &mut other).take();
    *random_value(random, &mut json) = value;
    Some(json.to_string().into_bytes())
}

fn random_value<'a>(random: &mut StdRng, json: &'a mut Value) -> &'a mut Value {
    let is_parent = match &*json {
        Value::Array(list) => !list.is_empty(),
        Value::Object(map) => !map.is_empty(),
        _ => false,
    };
    if !is_parent || random.random_bool(0.25) {
        return json;
    }
    let child = match json {
        Value::Array(list) => {
            let at = random.random_range(0..list.len());
            &mut list[at]
        }
        Value::Object(map) => {
            let at = random.random_range(0..map.len());
            map.values_mut().nth(at).unwrap()
        }
        _ => unreachable!("it has children"),
    };
    random_value(random, child)
}
