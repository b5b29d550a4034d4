//! Parses public keys and event ids from hex or bech32, and stores them in sets.

/// A public key or event id as four big-endian words, so that a comparison takes at most four steps.
pub type Key = [u64; 4];

/// The value of each byte as a hexadecimal digit of either case, or 16 if it is not one.
const WORTH: [u8; 256] = {
    let mut worth = [0x10; 256];
    let mut digit = 0;
    while digit < 16 {
        worth[b"0123456789abcdef"[digit] as usize] = digit as u8;
        worth[b"0123456789ABCDEF"[digit] as usize] = digit as u8;
        digit += 1;
    }
    worth
};

/// Parses 64 hexadecimal digits of either case.
pub fn parse(text: &str) -> Option<Key> {
    let digits: &[u8; 64] = text.as_bytes().try_into().ok()?;
    let (mut key, mut all) = ([0; 4], 0);
    for (number, digits) in key.iter_mut().zip(digits.as_chunks::<16>().0) {
        for digit in digits {
            let worth = WORTH[usize::from(*digit)];
            all |= worth;
            *number = *number << 4 | u64::from(worth);
        }
    }
    (all < 16).then_some(key)
}

/// Parses an `npub1…` (NIP-19), and verifies its checksum (BIP 173).
pub fn parse_npub(text: &str) -> Option<Key> {
    const ALPHABET: &[u8] = b"qpzry9x8gf2tvdw0s3jn54khce6mua7l";
    const GENERATOR: [u32; 5] = [0x3b6a_57b2, 0x2650_8e6d, 0x1ea1_19fa, 0x3d42_33dd, 0x2a14_62b3];
    /// The letters of `npub`, as the checksum covers them.
    const PREFIX: [u8; 9] = [3, 3, 3, 3, 0, 14, 16, 21, 2];
    static VALUES: [u8; 256] = {
        let (mut values, mut digit) = ([32; 256], 0);
        while digit < 32 {
            values[ALPHABET[digit] as usize] = digit as u8;
            digit += 1;
        }
        values
    };
    let letters: [u8; 58] = text.strip_prefix("npub1")?.as_bytes().try_into().ok()?;
    let digits = letters.map(|letter| VALUES[usize::from(letter)]);
    let checksum = PREFIX.iter().chain(&digits).fold(1_u32, |sum, digit| {
        let shifted = ((sum & 0x1ff_ffff) << 5) ^ u32::from(*digit);
        (0..5).fold(shifted, |next, bit| next ^ (GENERATOR[bit] * ((sum >> (25 + bit)) & 1)))
    });
    // Each word lies within 14 digits of 5 bits.
    let word = |index: usize| {
        let covering = digits[index * 64 / 5..][..14].iter();
        let bits = covering.fold(0_u128, |bits, digit| (bits << 5) | u128::from(*digit));
        (bits >> (6 - index * 64 % 5)) as u64
    };
    (checksum == 1 && !digits.contains(&32)).then(|| std::array::from_fn(word))
}

/// A set of keys. Sorted instead of hashed, because an attacker could choose keys that collide and make
/// lookups slow.
#[derive(Default)]
pub struct Keys(Vec<Key>);

impl Keys {
    pub fn contains(&self, key: &Key) -> bool {
        self.0.binary_search(key).is_ok()
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn len(&self) -> usize {
        self.0.len()
    }
}

impl FromIterator<Key> for Keys {
    fn from_iter<I: IntoIterator<Item = Key>>(keys: I) -> Self {
        let mut keys = Vec::from_iter(keys);
        keys.sort_unstable();
        keys.dedup();
        Self(keys)
    }
}

/// Parses the public keys of the setting `key`.
///
/// # Errors
/// The message names the invalid entry.
pub fn listed<'a>(
    key: &'a str,
    texts: &'a [String],
) -> impl Iterator<Item = Result<Key, String>> + 'a {
    texts.iter().enumerate().map(move |(index, text)| {
        parse(text).ok_or_else(|| {
            format!("config.{key}[{index}]: want a public key of 64 hexadecimal digits")
        })
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_64_digits_of_either_case() {
        let text = "00112233445566778899aabbccddeeffFEDCBA9876543210fedcba98765432ff";
        let key = [0x0011_2233_4455_6677, 0x8899_aabb_ccdd_eeff, 0xfedc_ba98_7654_3210];
        assert_eq!(parse(text), Some([key[0], key[1], key[2], 0xfedc_ba98_7654_32ff]));
        assert_eq!(parse(&text.to_uppercase()), parse(text));
        for byte in 0..=127_u8 {
            let text = format!("{}{}", &text[..63], char::from(byte));
            assert_eq!(parse(&text).is_some(), byte.is_ascii_hexdigit(), "{text}");
        }
        assert_eq!(parse(&text[1..]), None);
        assert_eq!(parse(&format!("{text}0")), None);
        assert_eq!(parse(&format!("{}é", &text[..62])), None);
    }

    #[test]
    fn a_set_has_each_key_once() {
        let keys: Keys = [[3; 4], [1; 4], [2, 0, 0, 0], [3; 4]].into_iter().collect();
        assert_eq!(keys.len(), 3);
        for key in [[1; 4], [2, 0, 0, 0], [3; 4]] {
            assert!(keys.contains(&key));
        }
        for key in [[0; 4], [2, 0, 0, 1], [4; 4]] {
            assert!(!keys.contains(&key));
        }
        assert!(Keys::default().is_empty());
    }
}
