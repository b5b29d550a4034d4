//! Compares publishing and live delivery over TLS with the plain port.

use std::{sync::Arc, time::Duration};

use futures_util::future::join_all;
use nostr_gateway_tests::{
    load::{self, Latencies, Listener, Notes},
    report::{Row, Samples},
    tls::{self, Certificate},
};
use tokio::time::Instant;

use crate::setup::Setup;

const PUBLISHERS: usize = 4;
const LISTENERS: usize = 20;
const MIN_RATIO: f64 = 0.85;
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(60);

pub async fn compare(setup: &Setup) -> Vec<Row> {
    let (pairs, published, delivered) = setup.or((setup.pairs, 100_000, 20_000), (1, 500, 100));
    vec![
        row("publishing over TLS", setup, pairs, &Notes::sign(published), 0).await,
        row("live delivery over TLS", setup, pairs, &Notes::sign(delivered), LISTENERS).await,
    ]
}

async fn row(name: &str, setup: &Setup, pairs: u8, notes: &Arc<Notes>, listeners: usize) -> Row {
    let (mut secure, mut plain) = (Vec::new(), Vec::new());
    for pair in 0..pairs {
        // The order alternates, so that a drift of the machine's speed cancels out.
        for uses_tls in [pair % 2 == 0, pair % 2 != 0] {
            let rate = rate(setup, notes, listeners, uses_tls).await;
            if uses_tls { secure.push(rate) } else { plain.push(rate) }
        }
    }
    let ratios = Samples::of(secure.iter().zip(&plain).map(|(secure, plain)| secure / plain));
    Row::new(name, "ratio at least 0.85")
        .figure("plain events/s", Samples::of(plain).median())
        .figure("TLS events/s", Samples::of(secure).median())
        .figure("ratio", ratios.median())
        .figure("lowest", ratios.percentile(0.0))
        .figure("highest", ratios.max())
        .met(ratios.median() >= MIN_RATIO)
}

/// Events per second that a new gateway acknowledges, or with listeners delivers to all of them together.
async fn rate(setup: &Setup, notes: &Arc<Notes>, listeners: usize, uses_tls: bool) -> f64 {
    let builder = Certificate::generate().install(setup.unlimited("A").share_all());
    let gateway = builder.set("tls", "listen", r#"["127.0.0.1:0"]"#).start().await;
    let url = if uses_tls { tls::url(&gateway).unwrap() } else { gateway.url() };
    let listeners = join_all((0..listeners).map(|_| Listener::start(&url, notes))).await;
    let started_at = Instant::now();
    let publish = |first| load::write(url.clone(), notes.clone(), first, PUBLISHERS, None);
    join_all((0..PUBLISHERS).map(publish)).await;
    load::wait_for_delivery(&Vec::from_iter(&listeners), DELIVERY_TIMEOUT).await;
    let seconds = started_at.elapsed().as_secs_f64();
    assert_eq!(Latencies::of(&listeners, started_at, Instant::now()).missing, 0);
    (notes.count() * listeners.len().max(1)) as f64 / seconds
}
