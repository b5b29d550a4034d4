//! The binary form of cards, reports and marks, and its use as hex in JSON.

use crate::private::{Malformed, MemberId, bytes::Reader};

/// A type with exactly one binary form.
pub(super) trait Encoded: Sized {
    fn write(&self, out: &mut Vec<u8>);

    fn read(reader: &mut Reader<'_>) -> Result<Self, Malformed>;

    fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        self.write(&mut out);
        out
    }

    fn decode(bytes: &[u8]) -> Result<Self, Malformed> {
        let mut reader = Reader::new(bytes);
        let value = Self::read(&mut reader)?;
        reader.end()?;
        Ok(value)
    }
}

impl<T: Encoded> Encoded for Option<T> {
    fn write(&self, out: &mut Vec<u8>) {
        out.push(u8::from(self.is_some()));
        if let Some(value) = self {
            value.write(out);
        }
    }

    fn read(reader: &mut Reader<'_>) -> Result<Self, Malformed> {
        if reader.flag()? { T::read(reader).map(Some) } else { Ok(None) }
    }
}

/// Implements [`Encoded`] for a tuple struct around an array of bytes.
macro_rules! encoded_array {
    ($name:ident) => {
        impl $crate::private::mailbox::encoding::Encoded for $name {
            fn write(&self, out: &mut Vec<u8>) {
                out.extend_from_slice(&self.0);
            }

            fn read(
                reader: &mut $crate::private::bytes::Reader<'_>,
            ) -> Result<Self, $crate::private::Malformed> {
                reader.array().map(Self)
            }
        }
    };
}

/// Serializes an [`Encoded`] type as a string of hex digits.
macro_rules! serde_as_hex {
    ($name:ident) => {
        impl serde::Serialize for $name {
            fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                let bytes = $crate::private::mailbox::encoding::Encoded::encode(self);
                serializer.serialize_str(&$crate::hex::encode(&bytes))
            }
        }

        impl<'de> serde::Deserialize<'de> for $name {
            fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                let text = String::deserialize(deserializer)?;
                $crate::hex::decode_all(&text)
                    .ok_or($crate::private::Malformed)
                    .and_then(|bytes| $crate::private::mailbox::encoding::Encoded::decode(&bytes))
                    .map_err(serde::de::Error::custom)
            }
        }
    };
}

pub(super) use {encoded_array, serde_as_hex};

encoded_array!(MemberId);
serde_as_hex!(MemberId);

/// The first `N` bytes of a hash or of random bytes.
pub(super) fn truncate<const N: usize>(bytes: &[u8]) -> [u8; N] {
    *bytes.first_chunk().expect("hashes and random values have 32 bytes")
}
