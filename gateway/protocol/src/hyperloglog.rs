//! The HyperLogLog registers of a COUNT result, which let clients merge counts of several relays (NIP-45).

use sha2::{Digest, Sha256};

use crate::{Filter, PublicKey, hex};

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HyperLogLog {
    /// The byte of a public key that selects its register: 8 to 23.
    offset: usize,
    /// The query is for reactions, reposts, quotes, replies or followers, which the NIP counts by author.
    pub counts_authors: bool,
    registers: Box<[u8; 256]>,
}

impl HyperLogLog {
    /// Empty registers for a query with exactly one tag value. `None` for all others, and for kinds that are not
    /// counted by author: NDK would show an estimate instead of the exact count.
    pub fn for_filters(filters: &[Filter]) -> Option<Self> {
        let [filter] = filters else { return None };
        let [(letter, values)] = &filter.tags[..] else { return None };
        let [value] = &values[..] else { return None };
        let key = match value.splitn(3, ':').collect::<Vec<_>>()[..] {
            [kind, key, _] if kind.parse::<u16>().is_ok() => key,
            _ => value,
        };
        let bytes: [u8; 32] = hex::decode(key).unwrap_or_else(|| Sha256::digest(value).into());
        let usual: &[u16] = match letter {
            b'e' | b'E' | b'a' | b'A' | b'q' => &[1, 6, 7, 16, 1111],
            b'p' => &[3],
            _ => &[],
        };
        if filter.kinds.iter().flatten().any(|kind| !usual.contains(kind)) {
            return None;
        }
        let counts_authors = filter.authors.is_none() && filter.kinds.is_some();
        Some(Self {
            counts_authors,
            offset: usize::from(bytes[16] >> 4) + 8,
            registers: Box::new([0; 256]),
        })
    }

    pub fn add(&mut self, author: &PublicKey) {
        let bits =
            author.0[self.offset + 1..].first_chunk().map_or(0, |bytes| u64::from_be_bytes(*bytes));
        let register = &mut self.registers[usize::from(author.0[self.offset])];
        *register = (*register).max(bits.leading_zeros() as u8 + 1);
    }

    pub fn to_hex(&self) -> String {
        hex::encode(&self.registers[..])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(value: &str) -> HyperLogLog {
        HyperLogLog::for_filters(&[Filter::parse(&format!(r##"{{"#e":["{value}"]}}"##)).unwrap()])
            .unwrap()
    }

    #[test]
    fn offsets_and_registers_are_those_of_the_nip() {
        let id = format!("{}f{}", "0".repeat(32), "1".repeat(31));
        // Digit 32 of the SHA-256 of "abc" is b.
        assert_eq!(
            [&id, &format!("30023:{id}:a:b"), "abc"].map(|value| of(value).offset),
            [23, 23, 19]
        );
        let mut hll = of(&id);
        for bytes in [[1, 0, 0x20], [1, 0x40, 0], [2, 0x80, 0]] {
            let mut key = [0xff; 32];
            key[23..26].copy_from_slice(&bytes);
            hll.add(&PublicKey(key));
        }
        assert_eq!(hll.to_hex(), format!("000b01{}", "00".repeat(253)));
        assert_eq!(HyperLogLog::for_filters(&[Filter::default()]), None);
        let wraps = Filter::parse(&format!(r##"{{"kinds":[1059],"#p":["{id}"]}}"##)).unwrap();
        assert_eq!(HyperLogLog::for_filters(&[wraps]), None);
    }
}
