//! Takes the network away from one of two gateways, in the ways that happen to a laptop.

use std::{fs, sync::Arc, time::Duration};

use nostr_sdk::{Event, Keys};
use tokio::time::{Instant, sleep};

use super::{GIVE_UP, TOPIC, on_host};
use crate::{
    Gateway, Network, RawClient, assert_events::assert_has_exactly, events, libfaketime, netns::ip,
};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outage {
    /// It gets another IP address.
    NewAddress,
    /// Both start before their network is up.
    LateNetwork,
    /// Its wall clock jumps by an hour, and the other gateway has forgotten their connections. Needs faketime.
    Sleep,
    /// No packets for eight seconds.
    Handover,
}

/// Returns the time from the return of the network until both have all events: those from the outage, and new
/// ones. They find each other by mDNS.
pub async fn outage(binary: &str, network: &Network, outage: Outage) -> Duration {
    let hosts = [6, 7].map(|number| Arc::new(network.add(&format!("o{number}"), number, 1)));
    let [a, mut b] = hosts.each_ref().map(|host| {
        on_host(binary, host).set("discovery", "mdns", "true").set("relay", "listen", "'0.0.0.0:0'")
    });
    let on = |host: usize, command: String| {
        ip(&["-n", &hosts[host].name].into_iter().chain(command.split(' ')).collect::<Vec<_>>());
    };
    let connect = |host, address| {
        on(host, format!("addr replace {address}/24 dev eth0"));
        on(host, "link set eth0 up".to_owned());
        on(host, format!("route replace default via {}", network.host(253)));
    };
    let clock = b.config_file().with_file_name("clock");
    match outage {
        Outage::LateNetwork => (0..2).for_each(|host| on(host, "link set eth0 down".to_owned())),
        Outage::Sleep => {
            fs::write(&clock, "-1h").unwrap();
            b = b
                .env("LD_PRELOAD", &libfaketime())
                .env("FAKETIME_TIMESTAMP_FILE", clock.to_str().unwrap())
                .env("FAKETIME_CACHE_DURATION", "1")
                .env("FAKETIME_DONT_FAKE_MONOTONIC", "1");
        }
        _ => {}
    }
    let (mut a, mut b) = tokio::join!(a.start(), b.start());
    let mut notes = Vec::new();
    if outage != Outage::LateNetwork {
        for gateway in [&a, &b] {
            gateway.wait_for_neighbors(TOPIC, 1, GIVE_UP).await;
        }
        // Until they have saved each other.
        sleep(Duration::from_secs(5)).await;
        hosts[1].block_udp(true);
        publish(&[&a, &b], &mut notes).await;
    }
    match outage {
        Outage::NewAddress => {
            on(1, "addr flush dev eth0".to_owned());
            hosts[1].block_udp(false);
            sleep(Duration::from_secs(1)).await;
            connect(1, network.host(8));
            b.relay = b.relay.replace(&network.host(7).to_string(), &network.host(8).to_string());
        }
        Outage::LateNetwork => {
            sleep(Duration::from_secs(3)).await;
            (0..2).for_each(|host| connect(host, hosts[host].address()));
        }
        Outage::Sleep => {
            a.sigkill().await;
            hosts[0].never_dials(hosts[1].address());
            a = a.restart().await;
            sleep(Duration::from_secs(1)).await;
            fs::write(&clock, "+0").unwrap();
            hosts[1].block_udp(false);
        }
        Outage::Handover => {
            sleep(Duration::from_secs(8)).await;
            hosts[1].block_udp(false);
        }
    }
    let back = Instant::now();
    publish(&[&a, &b], &mut notes).await;
    for gateway in [&a, &b] {
        assert_has_exactly(&format!("{outage:?}"), &gateway.topic_url(TOPIC), &notes, GIVE_UP)
            .await;
    }
    let took = back.elapsed();
    let has_logged = |text| b.log().iter().any(|line| line.contains(text));
    assert!(outage != Outage::Handover || !has_logged("lost the last neighbor"));
    if outage == Outage::Sleep {
        b.log_line(GIVE_UP, |line| line.contains("the machine slept")).await;
    }
    took
}

async fn publish(gateways: &[&Gateway], notes: &mut Vec<Event>) {
    for gateway in gateways {
        // Not in the future for a clock that is an hour behind.
        let note = events::event(&Keys::generate(), 1, "hello", &[], events::now() - 3_600);
        RawClient::connect(&gateway.topic_url(TOPIC)).await.publish_accepted(&note).await;
        notes.push(note);
    }
}
