//! Guards what a member of a topic pays for each event. The limits are counts, which hardly depend on the machine.

use std::{sync::Arc, time::Duration};

use nostr_gateway_tests::{Gateway, GatewayBuilder, Network, RawClient, events, report};
use nostr_sdk::{Event, Keys};
use tokio::time::{Instant, interval};

use crate::{
    GATEWAY,
    common::{
        sync::{SOON, publish},
        tools_export::file,
    },
    obsolete_copies::{send, wait_for},
    sync::{knowing, reconcile},
};

const REQUESTS: &str = "nostr_gateway_peer_requests_total";
const OLD_S: u64 = 90 * 86_400;
const MEMBERS: u8 = 4;
const NOTES_PER_FOLLOW: usize = 16;
const NOTE_INTERVAL: Duration = Duration::from_millis(500);

fn member(name: &str) -> GatewayBuilder {
    GatewayBuilder::new(GATEWAY, name).topics(&["town"]).unset("endpoint", "idle_timeout_s")
}

fn reply(author: &Keys, parent: &str) -> Event {
    events::event(author, 1, &"word ".repeat(30), &[&["e", parent]], events::now())
}

/// A reply to a note that no member has.
fn orphan(author: &Keys) -> Event {
    reply(author, &Keys::generate().public_key().to_hex())
}

fn old_note(content: &str) -> Event {
    events::event(&Keys::generate(), 1, content, &[], events::now() - OLD_S)
}

fn series(request: &str) -> String {
    format!("{REQUESTS}{{request={request:?}")
}

async fn all_requests(gateways: &[Gateway]) -> u64 {
    let mut sum = 0;
    for gateway in gateways {
        sum += gateway.metric(REQUESTS).await;
    }
    sum
}

/// Publishes replies by new authors at a steady rate, at the gateways in turn. Waits until all have them. Now and
/// then, the owner of the first gateway follows another author.
async fn talk(gateways: &[Gateway], owner: &Keys, count: usize) -> Vec<Event> {
    let mut clients = Vec::new();
    for gateway in gateways {
        clients.push(RawClient::connect(&gateway.topic_url("town")).await);
    }
    let notes = Vec::from_iter((0..count).map(|_| orphan(&Keys::generate())));
    let mut ticks = interval(NOTE_INTERVAL);
    for (number, note) in notes.iter().enumerate() {
        ticks.tick().await;
        clients[number % gateways.len()].publish_accepted(note).await;
        if number % NOTES_PER_FOLLOW == 0 {
            let tags: [&[&str]; 1] = [&["p", &note.pubkey.to_hex()]];
            clients[0].publish_accepted(&events::event(owner, 3, "", &tags, events::now())).await;
        }
    }
    for gateway in gateways {
        wait_for(gateway, &[&notes[count - 1]], &[]).await;
    }
    notes
}

/// No author has a profile, and no parent exists, as on a bridge without context.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root"]
async fn missing_context_costs_few_bytes_packets_and_requests_for_each_event() {
    let network = Network::create();
    let hosts =
        Vec::from_iter((1..=MEMBERS).map(|n| Arc::new(network.add(&format!("h{n}"), n, 1))));
    let mut gateways: Vec<Gateway> = Vec::new();
    for host in &hosts {
        let builder = knowing(member("member"), &Vec::from_iter(&gateways)).await;
        gateways.push(builder.namespace(host.clone()).start().await);
    }
    let owner = Keys::generate();
    gateways[0].add_owner(&owner).await;
    for gateway in &gateways {
        gateway.wait_for_neighbors("town", usize::from(MEMBERS) - 1, SOON).await;
    }
    // Until the connections have probed their paths, and the batches have their full length.
    talk(&gateways, &owner, 30).await;

    hosts.iter().for_each(|host| host.count_traffic());
    let requests_before = all_requests(&gateways).await;
    let started_at = Instant::now();
    let notes = talk(&gateways, &owner, 64).await;
    let traffic = Vec::from_iter(hosts.iter().map(|host| host.traffic()));
    let deliveries = (notes.len() * gateways.len()) as f64;
    let requests = (all_requests(&gateways).await - requests_before) as f64 / deliveries;
    let packets = traffic.iter().map(|one| one.packets).sum::<u64>() as f64 / deliveries;
    let bytes = traffic.iter().map(|one| one.bytes).sum::<u64>() as f64 / deliveries;
    let bytes_per_byte = bytes / events::json(&notes[0]).len() as f64;
    let cost = format!(
        "for each event and member in {:.0?}: {requests:.2} requests, {packets:.1} packets, \
         {bytes_per_byte:.1} times its bytes",
        started_at.elapsed()
    );
    report(&cost);
    assert!(requests <= 0.6 && packets <= 16.0 && bytes_per_byte <= 6.5, "{cost}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_neighbor_that_keeps_returning_gets_fewer_wants_and_still_delivers_context() {
    let author = Keys::generate();
    let [early, late] = ["early", "late"].map(old_note);
    let asker = member("asker").start().await;
    // Their wants fill three pages.
    let mut notes = vec![reply(&author, &early.id.to_hex())];
    notes.extend((0..1_200).map(|_| orphan(&author)));
    publish(&asker, &notes).await;

    let builder = knowing(member("returning"), &[&asker]).await;
    let builder = builder.set("sync", "ask_neighbors", "false");
    let mut pages = Vec::new();
    for _ in 0..5 {
        let mut neighbor = builder.clone().start().await;
        // The first connection gets all wants.
        let (request, count) = if pages.is_empty() { ("wants", 3) } else { ("context", 1) };
        neighbor.wait_for_metric(&series(request), count, SOON).await;
        reconcile(&neighbor, "town").await;
        pages.push(neighbor.metric(&series("wants")).await);
        assert!(neighbor.interrupt().await.success());
    }
    assert!(pages.contains(&0), "pages of wants in each connection: {pages:?}");

    // What it has got while it was away arrives: at once for a new note, and after the backoff for an earlier one.
    let (_folder, file) = file(&[&early, &late].map(events::json));
    builder.command(&["import", &file, "--topic", "town"]).await.assert_success();
    send(&asker.topic_url("town"), &reply(&author, &late.id.to_hex())).await;
    let _neighbor = builder.start().await;
    wait_for(&asker, &[&late, &early], &[]).await;
}
