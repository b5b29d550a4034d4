//! The type and the ending of a file. Neither is ever one that a browser or a system would run.

use std::io;

use infer::MatcherType;
use tokio::{fs::File, io::AsyncReadExt};

/// Office files name their kind only after a few entries of their archive.
const SNIFFED_BYTES: u64 = 32 << 10;
const UNKNOWN: FileType = FileType { media_type: "application/octet-stream", ending: "bin" };
/// What `infer` counts as archives, although opening it runs or installs something.
const RUNNABLE: [&str; 7] = ["cab", "crx", "deb", "msi", "ps", "rpm", "swf"];

// Harmless formats that their first bytes do not tell apart, so that the client's word counts.
const TEXTS: &str = "txt csv tsv md json ics vcf gpx vtt";
const UNRECOGNIZED: &str = "mp3 aac aiff aif webm mts raf rw2 orf";
const IN_ZIP: &str =
    "docx xlsx pptx docm xlsm pptm dotx xltx ppsx odt ods odp odg epub pages numbers key";
const IN_OLE: &str = "doc xls ppt";
const IN_MP4: &str = "mp4 m4a m4b 3gp cr3 heic heics";
const IN_TIFF: &str = "tif tiff dng nef arw";

/// The ending of a name like `HASH.jpg`.
pub fn ending_of(name: &str) -> Option<&str> {
    name.rsplit_once('.').map(|(_, ending)| ending)
}

/// The name under which browsers play a format, where the libraries have another.
fn playable_name(ending: &str) -> Option<&'static str> {
    match ending {
        "m4a" | "m4b" => Some("audio/mp4"),
        "m4v" | "mov" => Some("video/mp4"),
        "opus" => Some("audio/ogg"),
        "flac" => Some("audio/flac"),
        "wav" => Some("audio/wav"),
        _ => None,
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FileType {
    pub media_type: &'static str,
    pub ending: &'static str,
}

impl FileType {
    /// `claimed` is the media type or the ending that a client has named.
    pub async fn read(file: &mut File, claimed: Option<&str>) -> io::Result<Self> {
        let mut start = Vec::new();
        file.take(SNIFFED_BYTES).read_to_end(&mut start).await?;
        Ok(Self::of(&start, claimed.unwrap_or_default()))
    }

    fn of(start: &[u8], claimed: &str) -> Self {
        let sniffed = Self::sniff(start);
        let choices: &[&str] = match sniffed.ending {
            "zip" | "docx" | "xlsx" | "pptx" => &[IN_ZIP],
            "doc" => &[IN_OLE],
            "mp4" => &[IN_MP4],
            "tif" => &[IN_TIFF],
            "ogg" => &["ogv"],
            "webm" => &["weba"],
            "bin" if start.contains(&0) && infer::get(start).is_none() => &[TEXTS, UNRECOGNIZED],
            "bin" => &[TEXTS],
            // A text can begin with their short signatures, like "BM".
            "bmp" | "mp3" if !start.contains(&0) => &[TEXTS],
            "mp3" => &["flac aac"],
            _ => &[],
        };
        let mut endings = choices.iter().flat_map(|list| list.split(' '));
        endings.find(|ending| is_claimed(ending, claimed)).map_or(sniffed, Self::of_ending)
    }

    fn sniff(start: &[u8]) -> Self {
        let Some(found) = infer::get(start) else {
            // Cameras and phones use more brands of MP4 than `infer` lists.
            return match start.get(4..11) {
                Some(b"ftyphei") => Self::of_ending("heic"),
                Some([b'f', b't', b'y', b'p', ..]) => Self::of_ending("mp4"),
                _ => UNKNOWN,
            };
        };
        let ending = found.extension();
        if matches!(found.matcher_type(), MatcherType::App | MatcherType::Text)
            || RUNNABLE.contains(&ending)
        {
            return UNKNOWN;
        }
        if ending == "heif" {
            return Self::of_ending("heic");
        }
        Self { media_type: playable_name(ending).unwrap_or(found.mime_type()), ending }
    }

    fn of_ending(ending: &'static str) -> Self {
        // Browsers run the scripts in any kind of XML.
        let usual = mime_guess::from_ext(ending).first_raw().filter(|name| !name.ends_with("xml"));
        Self { media_type: playable_name(ending).or(usual).unwrap_or(UNKNOWN.media_type), ending }
    }

    pub fn is_playable(self) -> bool {
        self.media_type.starts_with("audio/") || self.media_type.starts_with("video/")
    }

    /// Only these are shown in a browser. All others are attachments.
    pub fn is_media(self) -> bool {
        self.is_playable() || self.media_type.starts_with("image/")
    }
}

fn is_claimed(ending: &str, claimed: &str) -> bool {
    // Many types have an older name with "x-".
    let normal = |name: &str| name.trim().to_ascii_lowercase().replace("/x-", "/");
    let claimed = normal(claimed.split(';').next().unwrap_or_default());
    let mut types = mime_guess::from_ext(ending).iter_raw().chain(playable_name(ending));
    claimed == ending || claimed != UNKNOWN.media_type && types.any(|name| normal(name) == claimed)
}

#[cfg(test)]
mod tests {
    use rand::{RngExt, SeedableRng, rngs::StdRng};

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
        (b"\0\0\0\x14ftypmp42", "audio/mp4", "m4a", true),
        (b"\xff\xe3\x18\xc4\0", "audio/mpeg", "mp3", true),
        (b"MM\0*", "NEF", "nef", true),
        (b"PK\x03\x04", "pages", "pages", false),
        (b"PK\x03\x04", "apk", "zip", false),
        (b"<script>\0", "mp3", "bin", false),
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
