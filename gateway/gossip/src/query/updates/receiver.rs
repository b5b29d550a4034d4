//! Receives a neighbor's updates, and fetches the events that make a stored copy obsolete.

use std::{collections::BTreeSet, convert::Infallible, time::Duration};

use nostr_gateway_pipeline::{neighbor_queries::MAX_LISTED, updates::Update};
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
    peer_id,
    query::{
        requester::{Neighbor, Purpose, failure},
        wire::{Query, Status},
    },
};

/// A neighbor sends all its updates again after this time.
const PASS_S: u64 = 86_400;
/// What it may send in that time, and the least that a page counts.
const MAX_BYTES_PER_PASS: usize = 16_000_000;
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
                let cursor = *requester.store.log_head().borrow();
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

async fn receive(neighbor: &Neighbor, pass: &Mutex<Pass>) -> Result<Infallible, WireError> {
    let requester = &neighbor.requester;
    let shared = neighbor.shared_topics();
    let since = shared.iter().map(|topic| requester.sync.fetches_since(topic)).max();
    let mut request = encode_opening(UPDATES, &neighbor.topic()?);
    request.push(u8::from(pass.lock().bytes > 0));
    request.extend(since.unwrap_or_default().to_be_bytes());
    let (mut send, receive) = neighbor.connection.open_bi().await.map_err(failure)?;
    send.write_all(&request).await.map_err(failure)?;
    let mut receive = BufReader::new(receive);
    while pass.lock().bytes < MAX_BYTES_PER_PASS {
        let updates = read_page(&mut receive).await?;
        pass.lock().bytes += encode_page(&updates).len().max(MIN_PAGE_BYTES);
        requester.updates.lock().remember(&updates);
        resolve(neighbor, pass, updates).await?;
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
    let mut head = requester.store.log_head();
    loop {
        let cursor = pass.lock().cursor;
        let mut reached = *head.wait_for(|head| *head > cursor).await.map_err(failure)?;
        if !requester.updates.lock().ranks.is_empty() {
            let copies;
            (reached, copies) = requester.store.copies_after(cursor).await.map_err(failure)?;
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
        let mut releases = neighbor.requester.ingest.budgets().retries().released();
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
    let (store, budgets) = (&neighbor.requester.store, neighbor.requester.ingest.budgets());
    for updates in updates.chunks(MAX_IDS) {
        let mut open = store.with_copies(updates.to_vec()).await.map_err(failure)?;
        while !open.is_empty() {
            let subjects = BTreeSet::from_iter(open.iter().map(|update| update.subject.clone()));
            let query = Query::Check(subjects.iter().cloned().collect());
            if budgets.may_fetch(&neighbor.topic()?, peer_id(&neighbor.peer), true)
                && let (status, listed) = neighbor.list(&query).await?
                && status != Status::Busy
            {
                let is_asked = |event: &Event| {
                    Update::all_of(event).iter().any(|own| subjects.contains(&own.subject))
                };
                neighbor.fetch_lacking(&listed, Purpose::Updates, &is_asked).await?;
                open = store.with_copies(open).await.map_err(failure)?;
                break;
            }
            sleep(BUSY_INTERVAL).await;
        }
        let unresolved = &mut pass.lock().unresolved;
        updates.iter().for_each(|update| _ = unresolved.remove(update));
        let room = MAX_LISTED.saturating_sub(unresolved.len());
        unresolved.extend(open.into_iter().take(room));
    }
    Ok(())
}
