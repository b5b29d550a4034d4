//! Delivers items to the readers of requests.

use std::{future::Future, pin::Pin};

use tokio::{sync::mpsc, time::Instant};

use super::{ClientActor, Item};
use crate::relays::client::{MAX_BUFFERED_BYTES, request::Queued};

/// An item that waits until its reader has room.
pub(super) type Stalled = Option<Pin<Box<dyn Future<Output = ()> + Send>>>;

impl ClientActor {
    /// Delivers an item to its reader. If there is no room, holds it and reads nothing more until there is.
    pub(super) fn deliver(&mut self, queue: mpsc::Sender<Queued>, item: Item, bytes: usize) {
        let wanted = u32::try_from(bytes.min(MAX_BUFFERED_BYTES)).unwrap_or(u32::MAX);
        let room = self.shared.room.clone();
        let item = Box::new(item);
        let before = self.stalled.take();
        let waiting = match room.clone().try_acquire_many_owned(wanted) {
            Ok(permit) => {
                let queued = Queued { item, _room: Some(permit) };
                if before.is_some() {
                    // Items stay in order.
                    queued
                } else {
                    match queue.try_send(queued) {
                        Err(mpsc::error::TrySendError::Full(queued)) => queued,
                        Ok(()) | Err(mpsc::error::TrySendError::Closed(_)) => return,
                    }
                }
            }
            Err(_) => Queued { item, _room: None },
        };
        self.shared.stalls.begin();
        self.stalled = Some(Box::pin(async move {
            if let Some(before) = before {
                before.await;
            }
            let permit = match waiting._room {
                Some(permit) => Some(permit),
                // A closed reader needs no item, and must not take buffer space that others wait for.
                None => tokio::select! {
                    permit = room.acquire_many_owned(wanted) => permit.ok(),
                    () = queue.closed() => return,
                },
            };
            let _ = queue.send(Queued { item: waiting.item, _room: permit }).await;
        }));
    }

    /// Reads on, and extends all timeouts by the time in which nothing was read.
    pub(super) fn resume_reading(&mut self) {
        self.stalled = None;
        let lasted = self.shared.stalls.end();
        self.last_read = Instant::now();
        self.pong_due = self.pong_due.map(|at| at + lasted);
        self.writing = self.writing.map(|since| since + lasted);
        self.auth.postpone(lasted);
        for due in self.open.values_mut().filter_map(|open| open.notice_due.as_mut()) {
            *due += lasted;
        }
    }
}

/// Waits until the item is delivered.
pub(super) async fn waited(stalled: &mut Stalled) {
    match stalled {
        Some(stalled) => stalled.await,
        None => std::future::pending().await,
    }
}
