//! Reader threads are shared fairly between clients.

use std::{
    sync::atomic::{AtomicUsize, Ordering},
    time::{Duration, Instant},
};

use nostr_gateway_pipeline::{QueryClient, Rights, rights::Client};

use super::*;

const EVENTS: u64 = 500;

async fn with_events(dir: &tempfile::TempDir, text: &str, count: u64) -> Arc<Store> {
    let store = open(dir).await;
    let author = Author::new(1);
    for at in 0..count {
        write(&store, &author.verified(at, 1, &[], text), &[]).await;
    }
    store
}

fn viewer(client: QueryClient) -> Arc<Viewer> {
    let client = Client { queries: Some(client), ..Client::default() };
    Rights::default().connect(client, Default::default()).load_full()
}

fn all(filters: usize) -> Vec<Filter> {
    vec![Filter::parse("{}").unwrap(); filters]
}

/// Reads a scan to its end and returns the number of events.
async fn read(mut scan: Scan) -> Result<u64, StoreError> {
    let mut events = 0;
    loop {
        match scan.next().await {
            Some(ScanItem::Events(texts)) => events += texts.len() as u64,
            Some(ScanItem::End { .. }) => return Ok(events),
            Some(ScanItem::Failed(error)) => return Err(error),
            None => panic!("the scan closed without a final item"),
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_with_many_long_queries_does_not_delay_others() {
    const LONG: usize = 24;
    let dir = tempfile::tempdir().unwrap();
    let store = with_events(&dir, "", EVENTS).await;
    let page = viewer(QueryClient::WebPage(1));
    let ended = Arc::new(AtomicUsize::new(0));
    let long: Vec<_> = (0..LONG)
        .map(|_| {
            let scan = store.scan(all(80), Scope::All, page.clone());
            let ended = ended.clone();
            tasks::spawn_owned("long", async move {
                let events = read(scan).await;
                ended.fetch_add(1, Ordering::Relaxed);
                events
            })
        })
        .collect();
    let others = [
        QueryClient::Connection(1),
        QueryClient::Address([203, 0, 113, 1].into()),
        QueryClient::Gateway(1),
    ];
    for client in others {
        let events = read(store.scan(all(1), Scope::All, viewer(client))).await;
        assert_eq!(events.unwrap(), EVENTS, "{client:?}");
    }
    let ended = ended.load(Ordering::Relaxed);
    assert!(ended < LONG / 2, "{ended} of {LONG} long queries finished first");
    // They were interrupted, but returned everything.
    for events in long {
        assert_eq!(events.await.unwrap().unwrap(), EVENTS);
    }
    store.close().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn long_queries_of_many_clients_are_all_answered() {
    const CLIENTS: u8 = 30;
    let dir = tempfile::tempdir().unwrap();
    let store = with_events(&dir, "", EVENTS).await;
    let scans: Vec<_> = (0..CLIENTS)
        .flat_map(|n| {
            let viewer = viewer(QueryClient::Address([203, 0, 113, n].into()));
            [(); 3].map(|()| store.scan(all(5), Scope::All, viewer.clone()))
        })
        .collect();
    let counts: Vec<_> = (0..CLIENTS)
        .map(|n| {
            let viewer = viewer(QueryClient::Address([203, 0, 113, n].into()));
            store.count(all(5), Scope::All, viewer)
        })
        .collect();
    // Programs on this machine still get a thread.
    let local = viewer(QueryClient::Connection(1));
    assert_eq!(read(store.scan(all(1), Scope::All, local)).await.unwrap(), EVENTS);
    for events in futures_util::future::join_all(scans.into_iter().map(read)).await {
        assert_eq!(events.unwrap(), EVENTS);
    }
    for count in futures_util::future::join_all(counts).await {
        assert_eq!(count.unwrap(), Count { count: EVENTS, approximate: false, hll: None });
    }
    store.close().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn clients_that_do_not_read_do_not_block_reader_threads() {
    let dir = tempfile::tempdir().unwrap();
    // More than the limit for a client's unread results.
    let store = with_events(&dir, &"x".repeat(500_000), 60).await;
    let stuck = |count: u64| -> Vec<Scan> {
        let clients = (0..count).map(QueryClient::Connection);
        clients.map(|client| store.scan(all(1), Scope::All, viewer(client))).collect()
    };
    let few = || vec![Filter::parse(r#"{"limit":3}"#).unwrap()];
    // As long as threads are free, these scans only wait, and finish in the end.
    let waiting = stuck(4);
    assert_eq!(read(store.scan(few(), Scope::All, Arc::default())).await.unwrap(), 3);
    for scan in waiting {
        assert_eq!(read(scan).await.unwrap(), 60);
    }
    // Scans are cancelled if they occupy threads that others need.
    let waiting = stuck(40);
    let started = Instant::now();
    assert_eq!(read(store.scan(few(), Scope::All, Arc::default())).await.unwrap(), 3);
    assert!(started.elapsed() < Duration::from_secs(30), "{:?}", started.elapsed());
    let ends = futures_util::future::join_all(waiting.into_iter().map(read)).await;
    assert!(ends.iter().any(Result::is_err), "{ends:?}");
    store.close().await;
}
