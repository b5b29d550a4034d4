//! The measurements with a DHT of libtorrent nodes, unreliable hosts, and many gateways.

use std::{path::Path, sync::Arc, time::Duration};

use futures_util::future::join_all;
use nostr_gateway_tests::{
    Child, Gateway, Namespace, Network, Testnet,
    load::{self, Latencies, Notes},
    proc::{cpu_seconds, private_bytes},
    report::{Row, Samples},
    trials::{self, Meetings, Outage},
};
use tokio::time::{Instant, sleep, sleep_until};

use super::{listen, network};
use crate::setup::{Setup, TOPIC, beside, settle};

async fn libtorrent(network: &Network) -> (Testnet, Namespace) {
    let host = network.add("dht", 1, 1);
    (Testnet::libtorrent(&host, "measure topics").await.expect("libtorrent for Python"), host)
}

/// Starts an iroh relay. Returns it and its URL, as a TOML string.
async fn iroh_relay(host: &Namespace) -> (Child, String) {
    let address = format!("{}:3340", host.address());
    let mut command = host.command(Path::new(&beside("iroh-relay")));
    command.args(["--bind", &address]).env("RUST_LOG", "warn");
    let relay = Child::spawn("iroh-relay", command);
    relay.stdout_line(Duration::from_secs(30), |line| line == "ready").await;
    (relay, format!(r#""http://{address}""#))
}

/// The p50, p99 and maximum, in seconds.
fn percentiles(times: &[Duration]) -> [f64; 3] {
    let times = Samples::of(times.iter().map(Duration::as_secs_f64));
    [times.median(), times.percentile(0.99), times.max()]
}

fn with_times(row: Row, times: &[Duration]) -> Row {
    let [p50, p99, max] = percentiles(times);
    row.figure("p50 s", p50).figure("p99 s", p99).figure("max s", max)
}

/// A row with the goal that no time exceeds five seconds.
fn within_five_seconds(name: String, goal: &'static str, times: &[Duration]) -> Row {
    with_times(Row::new(name, goal), times).met(percentiles(times)[2] <= 5.0)
}

pub async fn meetings(setup: &Setup, blocked_levels: Option<u8>) -> Row {
    let network = network();
    let (dht, _host) = libtorrent(&network).await;
    let max_delay = Duration::from_secs(setup.or(30, 2));
    let meetings = Meetings { count: setup.or(100, 2), concurrent: 8, max_delay, blocked_levels };
    let times = meetings.run(&setup.gateway, &network, &dht).await;
    let [p50, p99, max] = percentiles(&times);
    let row = match blocked_levels {
        None => Row::new("meetings in libtorrent's DHT", "p50 ≤ 1 s, p99 ≤ 5 s, max ≤ 10 s")
            .met(p50 <= 1.0 && p99 <= 5.0 && max <= 10.0),
        Some(levels) => {
            Row::new(format!("meetings, {levels} levels blocked"), "p99 ≤ 15 s").met(p99 <= 15.0)
        }
    };
    with_times(row, &times)
}

pub async fn restarts(setup: &Setup) -> Vec<Row> {
    let (internet, lan) = (network(), network());
    let (dht, _host) = libtorrent(&internet).await;
    let count = setup.or(300, 3);
    let (by_dht, by_mdns) = tokio::join!(
        trials::restarts(&setup.gateway, &internet, Some(&dht), count),
        trials::restarts(&setup.gateway, &lan, None, count),
    );
    let row = |(method, times): (&str, Vec<Duration>)| {
        within_five_seconds(
            format!("{count} restarts, {method}"),
            "connected ≤ 5 s after each",
            &times,
        )
    };
    [("DHT", by_dht), ("mDNS", by_mdns)].map(row).into()
}

pub async fn outages(setup: &Setup) -> Vec<Row> {
    let all = [Outage::NewAddress, Outage::LateNetwork, Outage::Sleep, Outage::Handover];
    join_all(all.map(async |outage| {
        let mut times = Vec::new();
        for _ in 0..setup.or(10, 1) {
            times.push(trials::outage(&setup.gateway, &network(), outage).await);
        }
        within_five_seconds(format!("outage: {outage:?}"), "complete ≤ 5 s after", &times)
    }))
    .await
}

/// Pairs of gateways lose all packets for about ten minutes, and their interfaces do not show it.
pub async fn silent(setup: &Setup) -> Vec<Row> {
    let (network, pairs) = (network(), setup.or(7, 1));
    let (dht, dht_host) = libtorrent(&network).await;
    let (_relay, url) = iroh_relay(&dht_host).await;
    let host = |n: u8| Arc::new(network.add(&format!("h{n}"), n, 1));
    let hosts = Vec::from_iter((2..2 + 4 * pairs).map(host));
    let trial = async |pair: u8, relays: &str| {
        let (hosts, topics) =
            (&hosts[usize::from(2 * pair)..][..2], ["a", "b"].map(|name| format!("{name}{pair}")));
        let gateways = join_all(hosts.iter().map(|host| {
            let builder = setup.builder("silent").namespace(host.clone()).dht(&dht);
            builder.topics(&[&topics[0], &topics[1]]).set("endpoint", "iroh_relays", relays).start()
        }))
        .await;
        let meet = async || {
            for topic in &topics {
                gateways[0].wait_for_neighbors(topic, 1, Duration::from_secs(600)).await;
            }
        };
        let cut_off = |yes: bool| {
            for other in [&*hosts[0], &dht_host] {
                for (here, there) in [(other, &*hosts[1]), (&*hosts[1], other)] {
                    let rule = format!("ip saddr {} drop", there.address());
                    let table = format!("from{}", there.address().octets()[3]);
                    here.filter(&table, "input", if yes { &rule } else { "" });
                }
            }
        };
        meet().await;
        // Until they have saved each other.
        sleep(Duration::from_secs(setup.or(30, 0))).await;
        cut_off(true);
        // The pairs return at different points of their backoff.
        sleep(Duration::from_secs(setup.or(570 + 4 * u64::from(pair), 1))).await;
        let status = gateways[0].topic_status(&topics[0]).await;
        assert!(setup.quick || status["neighbors"][0].is_null(), "no outage: {status}");
        cut_off(false);
        let back = Instant::now();
        meet().await;
        back.elapsed()
    };
    let (with, without) = tokio::join!(
        join_all((0..pairs).map(|pair| trial(pair, &url))),
        join_all((pairs..2 * pairs).map(|pair| trial(pair, r#""disabled""#))),
    );
    let goal = "neighbors in both topics ≤ 5 s after";
    vec![
        within_five_seconds("silent outage, iroh relay".to_owned(), goal, &with),
        within_five_seconds("silent outage, no relay".to_owned(), goal, &without),
    ]
}

pub async fn unread(setup: &Setup) -> Row {
    let stall = trials::unread_peer(&setup.gateway, setup.or(1 << 20, 1 << 14)).await;
    Row::new("a neighbor reads nothing", "others not delayed")
        .figure("delayed s", stall.delayed_s as f64)
        .figure("missing", stall.missing as f64)
        .met(stall.delayed_s == 0 && stall.missing == 0)
}

pub async fn crowd(setup: &Setup, count: u8, rate: u8) -> Vec<Row> {
    const PUBLISHERS: usize = 5;
    let rate = setup.rate.unwrap_or(rate);
    let network = network();
    let dht_host = network.add("dht", 1, 1);
    let dht = Testnet::in_namespace(&setup.dht_testnet, &dht_host).await;
    let host = |number: u8| Arc::new(network.add(&format!("h{number}"), number, 1));
    let hosts: Vec<_> = (2..2 + setup.or(count, 9)).map(host).collect();
    let mut gateways = Vec::new();
    for host in &hosts {
        gateways.push(setup.on_host(host, &dht).await);
    }
    settle(&gateways).await;
    // Until the connections from the time of joining have expired.
    sleep(Duration::from_secs(setup.or(75, 0))).await;
    let (idle_megabytes, idle_cpu) = idle_cost(&hosts[0], &gateways[0], setup.or(30, 1)).await;
    let mut rows = Vec::new();
    for (is_killing, seconds) in [(false, setup.or(60, 3)), (true, setup.or(20, 3))] {
        let notes = Notes::sign(usize::from(rate) * seconds);
        let all = gateways.len();
        if is_killing {
            // Dropping a gateway kills it.
            let mut survives = [true, true, false].into_iter().cycle();
            gateways.retain(|_| survives.next().unwrap());
        }
        let urls: Vec<_> = gateways.iter().map(|gateway| gateway.topic_url(TOPIC)).collect();
        let listeners = listen(&gateways, &notes).await;
        let (cpu, from) = (gateways.iter().map(cpu_seconds).sum::<f64>(), Instant::now());
        let write = |n: usize| {
            load::write(
                urls[n * urls.len() / PUBLISHERS].clone(),
                notes.clone(),
                n,
                PUBLISHERS,
                Some(f64::from(rate) / PUBLISHERS as f64),
            )
        };
        join_all((0..PUBLISHERS).map(write)).await;
        let cpu = gateways.iter().map(cpu_seconds).sum::<f64>() - cpu;
        let cpu = 100.0 * cpu / from.elapsed().as_secs_f64() / gateways.len() as f64;
        load::wait_for_delivery(&listeners.iter().collect::<Vec<_>>(), Duration::from_secs(90))
            .await;
        let seen = Latencies::of(&listeners, from, Instant::now());
        let (p99, max) = (seen.percentile(0.99), seen.percentile(1.0));
        let memory =
            gateways.iter().map(|gateway| private_bytes(gateway.pid())).max().unwrap() as f64 / 1e6;
        let row = if !is_killing {
            Row::new(format!("{all} gateways, {rate} events/s"), "p99 ≤ 1 s, ≤ 40 MB each")
                .figure("idle MB a day", idle_megabytes)
                .figure("idle CPU %", idle_cpu)
                .figure("most private MB", memory)
                .figure("mean CPU %", cpu)
                .met(seen.missing == 0 && p99 <= 1_000.0 && memory <= 40.0)
        } else {
            Row::new("a third of them killed", "complete ≤ 10 s")
                .met(seen.missing == 0 && max <= 10_000.0)
        };
        rows.push(
            row.figure("p99 ms", p99).figure("max ms", max).figure("missing", seen.missing as f64),
        );
    }
    rows
}

/// Each gateway has all the others as neighbors.
pub async fn quiet(setup: &Setup) -> Row {
    let network = network();
    let (dht, dht_host) = libtorrent(&network).await;
    let (_relay, url) = iroh_relay(&dht_host).await;
    let hosts = Vec::from_iter((2..9).map(|n| Arc::new(network.add(&format!("h{n}"), n, 1))));
    let mut gateways = Vec::new();
    for host in &hosts {
        let builder =
            setup.builder("quiet").namespace(host.clone()).topics(&[TOPIC, "b"]).dht(&dht);
        gateways.push(builder.set("endpoint", "iroh_relays", &url).start().await);
    }
    settle(&gateways).await;
    sleep(Duration::from_secs(setup.or(120, 0))).await;
    // One interval of `discovery.republish_s`, and the mean of all, because they take turns in the DHT.
    let costs = hosts
        .iter()
        .zip(&gateways)
        .map(|(host, gateway)| idle_cost(host, gateway, setup.or(900, 1)));
    let (megabytes, cpu): (Vec<_>, Vec<_>) = join_all(costs).await.into_iter().unzip();
    let [megabytes, cpu] = [megabytes, cpu].map(|all| all.iter().sum::<f64>() / all.len() as f64);
    Row::new("7 idle gateways, DHT and iroh relay", "≤ 60 MB a day")
        .figure("MB a day", megabytes)
        .figure("CPU %", cpu)
        .met(megabytes <= 60.0)
}

/// What a gateway sends to four configured peers that were killed.
pub async fn gone(setup: &Setup) -> Row {
    let network = network();
    let hosts = Vec::from_iter((1..=5).map(|n| Arc::new(network.add(&format!("h{n}"), n, 1))));
    let mut gateways = Vec::new();
    for host in &hosts {
        let builder = setup.knowing("gone", &Vec::from_iter(&gateways)).await;
        gateways.push(builder.namespace(host.clone()).topics(&[TOPIC, "b"]).start().await);
    }
    settle(&gateways).await;
    // Dropping a gateway kills it.
    gateways.drain(..4);
    let (killed_at, minute) = (Instant::now(), Duration::from_secs(setup.or(60, 1)));
    hosts[4].count_traffic();
    let rate = async |from: u32, until: u32| {
        sleep_until(killed_at + minute * from).await;
        let before = hosts[4].traffic().bytes;
        sleep_until(killed_at + minute * until).await;
        (hosts[4].traffic().bytes - before) as f64 / 1e3 / (minute * (until - from)).as_secs_f64()
    };
    let (early, late) = (rate(1, 5).await, rate(10, 14).await);
    Row::new("four peers are gone", "≤ 2 kB/s after 1 minute, ≤ 0.2 after 10")
        .figure("kB/s after 1 minute", early)
        .figure("after 10", late)
        .met(early <= 2.0 && late <= 0.2)
}

pub async fn idle(setup: &Setup) -> Row {
    let network = network();
    let (dht, _host) = libtorrent(&network).await;
    let host = Arc::new(network.add("idle", 2, 1));
    let builder = setup.builder("idle").namespace(host.clone()).topics(&["a", "b"]).dht(&dht);
    let gateway = builder.unset("endpoint", "bind").set("discovery", "mdns", "true").start().await;
    // The backoff reaches its maximum after 42 minutes.
    sleep(Duration::from_secs(setup.or(42 * 60, 1))).await;
    let (megabytes, cpu) = idle_cost(&host, &gateway, setup.or(20 * 60, 2)).await;
    Row::new("alone in two topics", "≤ 20 MB a day, ≤ 0.1 % of a core")
        .figure("MB a day", megabytes)
        .figure("CPU %", cpu)
        .met(megabytes <= 20.0 && cpu <= 0.1)
}

/// The traffic of a gateway in MB a day, and its share of a core in percent.
async fn idle_cost(host: &Namespace, gateway: &Gateway, seconds: u64) -> (f64, f64) {
    host.count_traffic();
    let cpu = cpu_seconds(gateway);
    sleep(Duration::from_secs(seconds)).await;
    let cpu = 100.0 * (cpu_seconds(gateway) - cpu) / seconds as f64;
    (host.traffic().bytes as f64 / 1e6 * 86_400.0 / seconds as f64, cpu)
}
