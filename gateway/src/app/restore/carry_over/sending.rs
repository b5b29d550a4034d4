//! Keeps through a restore what was kept from relays, what was still to be sent, and when each stream has sent.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::future::join_all;

use super::Merge;
use crate::{
    pipeline::{Candidate, EventReader, Origin, Seq, Target, sending::SendStore},
    protocol::TopicName,
    store::restore::{Aside, UnsentEvent},
};

impl Merge<'_> {
    pub(super) fn head(&self) -> Seq {
        *self.core.store.head().borrow()
    }

    /// `backup_head` is the end of the backup's own log.
    pub(super) async fn keep_sending(
        &self,
        is_later_state: bool,
        same: &BTreeSet<TopicName>,
        backup_head: Seq,
    ) -> anyhow::Result<()> {
        let store = &self.core.store;
        let withholdings = self.read("bans and hidden events", Aside::withholdings);
        let streams =
            if is_later_state { self.read("streams", Aside::sending_streams) } else { None };
        let is_known = withholdings.is_some() && streams.is_some();
        if let Some(withholdings) = withholdings {
            store.keep_withholdings(withholdings).await?;
        }

        // The events are added in parts, so that each stays in the period of every stream in which it was written.
        let mut streams = streams.unwrap_or_default();
        let points = streams.iter().flat_map(|stream| stream.turning_points());
        let points = BTreeSet::from_iter(points.filter(|point| *point > backup_head));
        let owners = store.owners().all();
        let mut unsent =
            self.read("waiting events", |aside| aside.unsent_events(&owners)).unwrap_or_default();
        let mut moved = BTreeMap::new();
        for point in points.into_iter().chain([Seq::MAX]) {
            let later = unsent.split_off(unsent.partition_point(|event| event.seq <= point));
            self.add_unsent(std::mem::replace(&mut unsent, later), same).await;
            moved.insert(point, self.head());
        }

        // An earlier restore may have left a doubt that its backup does not know of.
        if !is_known
            || streams
                .iter()
                .any(|stream| stream.doubt_until.is_some_and(|until| until.seq >= backup_head))
        {
            store.doubt_earlier_events().await?;
        }

        if !is_known {
            store.doubt_outbox().await?;
        }

        // The backup does not know what has been sent since.
        store.expect_unrecorded().await?;

        let in_backup = store.sending_streams().await?;
        for stream in &mut streams {
            let own = in_backup.iter().find(|other| other.name == stream.name);
            stream.restore(own, backup_head, |point| moved.get(&point).copied().unwrap_or(point));
        }
        Ok(store.save_streams(streams).await?)
    }

    /// Leaves a record of the events that streams had yet to send or had left out, and that the restore has not kept.
    pub(super) async fn record_newer_events(&self, backup_head: Seq) -> anyhow::Result<()> {
        let newer = self.read("newer events", |aside| Ok(aside.newer_events(backup_head)));
        Ok(self.core.store.record_newer_events(newer.unwrap_or_default()).await?)
    }

    /// Plugins have decided about these events before.
    async fn add_unsent(&self, events: Vec<UnsentEvent>, same: &BTreeSet<TopicName>) {
        let submitted = events.into_iter().map(|UnsentEvent { event, placement, .. }| {
            let target = Target::Approved(self.in_present_topics(placement, same));
            self.core.ingest.submit(Candidate {
                event,
                origin: Origin::unknown_client().by_operator(),
                target,
            })
        });
        for outcome in join_all(submitted).await {
            if let Some(reason) = outcome.refusal() {
                tracing::warn!("cannot keep a waiting event of the previous data: {reason}");
            }
        }
    }
}
