//! Fetches the information document (NIP-11) of the measured relay, for the report.

use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt, Empty, Limited};
use hyper::{Request, client::conn::http1, header};
use hyper_util::rt::TokioIo;
use serde::{Deserialize, Serialize};
use tokio::time::timeout;

use super::connection::Target;

const TIMEOUT: Duration = Duration::from_secs(10);
const MAX_BYTES: usize = 1 << 20;

/// The fields used by the report. All are optional.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct RelayInfo {
    pub name: Option<String>,
    pub software: Option<String>,
    pub version: Option<String>,
    pub supported_nips: Vec<serde_json::Value>,
    /// Set by a gateway that passes events on.
    #[serde(skip_serializing)]
    pub shares_events: bool,
    /// Set by a gateway that was built with the dev profile.
    #[serde(skip_serializing)]
    pub unoptimized: bool,
}

impl RelayInfo {
    pub fn supports(&self, nip: u64) -> bool {
        self.supported_nips.iter().any(|number| number.as_u64() == Some(nip))
    }
}

/// Fetches the document. Returns `None` if there is none or it is invalid, because relays need not have one.
pub async fn fetch(target: &Target) -> Option<RelayInfo> {
    let text = timeout(TIMEOUT, get(target)).await.ok()??;
    serde_json::from_slice(&text).ok()
}

async fn get(target: &Target) -> Option<Bytes> {
    let stream = target.connect(None).await.ok()?;
    let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await.ok()?;
    let request = Request::get(if target.path.is_empty() { "/" } else { &target.path })
        .header(header::HOST, &target.authority)
        .header(header::ACCEPT, "application/nostr+json")
        .header(header::CONNECTION, "close")
        .body(Empty::<Bytes>::new())
        .ok()?;
    let body = async {
        let answer = sender.send_request(request).await.ok()?;
        let body = Limited::new(answer.into_body(), MAX_BYTES).collect().await.ok()?;
        Some(body.to_bytes())
    };
    tokio::pin!(body, connection);
    // The connection must be polled to receive the body. It may end before all of the body has been read.
    tokio::select! {
        body = &mut body => body,
        _ = &mut connection => body.await,
    }
}
