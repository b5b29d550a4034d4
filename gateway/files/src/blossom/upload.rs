//! Accepts and withdraws uploads. No answer depends on whether the file is here already.

use std::io;

use http_body_util::BodyExt;
use hyper::{HeaderMap, StatusCode, body::Incoming};
use nostr_gateway_pipeline::files::{FileChange, FileClient, FileHash, Upload};
use nostr_gateway_protocol::hex;
use nostr_gateway_sys::clock::unix_now;
use serde_json::json;
use tokio_util::io::StreamReader;

use super::{Answer, Refusal, download::media_type, header, text, token::Token, with};
use crate::{
    FileError, Files,
    disk::{Disk, cost},
};

impl Files {
    /// Without a body, it only checks whether the upload would be accepted (BUD-06).
    pub(super) async fn upload(
        &self,
        body: Option<&mut Incoming>,
        headers: &HeaderMap,
        client: &FileClient,
    ) -> Result<Answer, Refusal> {
        let (token, store) = (Token::read(headers, "upload", client)?, &*self.services.store);
        let rights = (client.rights)(Some(token.key));
        if !rights.may_upload {
            let why = "only owners and the users of private topics may upload";
            return Err(Refusal(StatusCode::FORBIDDEN, why.to_owned()));
        }
        let is_guest = !rights.is_owner && !rights.is_trusted;
        let announced = header(headers, "x-sha-256")
            .map(|hash| hex::decode(&hash.to_ascii_lowercase()).ok_or(FileError::WrongHash))
            .transpose()?;
        announced.map(|hash| token.key_for(&hash)).transpose()?;
        let length =
            header(headers, if body.is_some() { "content-length" } else { "x-content-length" });
        let length = length.and_then(|length| length.parse().ok()).unwrap_or(0);
        self.check_size(length, is_guest).await?;
        if store.room() < cost(length) {
            return Err(FileError::DiskFull.into());
        }
        let Some(body) = body else { return Ok(text(StatusCode::OK, String::new())) };
        let busy =
            |_| Refusal(StatusCode::TOO_MANY_REQUESTS, "too many uploads at once".to_owned());
        let _permit = self.upload_permits[usize::from(is_guest)].try_acquire().map_err(busy)?;

        let (partial, source) =
            (self.disk.new_upload().await?, body.map_err(io::Error::other).into_data_stream());
        let size = self
            .disk
            .append(&partial, StreamReader::new(source), self.config.max_file_bytes + 1, store)
            .await?;
        let hash = Disk::finish(partial.to_path_buf()).await?;
        let (media_type, extension) =
            media_type(&mut tokio::fs::File::open(&partial).await?).await?;
        let _changing = self.changing.lock().await;
        self.check_size(size, is_guest).await?;
        if announced.is_some_and(|announced| announced != hash) {
            return Err(FileError::WrongHash.into());
        }
        let upload = Upload { hash, uploader: token.key_for(&hash)?, is_guest, is_named: false };
        self.disk.keep(partial.to_path_buf(), hash, size).await?;
        store.change_files(FileChange::Uploaded(upload)).await?;

        let sha256 = hex::encode(&hash);
        let url = format!("{}/{sha256}.{extension}", client.base_url);
        let descriptor = json!({ "url": url, "sha256": sha256, "size": size, "type": media_type, "uploaded": unix_now() });
        Ok(with(text(StatusCode::OK, descriptor.to_string()), "content-type", "application/json"))
    }

    async fn check_size(&self, size: u64, is_guest: bool) -> Result<(), FileError> {
        if size > self.config.max_file_bytes {
            return Err(FileError::TooLarge(self.config.max_file_bytes));
        }
        let (stored, max) = (self.disk.oldest_first(), self.config.uploads_bytes);
        for (only_guests, max) in
            [(false, max)].into_iter().chain(is_guest.then_some((true, max / 2)))
        {
            let uploaded = self.uploaded(only_guests).await?;
            let used: u64 = stored
                .iter()
                .filter(|(hash, _)| uploaded.contains(hash))
                .map(|(_, size)| cost(*size))
                .sum();
            if used + cost(size) > max {
                return Err(FileError::Quota);
            }
        }
        Ok(())
    }

    /// Deletes an upload that no note of its uploader has named. Others end with their notes.
    pub(super) async fn withdraw(
        &self,
        hash: FileHash,
        headers: &HeaderMap,
        client: &FileClient,
    ) -> Result<Answer, Refusal> {
        let (key, store) =
            (Token::read(headers, "delete", client)?.key_for(&hash)?, &self.services.store);
        let is_uploaded = |all: Vec<Upload>| all.iter().any(|upload| upload.uploader == key);
        if !is_uploaded(store.uploads(Some(hash)).await?) {
            return Err(Refusal::unknown());
        }
        self.read_log().await?;
        store.change_files(FileChange::Withdrawn(hash, key)).await?;
        self.clean_up().await?;
        if is_uploaded(store.uploads(Some(hash)).await?) {
            return Err(Refusal(
                StatusCode::CONFLICT,
                "a note names this file; delete the note".to_owned(),
            ));
        }
        Ok(text(StatusCode::OK, String::new()))
    }
}
