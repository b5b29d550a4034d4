//! Serves a file to a client that may read one of its topics.

use std::{
    io::{self, SeekFrom},
    ops::Range,
};

use futures_util::TryStreamExt;
use http_body_util::{BodyExt, StreamBody};
use hyper::{HeaderMap, Response, StatusCode, body::Frame};
use nostr_gateway_pipeline::files::{FileClient, FileHash, FileSource, TopicFile};
use tokio::{
    fs::File,
    io::{AsyncReadExt, AsyncSeekExt},
};
use tokio_util::io::ReaderStream;

use super::{Answer, Refusal, header, text, token::Token, with};
use crate::{Files, disk::CHUNK_BYTES};

/// The types that cannot contain scripts: the offset and bytes of each signature, the type and its extension.
const MEDIA: [(usize, &[u8], &str, &str); 10] = [
    (0, b"\x89PNG", "image/png", "png"),
    (0, b"\xff\xd8\xff", "image/jpeg", "jpg"),
    (0, b"GIF8", "image/gif", "gif"),
    (8, b"WEBP", "image/webp", "webp"),
    (4, b"ftypavif", "image/avif", "avif"),
    (4, b"ftyphei", "image/heic", "heic"),
    (4, b"ftyp", "video/mp4", "mp4"),
    (0, b"\x1a\x45\xdf\xa3", "video/webm", "webm"),
    (0, b"OggS", "audio/ogg", "ogg"),
    (0, b"ID3", "audio/mpeg", "mp3"),
];
const OTHER: &str = "application/octet-stream";

/// A file's type and extension by its first bytes, whatever its uploader or its URL says.
pub(super) async fn media_type(file: &mut File) -> io::Result<(&'static str, &'static str)> {
    let mut start = Vec::new();
    file.take(12).read_to_end(&mut start).await?;
    let known = MEDIA
        .iter()
        .find(|(at, bytes, ..)| start.get(*at..).is_some_and(|rest| rest.starts_with(bytes)));
    Ok(known.map_or((OTHER, "bin"), |(.., name, extension)| (name, extension)))
}

/// Parses a `Range` header (RFC 9110). `None` means the whole file; an empty range cannot be satisfied.
fn range(header: &str, size: u64) -> Option<Range<u64>> {
    match header.strip_prefix("bytes=")?.trim().split_once('-')? {
        ("", length) => Some(size.saturating_sub(length.parse().ok()?)..size),
        (first, "") => Some(first.parse().ok()?..size),
        (first, last) => {
            Some(first.parse().ok()?..size.min(last.parse::<u64>().ok()?.saturating_add(1)))
        }
    }
}

impl Files {
    pub(super) async fn download(
        &self,
        hash: FileHash,
        headers: &HeaderMap,
        client: &FileClient,
    ) -> Result<Answer, Refusal> {
        let mut file = self.readable(hash, headers, client).await?.ok_or_else(Refusal::unknown)?;
        let (size, (media_type, _)) = (file.metadata().await?.len(), media_type(&mut file).await?);
        let part = header(headers, "range").and_then(|header| range(header, size));
        if part.as_ref().is_some_and(Range::is_empty) {
            return Ok(with(
                text(StatusCode::RANGE_NOT_SATISFIABLE, String::new()),
                "content-range",
                &format!("bytes */{size}"),
            ));
        }
        let Range { start, end } = part.clone().unwrap_or(0..size);
        file.seek(SeekFrom::Start(start)).await?;
        let frames =
            ReaderStream::with_capacity(file.take(end - start), CHUNK_BYTES).map_ok(Frame::data);
        let mut answer = Response::new(StreamBody::new(frames).boxed_unsync());
        if part.is_some() {
            *answer.status_mut() = StatusCode::PARTIAL_CONTENT;
            answer = with(answer, "content-range", &format!("bytes {start}-{}/{size}", end - 1));
        }
        answer = with(
            answer,
            "content-disposition",
            if media_type == OTHER { "attachment" } else { "inline" },
        );
        answer = with(answer, "content-length", &(end - start).to_string());
        Ok(with(with(answer, "content-type", media_type), "accept-ranges", "bytes"))
    }

    /// Opens a file for a client, after fetching it if necessary.
    async fn readable(
        &self,
        hash: FileHash,
        headers: &HeaderMap,
        client: &FileClient,
    ) -> Result<Option<File>, Refusal> {
        let key = Token::read(headers, "get", client).and_then(|token| token.key_for(&hash)).ok();
        let rights = (client.rights)(key);
        if rights.topics.is_empty() && !rights.may_upload && !rights.is_trusted {
            return Ok(None);
        }
        let mut topics = self.topics_of(hash, true).await?;
        let is_in_topic = topics.iter().any(|(_, has_entered)| *has_entered);
        let mut uploads = self.services.store.uploads(Some(hash)).await?;
        uploads.retain(|upload| {
            (is_in_topic || !upload.is_named) && (rights.is_trusted || Some(upload.uploader) == key)
        });
        topics.retain(|(topic, _)| rights.topics.contains(topic));
        if (!uploads.is_empty() || topics.iter().any(|(_, has_entered)| *has_entered))
            && let Some(file) = self.disk.open(&hash).await
        {
            return Ok(Some(file));
        }
        for (topic, _) in topics {
            let file = TopicFile { topic, hash };
            if self.fetch(&file, true).await {
                return Ok(self.open(&file).await);
            }
        }
        Ok(None)
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn ranges_end_with_the_file() {
        for (header, wanted) in [
            ("bytes=2-4", Some(2..5)),
            ("bytes=2-", Some(2..10)),
            ("bytes=-3", Some(7..10)),
            ("bytes=-30", Some(0..10)),
            ("bytes=0-18446744073709551615", Some(0..10)),
            ("bytes=10-", Some(10..10)),
            ("bytes=0-1,4-5", None),
            ("lines=0-1", None),
        ] {
            assert_eq!(super::range(header, 10), wanted, "{header}");
        }
    }
}
