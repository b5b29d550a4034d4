//! Limits the uploads in flight, and reads the rest of refused ones.

use std::time::Duration;

use futures_util::FutureExt;
use http_body_util::BodyExt;
use hyper::{
    StatusCode,
    body::{Body, Incoming},
};
use nostr_gateway_sys::tasks::{self, OwnedTask};
use parking_lot::Mutex;
use tokio::{
    sync::{Semaphore, SemaphorePermit},
    time::timeout,
};

use super::Refusal;

/// Of guests, and of all others.
const MAX_UPLOADS: usize = 8;
const MAX_DRAINS: usize = 32;
/// For a body of known length from a client that may upload.
const LONG_DRAIN: Duration = Duration::from_secs(600);
const SHORT_DRAIN: Duration = Duration::from_secs(10);
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);

pub struct Uploads {
    of_guests: Semaphore,
    of_others: Semaphore,
    drains: Mutex<Vec<OwnedTask<()>>>,
}

impl Uploads {
    pub fn new() -> Self {
        Self {
            of_guests: Semaphore::new(MAX_UPLOADS),
            of_others: Semaphore::new(MAX_UPLOADS),
            drains: Mutex::default(),
        }
    }

    pub(super) fn permit(&self, is_guest: bool) -> Result<SemaphorePermit<'_>, Refusal> {
        let permits = if is_guest { &self.of_guests } else { &self.of_others };
        let busy =
            |_| Refusal(StatusCode::TOO_MANY_REQUESTS, "too many uploads at once".to_owned());
        permits.try_acquire().map_err(busy)
    }

    /// Discards a body while its refusal is sent. Many clients read no answer before they have sent their whole
    /// file, and would otherwise see only a broken connection.
    pub(super) fn drain(&self, mut body: Incoming, status: StatusCode) {
        let may_upload = matches!(
            status,
            StatusCode::PAYLOAD_TOO_LARGE
                | StatusCode::INSUFFICIENT_STORAGE
                | StatusCode::TOO_MANY_REQUESTS
        );
        let max =
            if may_upload && body.size_hint().exact().is_some() { LONG_DRAIN } else { SHORT_DRAIN };
        let mut drains = self.drains.lock();
        drains.retain_mut(|drain| drain.now_or_never().is_none());
        if !body.is_end_stream() && drains.len() < MAX_DRAINS {
            let discard = async move {
                while let Ok(Some(Ok(_))) = timeout(IDLE_TIMEOUT, body.frame()).await {}
            };
            drains.push(tasks::spawn_owned("refused upload", timeout(max, discard).map(drop)));
        }
    }
}
