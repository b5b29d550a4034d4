//! Accepts and withdraws uploads. No answer depends on whether another key has brought the file here.

use std::{io, time::Duration};

use http_body_util::{BodyExt, Limited};
use hyper::{HeaderMap, StatusCode, body::Incoming};
use nostr_gateway_pipeline::traits::files::{
    FileChange, FileClient, FileHash, LinkSecret, NoteState, Notes, hash_in,
};
use nostr_gateway_protocol::{PublicKey, hex};
use nostr_gateway_sys::clock::unix_now;
use serde_json::{Value, json};
use tokio::{fs::File, time::timeout};
use tokio_util::io::StreamReader;

use super::{
    Answer, Refusal,
    file_type::{FileType, ending_of},
    header, text,
    token::Token,
    with,
};
use crate::{FileError, Files, catalog::cost, disk::Disk};

const MAX_MIRROR_BYTES: usize = 8 << 10;
const MIRROR_TIMEOUT: Duration = Duration::from_secs(10);

/// A client that may upload.
struct Uploader {
    token: Token,
    is_guest: bool,
    /// From `X-SHA-256`.
    announced: Option<FileHash>,
}

impl Uploader {
    fn of(headers: &HeaderMap, client: &FileClient) -> Result<Self, Refusal> {
        Self::of_any_file(headers, client)?.of_announced_file()
    }

    fn of_any_file(headers: &HeaderMap, client: &FileClient) -> Result<Self, Refusal> {
        let token = Token::read(headers, "upload", client)?;
        let rights = (client.rights)(Some(token.key));
        if !rights.may_upload {
            let why = "only owners and the users of private topics may upload";
            return Err(Refusal(StatusCode::FORBIDDEN, why.to_owned()));
        }
        let mut announced = None;
        if let Some(text) = header(headers, "x-sha-256") {
            let hash = hex::decode(&text.to_ascii_lowercase()).ok_or(FileError::WrongHash)?;
            announced = Some(hash);
        }
        Ok(Self { token, is_guest: !rights.is_owner && !rights.is_trusted, announced })
    }

    fn of_announced_file(self) -> Result<Self, Refusal> {
        if let Some(hash) = &self.announced {
            self.token.key_for(hash)?;
        }
        Ok(self)
    }

    fn claim(&self, hash: FileHash) -> Result<FileChange, Refusal> {
        if self.announced.is_some_and(|announced| announced != hash) {
            return Err(FileError::WrongHash.into());
        }
        Ok(FileChange::Uploaded {
            hash,
            uploader: self.token.key_for(&hash)?,
            is_guest: self.is_guest,
        })
    }
}

impl Files {
    /// Answers whether an upload would be accepted (BUD-06).
    pub(super) async fn check_upload(
        &self,
        headers: &HeaderMap,
        client: &FileClient,
    ) -> Result<Answer, Refusal> {
        let uploader = Uploader::of_any_file(headers, client)?;
        let length = header(headers, "x-content-length");
        // Flotilla probes with a dummy hash, and silently uses a public server after any refusal. So a lack of space
        // is left for the upload to report.
        let is_probe = uploader.announced.is_some() && uploader.token.is_for_no_file();
        let uploader = if is_probe { uploader } else { uploader.of_announced_file()? };
        match self.check_length(&uploader, length).await {
            Err(FileError::Quota | FileError::DiskFull) if is_probe => {}
            checked => checked?,
        }
        Ok(text(StatusCode::OK, String::new()))
    }

    pub(super) async fn upload(
        &self,
        body: &mut Incoming,
        headers: &HeaderMap,
        client: &FileClient,
    ) -> Result<Answer, Refusal> {
        let store = &*self.services.store;
        let uploader = Uploader::of(headers, client)?;
        self.check_length(&uploader, header(headers, "content-length")).await?;
        let _permit = self.uploads.permit(uploader.is_guest)?;

        let partial = self.disk.new_upload().await?;
        let source = StreamReader::new(body.map_err(io::Error::other).into_data_stream());
        let size =
            self.disk.append(&partial, source, self.config.max_file_bytes + 1, store).await?;
        let hash = Disk::finish(partial.to_path_buf()).await?;
        let claimed_type = header(headers, "content-type");
        let answer = descriptor(File::open(&partial).await?, &hash, claimed_type, client).await?;

        let mut work = self.settle().await?;
        self.check_size(&uploader, Some(hash), size).await?;
        let claim = uploader.claim(hash)?;
        work.changed.insert(hash);
        // In this order, a crash leaves no file that the database does not list.
        store.change_files(vec![claim]).await?;
        self.disk.keep(partial.to_path_buf(), hash).await?;
        Ok(answer)
    }

    /// Repeats an upload without its bytes (BUD-04). Clients do that when `HEAD` has found the file. The URL only
    /// names the hash, and is never fetched.
    pub(super) async fn mirror(
        &self,
        body: &mut Incoming,
        headers: &HeaderMap,
        client: &FileClient,
    ) -> Result<Answer, Refusal> {
        let uploader = Uploader::of(headers, client)?;
        let Some(name) = mirrored_name(body).await else {
            return Err(Refusal(
                StatusCode::BAD_REQUEST,
                r#"the body is not {"url": "URL"}"#.to_owned(),
            ));
        };
        let unknown = || {
            let why =
                "this key has not uploaded the file here, and no URL is fetched; use PUT /upload";
            Refusal(StatusCode::NOT_FOUND, why.to_owned())
        };
        let hash = hash_in(&name)
            .or(uploader.announced)
            .or(uploader.token.only_hash())
            .ok_or_else(unknown)?;
        let claim = uploader.claim(hash)?;
        if !self.has_file_of(uploader.token.key, hash, client).await? {
            return Err(unknown());
        }
        let claimed = ending_of(&name).or(header(headers, "x-content-type"));
        let file = self.open_verified(&hash).await.ok_or_else(unknown)?;
        let answer = descriptor(file, &hash, claimed, client).await?;

        let mut work = self.settle().await?;
        let size =
            self.catalog.lock().get(&hash).and_then(|entry| entry.size).ok_or_else(unknown)?;
        self.check_size(&uploader, Some(hash), size).await?;
        work.changed.insert(hash);
        self.services.store.change_files(vec![claim]).await?;
        Ok(answer)
    }

