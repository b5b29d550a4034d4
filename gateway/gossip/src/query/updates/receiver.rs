//! Receives a neighbor's updates, and fetches the events that make a stored copy obsolete.

use std::{collections::BTreeSet, convert::Infallible, time::Duration};

use nostr_gateway_pipeline::traits::{
    neighbor_queries::{Listed, MAX_LISTED},
    store::updates::Update,
};
use nostr_gateway_protocol::Event;
use nostr_gateway_sys::{backoff::Backoff, clock::unix_now};
use parking_lot::Mutex;
use tokio::{
    io::BufReader,
    time::{Instant, sleep, timeout},
};

use super::{
    LOG_INTERVAL,
    received::Pass,
    wire::{encode_page, read_page},
};
use crate::{
    fetch::wire::{MAX_IDS, UPDATES, WireError, encode_opening},
    query::{
        requester::{Neighbor, Purpose, failure},
        wire::{Query, Status},
    },
};

/// A neighbor sends all its updates again after this time.
const PASS_S: u64 = 86_400;
/// What a neighbor may send in that time.
const MAX_BYTES_PER_PASS: usize = 16_000_000;
/// A page counts at least this much, so that empty ones are limited too.
const MIN_PAGE_BYTES: usize = 100;
const MIN_BACKOFF: Duration = Duration::from_secs(1);
const MAX_BACKOFF: Duration = Duration::from_secs(3_600);
/// Time between two checks of the budget, and before a busy neighbor is asked again.
const BUSY_INTERVAL: Duration = Duration::from_secs(5);
/// Updates whose events were not stored are tried again after this time, and when a refusal ends.
const UNRESOLVED_INTERVAL: Duration = Duration::from_secs(600);

pub(in crate::query) async fn run(neighbor: &Neighbor) {
    let requester = &neighbor.requester;
    let pass = requester.updates.lock().pass(neighbor.peer);
    let mut backoff = Backoff::new(MIN_BACKOFF, MAX_BACKOFF);
    loop {
        let started_at = Instant::now();
        if requester.sync.start.connections.serves_updates(&neighbor.peer) {
            let now = unix_now();
            if now.abs_diff(pass.lock().started_at) >= PASS_S {
                let cursor = *requester.batches.borrow();
                *pass.lock() = Pass { started_at: now, cursor, ..Pass::default() };
            }
            let left = Duration::from_secs(PASS_S - now.abs_diff(pass.lock().started_at));
            tokio::select! {
                () = sleep(left) => {}
                Err(error) = receive(neighbor, &pass) => neighbor.report(&error),
                Err(error) = check_new_copies(neighbor, &pass) => neighbor.report(&error),
                Err(error) = retry_unresolved(neighbor, &pass) => neighbor.report(&error),
            }
        }
        let mut delay = backoff.next_delay();
        // A stream has no successful end. One that has lasted longer than the delay counts as working.
        if started_at.elapsed() > delay {
            backoff.reset();
            delay = backoff.next_delay();
        }
        sleep(delay).await;
    }
}

/// Requests the neighbor's updates, and resolves them page by page.
async fn receive(neighbor: &Neighbor, pass: &Mutex<Pass>) -> Result<Infallible, WireError> {
    let requester = &neighbor.requester;
    let since = neighbor.reconciled_since(&neighbor.shared_topics());
    let resumes = pass.lock().bytes > 0;
    let mut request = encode_opening(UPDATES, &neighbor.topic()?);
    request.push(u8::from(resumes));
    request.extend(since.to_be_bytes());
    let (mut send, receive) = neighbor.connection.open_bi().await.map_err(failure)?;
    send.write_all(&request).await.map_err(failure)?;
    let mut receive = BufReader::new(receive);
    while pass.lock().bytes < MAX_BYTES_PER_PASS {
        let updates = read_page(&mut receive).await?;
        pass.lock().bytes += encode_page(&updates).len().max(MIN_PAGE_BYTES);
        requester.updates.lock().remember(&updates);
        resolve(neighbor, pass, updates).await?;
        // Acknowledges the page. The neighbor resumes after it if the connection is lost.
        send.write_all(&[0]).await.map_err(failure)?;
    }
    Err(failure("the neighbor has sent too many updates today"))
}

/// Finds the copies that arrive after their update.
async fn check_new_copies(
    neighbor: &Neighbor,
    pass: &Mutex<Pass>,
) -> Result<Infallible, WireError> {
    let requester = &neighbor.requester;
    let mut head = requester.batches.clone();
    loop {
        let cursor = pass.lock().cursor;
        let mut reached = *head.wait_for(|head| *head > cursor).await.map_err(failure)?;
        if !requester.updates.lock().is_empty() {
            let (end, copies) = requester.store.copies_after(cursor).await.map_err(failure)?;
            reached = end;
            let updates = requester.updates.lock().matching(&copies);
            resolve(neighbor, pass, updates).await?;
        }
        pass.lock().cursor = reached;
        sleep(LOG_INTERVAL).await;
    }
}

async fn retry_unresolved(
    neighbor: &Neighbor,
    pass: &Mutex<Pass>,
) -> Result<Infallible, WireError> {
    loop {
        let mut releases = neighbor.requester.ingest.retries().released();
        let updates = Vec::from_iter(pass.lock().unresolved.clone());
        resolve(neighbor, pass, updates).await?;
        sleep(BUSY_INTERVAL).await;
        let _ = timeout(UNRESOLVED_INTERVAL, releases.recv()).await;
    }
}

/// Fetches the events behind those updates that concern a stored copy.
async fn resolve(
    neighbor: &Neighbor,
    pass: &Mutex<Pass>,
    updates: Vec<Update>,
) -> Result<(), WireError> {
    let store = &neighbor.requester.store;
    for updates in updates.chunks(MAX_IDS) {
        let mut open = store.with_copies(updates.to_vec()).await.map_err(failure)?;
        if !open.is_empty() {
            fetch_events(neighbor, &open).await?;
            // An event that was stored has removed its obsolete copy.
            open = store.with_copies(open).await.map_err(failure)?;
        }
        let unresolved = &mut pass.lock().unresolved;
        for update in updates {
            unresolved.remove(update);
        }
        let room = MAX_LISTED.saturating_sub(unresolved.len());
        unresolved.extend(open.into_iter().take(room));
    }
    Ok(())
}

async fn fetch_events(neighbor: &Neighbor, updates: &[Update]) -> Result<(), WireError> {
    let subjects = BTreeSet::from_iter(updates.iter().map(|update| update.subject.clone()));
    let query = Query::Check(subjects.iter().cloned().collect());
    let listed = list_when_ready(neighbor, &query).await?;
    let is_asked =
        |event: &Event| Update::all_of(event).iter().any(|own| subjects.contains(&own.subject));
    neighbor.fetch_lacking(&listed, Purpose::Updates, &is_asked).await
}

/// Waits while the neighbor is over its budget, or busy.
async fn list_when_ready(neighbor: &Neighbor, query: &Query) -> Result<Vec<Listed>, WireError> {
    loop {
        if neighbor.has_budget()? {
            let (status, listed) = neighbor.list(query).await?;
            if status != Status::Busy {
                return Ok(listed);
            }
        }
        sleep(BUSY_INTERVAL).await;
    }
}
