//! Finds the differences between the relay and the gateway: by reconciliation (NIP-77), or by paging through
//! all events of the relay.

use std::collections::HashSet;

use futures_util::TryFutureExt;
use nostr_gateway_pipeline::Span;
use nostr_gateway_protocol::{Event, EventId, Filter, id_set::Difference};
use nostr_gateway_sys::clock::unix_now;
use tokio::sync::mpsc;

use super::{MAX_EVENTS, RelaySyncError, SyncRun};
use crate::{
    backfill::{BackfillError, Listing, Pager, Reconciler},
    receive::{intake::IntakeBatch, relay_query::is_broad},
    relays::{Priority, RequestFailure},
};

/// How often paging goes back to what is confirmed, because the relay has cut an answer. The pauses take a minute.
const MAX_CUTS: u32 = 6;
const NOTE: u16 = 1;
const NEW_EVENT_S: u64 = 60;

impl SyncRun<'_> {
    pub(super) fn reconciler(&self) -> Reconciler<'_> {
        let (reader, filter) = (&*self.parts.reader, self.filter);
        let gets_local = self.wanted.local || filter.authors.is_some();
        Reconciler {
            client: self.client,
            source: self.source,
            reader,
            filter,
            gets_local,
            includes_hidden: false,
            may_split: true,
        }
    }

    pub(super) fn span(&self) -> Span {
        let Filter { since, until, .. } = *self.filter;
        Span { from: since.unwrap_or(0), until: until.unwrap_or(u64::MAX) }
    }

    /// Reconciles, and fetches what is missing. Returns the events that the relay lacks. Fails with
    /// [`RelaySyncError::ReconcileFailed`] if the relay cannot reconcile, or leaves out events.
    pub(super) async fn reconcile(&self) -> Result<Vec<EventId>, RelaySyncError> {
        let reconciler = self.reconciler();
        let (mut open, mut have, mut needed) = (vec![self.span()], Vec::new(), 0);
        while let Some((window, ids)) = reconciler.next_window(&mut open).await? {
            let (here, mut all) = (ids.len() as u64, Difference::default());
            let mut listing = Listing::new(window, &ids, unix_now());
            let (found, mut differences) = mpsc::channel(1);
            let reconciling = reconciler.reconcile(window, ids, found).err_into::<RelaySyncError>();
            let collecting = async {
                while let Some(difference) = differences.recv().await {
                    all.extend(difference);
                    if (have.len() + all.have.len()).max(needed + all.need.len()) > MAX_EVENTS {
                        return Err(RelaySyncError::TooMany);
                    }
                }
                Ok(())
            };
            tokio::try_join!(reconciling, collecting)?;
            all.deduplicate();
            listing.record_difference(&all);
            needed += all.need.len();
            have.extend(all.have);
            self.counts.change().here += here;
            self.counts.change().by = Some("negentropy".into());
            if self.wanted.down {
                self.fetch_and_check(all.need, listing).await?;
            }
        }
        Ok(have)
    }

    /// Fetches listed events unless this is a dry run, and checks that the relay has no others.
    async fn fetch_and_check(
        &self,
        need: Vec<EventId>,
        mut listing: Listing,
    ) -> Result<(), RelaySyncError> {
        let need = self.count_missing(need).await?;
        let is_stored = !self.wanted.dry_run;
        if is_stored {
            self.fetch(need, &mut listing).await?;
        }
        let mut intake_batch = IntakeBatch::new(self.source);
        let filter = self.filter;
        let is_complete = listing.check(self.client, &mut intake_batch, filter, is_stored).await;
        intake_batch.drain().await;
        if is_complete? {
            Ok(())
        } else {
            Err(RelaySyncError::ReconcileFailed("it lists only part of its events".to_owned()))
        }
    }

    /// Pages through all matching events of the relay, and stores them unless this is a dry run. Returns the
    /// events that the relay lacks.
    pub(super) async fn page(&self) -> Result<Vec<EventId>, RelaySyncError> {
        let (mut open, mut here) = (vec![self.span()], Vec::new());
        while let Some((_, ids)) = self.reconciler().next_window(&mut open).await? {
            here.extend(ids.into_iter().map(|(_, id)| id));
            if here.len() > MAX_EVENTS {
                return Err(RelaySyncError::TooMany);
            }
        }
        {
            let mut stats = self.counts.change();
            (stats.by, stats.here) = (Some("paging".into()), here.len() as u64);
            // These may be from a failed reconciliation.
            (stats.missing_here, stats.withheld) = (0, 0);
        }
        let (mut intake_batch, mut remote_ids) = (IntakeBatch::new(self.source), HashSet::new());
        let paged = self.pages(&mut intake_batch, &mut remote_ids).await;
        // Events in flight count, however paging ended.
        intake_batch.drain().await;
        paged?;
        if self.wanted.down && remote_ids.is_empty() {
            self.check_empty_answer().await?;
        }

        here.retain(|id| !remote_ids.remove(id));
        if self.wanted.down && self.wanted.dry_run {
            self.count_missing(remote_ids.into_iter().collect()).await?;
        }
        Ok(here)
    }

    /// Against scrapers, some relays answer a broad filter with nothing. Fails if the relay has events once the filter
    /// names kinds, too.
    async fn check_empty_answer(&self) -> Result<(), RelaySyncError> {
        let narrower = Filter { kinds: Some(vec![NOTE]), limit: Some(1), ..self.filter.clone() };
        if !is_broad(self.filter) || is_broad(&narrower) {
            return Ok(());
        }

        // An event that is new may have come since.
        let earlier = unix_now().saturating_sub(NEW_EVENT_S);
        let mut has_events = false;
        let fetch = self.client.fetch(&[narrower], Priority::History);
        fetch.for_each(|event| has_events |= event.created_at < earlier).await?;
        if has_events {
            let why =
                "it ignores a filter that names no kinds; run `sync` with a --filter that has them";
            return Err(RelaySyncError::Incomplete(why.to_owned()));
        }
        Ok(())
    }

    async fn pages(
        &self,
        intake_batch: &mut IntakeBatch<'_>,
        remote_ids: &mut HashSet<EventId>,
    ) -> Result<(), RelaySyncError> {
        let only_sends = !self.wanted.down && !self.wanted.dry_run;
        let mut rest = self.span();
        let mut cuts = 0;
        loop {
            let until = rest.until;
            match self.pages_of(&mut rest, intake_batch, remote_ids).await? {
                Ok(()) => return Ok(()),
                Err(RequestFailure::Cut) if rest.until < until => cuts = 0,
                Err(RequestFailure::Cut) if cuts < MAX_CUTS => cuts += 1,
                // An empty relay that greets each request answers like this. Sending needs no whole list.
                Err(RequestFailure::Notice(_)) if only_sends => return Ok(()),
                Err(cause) => return Err(BackfillError::from(cause).into()),
            }
        }
    }

    /// Reads a span, and shortens it to what is not confirmed. The inner error is why a request got no whole answer.
    async fn pages_of(
        &self,
        rest: &mut Span,
        intake_batch: &mut IntakeBatch<'_>,
        remote_ids: &mut HashSet<EventId>,
    ) -> Result<Result<(), RequestFailure>, RelaySyncError> {
        let is_stored = self.wanted.down && !self.wanted.dry_run;
        let batch = self.client.batch();
        let mut pager = Pager::new(&batch, self.filter, *rest);
        loop {
            let takes =
                |event: &Event| remote_ids.insert(event.id) && is_stored && self.accepts(event);
            let page = match pager.next_page(intake_batch, 0, takes).await {
                Err(BackfillError::Unanswered(cause)) => return Ok(Err(cause)),
                page => page?,
            };
            rest.until = page.reached.map_or(rest.until, |reached| reached.min(rest.until));
            {
                let mut counts = self.counts.change();
                counts.cut_seconds += page.cut_seconds.len() as u64;
                counts.withheld = counts.withheld.max(self.client.withheld_events());
            }

            // The observer has counted them.
            intake_batch.take_settled();
            self.check_forged()?;
            if remote_ids.len() > MAX_EVENTS {
                return Err(RelaySyncError::TooMany);
            }
            if page.is_last {
                return Ok(batch.confirm().await?);
            }
        }
    }
}
