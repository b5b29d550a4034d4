//! The type and the ending of a file. Neither is ever one that a browser or a system would run.

use std::io;

use infer::MatcherType;
use tokio::{fs::File, io::AsyncReadExt};

/// Office files name their kind only after a few entries of their archive.
const SNIFFED_BYTES: u64 = 32 << 10;
const UNKNOWN: FileType = FileType { media_type: "application/octet-stream", ending: "bin" };
/// What `infer` counts as archives, although opening it runs or installs something.
const RUNNABLE: [&str; 7] = ["cab", "crx", "deb", "msi", "ps", "rpm", "swf"];
/// Harmless formats that their first bytes do not show, so that the client's word counts.
const TEXTS: [&str; 9] = ["txt", "csv", "tsv", "md", "json", "ics", "vcf", "gpx", "vtt"];
const DOCUMENTS: [&str; 10] =
    ["doc", "xls", "ppt", "docx", "xlsx", "pptx", "odt", "ods", "odp", "epub"];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FileType {
    pub media_type: &'static str,
    pub ending: &'static str,
}

impl FileType {
    /// `claimed` is the media type that a client has named.
    pub async fn read(file: &mut File, claimed: Option<&str>) -> io::Result<Self> {
        let mut start = Vec::new();
        file.take(SNIFFED_BYTES).read_to_end(&mut start).await?;
        Ok(Self::of(&start, claimed.unwrap_or_default()))
    }

    fn of(start: &[u8], claimed: &str) -> Self {
        let sniffed = Self::sniff(start);
        let refined = match sniffed.ending {
            "zip" | "doc" => Self::claimed(claimed, &DOCUMENTS),
            "bin" => Self::claimed(claimed, &TEXTS),
            // A text can begin with their short signatures, like "BM".
            "bmp" | "mp3" if !start.contains(&0) => Self::claimed(claimed, &TEXTS),
            _ => None,
        };
        refined.unwrap_or(sniffed)
    }

    fn sniff(start: &[u8]) -> Self {
        let Some(found) = infer::get(start) else {
            // Cameras and phones use more brands of MP4 than `infer` lists.
            return match start.get(4..11) {
                Some(b"ftyphei") => Self { media_type: "image/heic", ending: "heic" },
                Some([b'f', b't', b'y', b'p', ..]) => {
                    Self { media_type: "video/mp4", ending: "mp4" }
                }
                _ => UNKNOWN,
            };
        };
        let ending = found.extension();
        if matches!(found.matcher_type(), MatcherType::App | MatcherType::Text)
            || RUNNABLE.contains(&ending)
        {
            return UNKNOWN;
        }
        // The names under which browsers play them.
        let (media_type, ending) = match ending {
            "heif" => ("image/heic", "heic"),
            "m4a" => ("audio/mp4", ending),
            "m4v" | "mov" if start.get(4..8) == Some(b"ftyp") => ("video/mp4", ending),
            "opus" => ("audio/ogg", ending),
            "flac" => ("audio/flac", ending),
            "wav" => ("audio/wav", ending),
            _ => (found.mime_type(), ending),
        };
        Self { media_type, ending }
    }

    /// The first of these endings that belongs to the claimed type.
    fn claimed(claimed: &str, endings: &[&'static str]) -> Option<Self> {
        // Many types have an older name with "x-".
        let normal = |name: &str| name.trim().to_ascii_lowercase().replace("/x-", "/");
        let claimed = normal(claimed.split(';').next()?);
        endings.iter().find_map(|ending| {
            let media_type =
                mime_guess::from_ext(ending).iter_raw().find(|name| normal(name) == claimed)?;
            // Browsers run the scripts in any kind of XML.
            let media_type =
                if media_type.ends_with("xml") { UNKNOWN.media_type } else { media_type };
            Some(Self { media_type, ending })
        })
    }

    pub fn is_playable(self) -> bool {
        self.media_type.starts_with("audio/") || self.media_type.starts_with("video/")
    }

    /// Only these are shown in a browser. All others are attachments.
    pub fn is_media(self) -> bool {
        self.is_playable() || self.media_type.starts_with("image/")
    }
}

#[cfg(test)]
mod tests {
    use rand::{Rng, SeedableRng, rngs::StdRng};

    use super::*;

    const WORD: &str = "application/vnd.openxmlformats-officedocument.wordprocessingml.document";
    const OLE: &[u8] = b"\xd0\xcf\x11\xe0\xa1\xb1\x1a\xe1";
    const SAMPLES: &[(&[u8], &str, &str, bool)] = &[
        (b"\xff\xd8\xff", "text/html", "jpg", true),
        (b"\0\0\0\x18ftypheic\0\0\0\0mif1heic", "", "heic", true),
        (b"\0\0\0\x18ftypheix", "", "heic", true),
        (b"\0\0\0\x1cftypM4A ", "", "m4a", true),
        (b"\0\0\0\x14ftypqt  ", "", "mov", true),
        (b"\0\0\0\x14ftypXAVC", "", "mp4", true),
        (b"\xff\xfb\x90\x64", "", "mp3", true),
        (b"RIFF\0\x02\0\0WAVEfmt ", "", "wav", true),
        (b"%PDF-1.7\n", "text/plain", "pdf", false),
        (b"PK\x03\x04", "application/zip", "zip", false),
        (b"PK\x03\x04", "application/java-archive", "zip", false),
        (b"PK\x03\x04", WORD, "docx", false),
        (OLE, "application/vnd.ms-excel", "xls", false),
        (OLE, "application/x-msi", "doc", false),
        (b"Dear all", "Text/Plain; charset=utf-8", "txt", false),
        (b"BMI,weight", "text/csv", "csv", false),
        (b"BEGIN:VCARD", "text/vcard", "vcf", false),
        (b"<?xml version='1.0'?><gpx>", "application/gpx+xml", "gpx", false),
        (b"<!doctype html>", "text/html", "bin", false),
        (b"<svg>", "image/svg+xml", "bin", false),
        (b"not a picture", "image/png", "bin", false),
        (b"alert(1)", "text/javascript", "bin", false),
        (b"#!/bin/sh", "application/x-sh", "bin", false),
        (b"MZ\x90", "application/x-msdownload", "bin", false),
        (b"!<arch>\ndebian-binary", "", "bin", false),
    ];

    #[test]
    fn endings_are_kept_unless_the_file_could_run() {
        for (start, claimed, ending, is_media) in SAMPLES {
            let found = FileType::of(&[start, &[b' '; 100][..]].concat(), claimed);
            assert_eq!((found.ending, found.is_media()), (*ending, *is_media), "{claimed}");
        }
    }

    #[test]
    fn cut_and_garbled_files_get_a_harmless_type() {
        let mut random = StdRng::seed_from_u64(1);
        for (start, claimed, ..) in SAMPLES.iter().cycle().take(5_000) {
            let mut bytes = start.to_vec();
            bytes.resize_with(random.random_range(1..80), || random.random());
            let at = random.random_range(0..bytes.len());
            bytes[at] = random.random();
            let found = FileType::of(&bytes, claimed).media_type;
            assert!(!["html", "xml", "script"].iter().any(|end| found.ends_with(end)), "{found}");
        }
    }
}
