//! Records refused events in batches, so that no refusal waits for the disk.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering},
};

use nostr_gateway_pipeline::sending::Rejected;
use nostr_gateway_protocol::{EventId, TopicName};
use parking_lot::Mutex;
use rusqlite::Connection;

use super::{NO_TOPIC, Record, insert};
use crate::{
    events::{event_rows, topic_members},
    memory::topic_versions::ChangeTracker,
    sending::remembered,
    write::{
        name_ids,
        queue::{WriteCommand, WriteQueue},
    },
};

/// Limit on refused events that wait to be recorded. Further ones are dropped, and fetched again.
const MAX_PENDING: usize = 10_000;

pub(crate) enum Refused {
    FromPeer(Option<TopicName>, Record),
    /// On its way from or to a relay, with the id of the plugin.
    ByPlugin(EventId, Rejected, String),
}

#[derive(Default)]
pub(crate) struct DiscardQueue {
    pending: Mutex<Vec<Refused>>,
    /// A writer command to record them is queued.
    is_scheduled: AtomicBool,
}

impl DiscardQueue {
    /// Queues a record without blocking.
    pub fn add(self: &Arc<Self>, writes: &WriteQueue, refused: Refused) {
        {
            let mut pending = self.pending.lock();
            if pending.len() < MAX_PENDING {
                pending.push(refused);
            }
        }
        if self.is_scheduled.swap(true, Ordering::AcqRel) {
            return;
        }
        let queue = self.clone();
        let change = move |connection: &Connection, changed: &ChangeTracker| {
            queue.write(connection, changed).map(|()| 0)
        };
        // Do not wait for a busy writer: the next refusal tries again.
        if !writes.try_send(WriteCommand::Run(Box::new(change), Box::new(drop))) {
            self.is_scheduled.store(false, Ordering::Release);
        }
    }

    /// Commits the pending records. After a failure they are lost, like dropped ones.
    pub async fn flush(self: &Arc<Self>, writes: &WriteQueue) {
        let queue = self.clone();
        let _ = writes.change(move |db, changed| queue.write(db, changed).map(|()| 0)).await;
    }

    fn write(&self, connection: &Connection, changed: &ChangeTracker) -> rusqlite::Result<()> {
        self.is_scheduled.store(false, Ordering::Release);
        let pending = std::mem::take(&mut *self.pending.lock());
        for refused in pending {
            let (topic, record) = match refused {
                Refused::FromPeer(topic, record) => (topic, record),
                Refused::ByPlugin(id, way, plugin) => {
                    remembered::add_rejected(connection, id, way, &plugin)?;
                    continue;
                }
            };

            let topic = match topic {
                Some(name) => name_ids::topic(connection, name.as_str())?,
                None => NO_TOPIC,
            };
            // Another copy may have been accepted since.
            if let Some(row) = event_rows::row_of(connection, &record.id)?
                && topic_members::is_member(connection, topic, record.created_at, row)?
            {
                continue;
            }
            insert(connection, changed, topic, &record)?;
        }
        Ok(())
    }
}