    /// Whether a key has uploaded a file, or has posted it in a topic in which the client can read it.
    async fn has_file_of(
        &self,
        key: PublicKey,
        hash: FileHash,
        client: &FileClient,
    ) -> Result<bool, FileError> {
        let facts = self.facts(hash).await?;
        let readable = (client.rights)(Some(key)).topics;
        let shown = self.services.store.topics_of(hash, Notes::Shown).await?;
        let is_posted = facts.notes.iter().any(|note| {
            note.author == key
                && readable.contains(&note.topic)
                && shown.iter().any(|named| named.topic == note.topic && named.has_entered)
        });
        Ok(is_posted || facts.uploads.iter().any(|upload| upload.uploader == key))
    }

    /// Checks an announced length, before any byte is read.
    async fn check_length(
        &self,
        uploader: &Uploader,
        length: Option<&str>,
    ) -> Result<(), FileError> {
        let length = length.and_then(|length| length.parse().ok()).unwrap_or(0);
        drop(self.settle().await?);
        self.check_size(uploader, uploader.announced.or(uploader.token.only_hash()), length)
            .await?;
        if self.services.store.room() < cost(length) {
            return Err(FileError::DiskFull);
        }
        Ok(())
    }

    async fn check_size(
        &self,
        uploader: &Uploader,
        hash: Option<FileHash>,
        size: u64,
    ) -> Result<(), FileError> {
        if size > self.config.max_file_bytes {
            return Err(FileError::TooLarge(self.config.max_file_bytes));
        }
        let totals = self.catalog.lock().totals();
        let max = self.config.uploads_bytes;
        let is_over_half = uploader.is_guest && totals.of_guests.cost + cost(size) > max / 2;
        if totals.own.cost + cost(size) <= max && !is_over_half {
            return Ok(());
        }
        // A repeated upload needs no space.
        let Some(hash) = hash else { return Err(FileError::Quota) };
        let uploads = self.facts(hash).await?.uploads;
        let is_counted =
            self.catalog.lock().get(&hash).is_some_and(|entry| entry.reason().is_own());
        if is_counted && uploads.iter().any(|upload| upload.uploader == uploader.token.key) {
            Ok(())
        } else {
            Err(FileError::Quota)
        }
    }

    /// Withdraws a key's uploads of a file that still await a note. Fails if the key has posted the file: then the
    /// note must be deleted instead.
    pub(super) async fn withdraw(
        &self,
        hash: FileHash,
        headers: &HeaderMap,
        client: &FileClient,
    ) -> Result<Answer, Refusal> {
        let key = Token::read(headers, "delete", client)?.key_for(&hash)?;
        let mut work = self.settle().await?;
        let facts = self.facts(hash).await?;
        let upload = facts.uploads.iter().find(|upload| upload.uploader == key);
        let upload = upload
            .filter(|upload| upload.is_named || upload.claims > 0)
            .ok_or_else(Refusal::unknown)?;
        let is_posted = upload.is_named && !facts.entered.is_empty()
            || facts.notes.iter().any(|note| note.author == key && note.state != NoteState::Ended);
        if is_posted {
            return Err(Refusal(
                StatusCode::CONFLICT,
                "a note names this file; delete the note".to_owned(),
            ));
        }
        work.changed.insert(hash);
        self.services.store.change_files(vec![FileChange::Withdrawn(hash, key)]).await?;
        self.settle_locked(&mut work).await?;
        Ok(text(StatusCode::OK, String::new()))
    }
}

/// The last part of the path in the body of `PUT /mirror`.
async fn mirrored_name(body: &mut Incoming) -> Option<String> {
    let body =
        timeout(MIRROR_TIMEOUT, Limited::new(body, MAX_MIRROR_BYTES).collect()).await.ok()?.ok()?;
    let request: Value = serde_json::from_slice(&body.to_bytes()).ok()?;
    let path = request["url"].as_str()?.split(['?', '#']).next()?;
    Some(path.rsplit('/').next()?.to_owned())
}

/// The answer to an accepted upload (BUD-02).
async fn descriptor(
    mut file: File,
    hash: &FileHash,
    claimed_type: Option<&str>,
    client: &FileClient,
) -> io::Result<Answer> {
    let FileType { media_type, ending } = FileType::read(&mut file, claimed_type).await?;
    let size = file.metadata().await?.len();
    let sha256 = hex::encode(hash);
    let query = LinkSecret(rand::random()).query(ending);
    let descriptor = json!({
        "url": format!("{}/{sha256}.{ending}?{query}", client.base_url),
        "sha256": sha256,
        "size": size,
        "type": media_type,
        "uploaded": unix_now(),
    });
    Ok(with(text(StatusCode::OK, descriptor.to_string()), "content-type", "application/json"))
}
