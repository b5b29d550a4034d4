//! gzip, zstd and xz: recognized by the first bytes when reading, chosen by the file name when writing.

use std::{
    io::{self, Read, Write},
    path::Path,
};

use flate2::{read::MultiGzDecoder, write::GzEncoder};
use liblzma::{
    read::XzDecoder,
    stream::{CONCATENATED, Stream},
    write::XzEncoder,
};

/// Files from `xz -9` need 65 MiB. zstd has a limit of its own, 128 MiB.
const MAX_XZ_MEMORY: u64 = 256 << 20;
/// Higher levels gain little, because ids and signatures are random.
const XZ_LEVEL: u32 = 2;

pub type Reader = Box<dyn Read + Send>;

#[derive(Debug, Clone, Copy)]
pub enum Compression {
    Gzip,
    Zstd,
    Xz,
}

impl Compression {
    pub fn of_content(head: &[u8]) -> Option<Self> {
        match head {
            [0x1f, 0x8b, ..] => Some(Self::Gzip),
            // pzstd begins with a skippable frame.
            [0x28, 0xb5, 0x2f, 0xfd, ..] | [0x50..=0x5f, 0x2a, 0x4d, 0x18, ..] => Some(Self::Zstd),
            [0xfd, b'7', b'z', b'X', b'Z', 0, ..] => Some(Self::Xz),
            _ => None,
        }
    }

    /// Fails if the name promises another compressed format.
    pub fn of_name(path: &Path) -> io::Result<Option<Self>> {
        match path.extension().unwrap_or_default().to_ascii_lowercase().to_str() {
            Some("gz") => Ok(Some(Self::Gzip)),
            Some("zst" | "zstd") => Ok(Some(Self::Zstd)),
            Some("xz") => Ok(Some(Self::Xz)),
            Some("zip" | "tar" | "tgz" | "bz2" | "7z" | "lz4") => {
                Err(io::Error::other("this format is not supported; use .gz, .zst or .xz"))
            }
            _ => Ok(None),
        }
    }

    pub fn decoder(self, input: Reader) -> io::Result<Reader> {
        Ok(match self {
            Self::Gzip => Box::new(MultiGzDecoder::new(input)),
            Self::Zstd => Box::new(zstd::Decoder::new(input)?),
            Self::Xz => Box::new(XzDecoder::new_stream(
                input,
                Stream::new_stream_decoder(MAX_XZ_MEMORY, CONCATENATED)?,
            )),
        })
    }
}

/// A writer whose output is complete after [`Self::finish`].
pub enum Encoder<W: Write> {
    Plain(W),
    Gzip(GzEncoder<W>),
    Zstd(zstd::Encoder<'static, W>),
    Xz(XzEncoder<W>),
}

impl<W: Write> Encoder<W> {
    pub fn new(compression: Option<Compression>, out: W) -> io::Result<Self> {
        Ok(match compression {
            None => Self::Plain(out),
            Some(Compression::Gzip) => {
                Self::Gzip(GzEncoder::new(out, flate2::Compression::default()))
            }
            Some(Compression::Zstd) => {
                Self::Zstd(zstd::Encoder::new(out, zstd::DEFAULT_COMPRESSION_LEVEL)?)
            }
            Some(Compression::Xz) => Self::Xz(XzEncoder::new(out, XZ_LEVEL)),
        })
    }

    pub fn write_all(&mut self, bytes: &[u8]) -> io::Result<()> {
        match self {
            Self::Plain(out) => out.write_all(bytes),
            Self::Gzip(out) => out.write_all(bytes),
            Self::Zstd(out) => out.write_all(bytes),
            Self::Xz(out) => out.write_all(bytes),
        }
    }

    pub fn finish(self) -> io::Result<W> {
        match self {
            Self::Plain(out) => Ok(out),
            Self::Gzip(out) => out.finish(),
            Self::Zstd(out) => out.finish(),
            Self::Xz(out) => out.finish(),
        }
    }
}
