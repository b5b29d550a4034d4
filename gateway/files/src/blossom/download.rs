//! Serves a file to a client that may read one of its topics.

use std::{
    io::SeekFrom,
    ops::{Bound, Range},
};

use futures_util::TryStreamExt;
use headers::HeaderMapExt;
use http_body_util::{BodyExt, StreamBody};
use hyper::{HeaderMap, Response, StatusCode, body::Frame, http::request::Parts};
use nostr_gateway_pipeline::traits::files::{
    FileClient, FileHash, FileRights, LinkSecret, Notes, TopicFile,
};
use nostr_gateway_protocol::{PublicKey, hex};
use tokio::{
    fs::File,
    io::{AsyncReadExt, AsyncSeekExt},
};
use tokio_util::io::ReaderStream;

use super::{
    Answer, Refusal,
    file_type::{FileType, ending_of},
    text,
    token::Token,
    with,
};
use crate::{Files, disk::CHUNK_BYTES};

/// A browser's media player requests the file a second time. That request is permitted only from the gateway's origin,
/// hence `allow-same-origin`. Scripts stay off.
const PLAYER_POLICY: &str = "sandbox allow-same-origin; default-src 'none'; media-src 'self'";

/// The bytes that the `Range` header asks for. An empty range cannot be satisfied. `None` means the whole file, with
/// which a server may also answer a request for several ranges (RFC 9110 §14.2).
fn requested_range(headers: &HeaderMap, size: u64) -> Option<Range<u64>> {
    let header = headers.typed_get::<headers::Range>()?;
    // The library drops a suffix that is longer than the file, so ranges are counted without the file's size.
    if header.satisfiable_ranges(u64::MAX).count() != 1 {
        return None;
    }
    match header.satisfiable_ranges(size).next() {
        Some((Bound::Included(first), Bound::Included(last))) => {
            Some(first..size.min(last.saturating_add(1)))
        }
        Some((Bound::Included(first), _)) => Some(first..size),
        Some(_) => None,
        // Such a suffix means all bytes (RFC 9110 §14.1.2).
        None => Some(0..size),
    }
}

impl Files {
    pub(super) async fn download(
        &self,
        hash: FileHash,
        request: &Parts,
        client: &FileClient,
    ) -> Result<Answer, Refusal> {
        let mut file = self.readable(hash, request, client).await?.ok_or_else(Refusal::unknown)?;
        let size = file.metadata().await?.len();
        let claimed = ending_of(request.uri.path());
        let file_type = FileType::read(&mut file, claimed).await?;
        let part = requested_range(&request.headers, size);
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
        if file_type.is_playable() {
            answer = with(answer, "content-security-policy", PLAYER_POLICY);
        }
        // The name gives a saved file the safe ending, whatever the link has.
        let disposition = if file_type.is_media() { "inline" } else { "attachment" };
        let name = format!("{}.{}", hex::encode(&hash), file_type.ending);
        answer =
            with(answer, "content-disposition", &format!("{disposition}; filename=\"{name}\""));
        answer = with(answer, "content-length", &(end - start).to_string());
        answer = with(answer, "content-type", file_type.media_type);
        Ok(with(answer, "accept-ranges", "bytes"))
    }

    /// Opens a file for a client, after fetching it if necessary.
    async fn readable(
        &self,
        hash: FileHash,
        request: &Parts,
        client: &FileClient,
    ) -> Result<Option<File>, Refusal> {
        let token = Token::read(&request.headers, "get", client);
        let key = token.and_then(|token| token.key_for(&hash)).ok();
        let rights = self.rights_to(hash, key, request, client).await?;
        if rights.topics.is_empty() && !rights.may_upload && !rights.is_trusted {
            return Ok(None);
        }
        let mut topics = self.services.store.topics_of(hash, Notes::Shown).await?;
        let is_in_any_topic = topics.iter().any(|named| named.has_entered);
        topics.retain(|named| rights.topics.contains(&named.topic));
        let mut may_read = topics.iter().any(|named| named.has_entered);
        if !may_read {
            // An uploader may read its file, because clients show an upload before its note is sent. That right ends
            // when the note is deleted or hidden.
            may_read = self.facts(hash).await?.uploads.iter().any(|upload| {
                let is_own = rights.is_trusted || Some(upload.uploader) == key;
                let awaits_note = upload.claims > 0;
                is_own && (awaits_note || is_in_any_topic)
            });
        }
        if may_read && let Some(file) = self.open_for(&hash, request).await {
            return Ok(Some(file));
        }
        // Even bytes that are here are served only after a member has delivered them in the client's topic.
        for named in topics {
            let wanted = TopicFile { topic: named.topic, hash };
            if let Err(error) = self.fetch_now(&wanted).await {
                return Err(Refusal(
                    StatusCode::NOT_FOUND,
                    format!("a member has it, but {error}"),
                ));
            }
            if self.has_entered(&wanted).await
                && let Some(file) = self.open_for(&hash, request).await
            {
                return Ok(Some(file));
            }
        }
        Ok(None)
    }

    /// The client's rights, with the topics that the secret in its link opens for this one file.
    async fn rights_to(
        &self,
        hash: FileHash,
        key: Option<PublicKey>,
        request: &Parts,
        client: &FileClient,
    ) -> Result<FileRights, Refusal> {
        let mut rights = (client.rights)(key);
        let Some(secret) = request.uri.query().and_then(LinkSecret::in_query) else {
            return Ok(rights);
        };
        let further_topics = &client.link_topics - &rights.topics;
        for topic in further_topics {
            let file = TopicFile { topic: topic.clone(), hash };
            if self.services.store.is_linked(file, secret).await? {
                rights.topics.insert(topic);
            }
        }
        Ok(rights)
    }

    /// Opens a file, and verifies its hash unless the requested range starts after the first byte. A media player
    /// sends many range requests, and each verification reads the entire file.
    async fn open_for(&self, hash: &FileHash, request: &Parts) -> Option<File> {
        let file = self.open_unverified(hash).await?;
        let size = file.metadata().await.ok()?.len();
        match requested_range(&request.headers, size) {
            Some(part) if part.start > 0 && !part.is_empty() => Some(file),
            _ => self.open_verified(hash).await,
        }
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
            let headers = [(hyper::header::RANGE, header.parse().unwrap())].into_iter().collect();
            assert_eq!(super::requested_range(&headers, 10), wanted, "{header}");
        }
    }
}
