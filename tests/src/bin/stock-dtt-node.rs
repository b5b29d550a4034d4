//! A node without nostr-gateway: unmodified distributed-topic-tracker with its own DHT client. Broadcasts
//! lines from standard input and prints received messages.

#![allow(clippy::unwrap_used, clippy::disallowed_methods, reason = "test code fails loudly")]

use clap::Parser;
use distributed_topic_tracker::{AutoDiscoveryGossip, Config, RecordPublisher, TopicId};
use ed25519_dalek::SigningKey;
use iroh::{Endpoint, RelayMode, SecretKey, address_lookup::AddrFilter, endpoint::presets};
use iroh_gossip::{api::Event, net::Gossip};
use iroh_mainline_address_lookup::DhtAddressLookup;
use tokio::io::{AsyncBufReadExt, BufReader};

#[derive(Parser)]
struct Arguments {
    /// The topic's name
    #[arg(long)]
    topic: String,
    /// The initial secret of the topic's DHT records
    #[arg(long, default_value = "nostr-gateway")]
    secret: String,
    /// IP:PORT of the QUIC socket
    #[arg(long)]
    bind: std::net::SocketAddr,
}

fn main() -> anyhow::Result<()> {
    // The node stands for another machine, so it should not wait for a core behind the gateways. Threads
    // inherit the priority. Only root may raise it.
    #[cfg(unix)]
    let _ = rustix::process::setpriority_process(None, -20);
    run()
}

#[tokio::main]
async fn run() -> anyhow::Result<()> {
    tracing_subscriber::fmt().with_ansi(false).with_writer(std::io::stderr).init();
    let arguments = Arguments::parse();
    let secret_key = SecretKey::generate();
    let signing_key = SigningKey::from_bytes(&secret_key.to_bytes());

    // Without iroh relays, only direct addresses can be published.
    let lookup = DhtAddressLookup::builder().addr_filter(AddrFilter::unfiltered());
    let endpoint = Endpoint::builder(presets::Minimal)
        .relay_mode(RelayMode::Disabled)
        .secret_key(secret_key)
        .clear_ip_transports()
        .bind_addr(arguments.bind)?
        .address_lookup(lookup)
        .bind()
        .await?;
    let gossip = Gossip::builder().spawn(endpoint.clone());
    let _router = iroh::protocol::Router::builder(endpoint.clone())
        .accept(iroh_gossip::ALPN, gossip.clone())
        .spawn();
    println!("endpoint {}", endpoint.id());

    let publisher = RecordPublisher::new(
        TopicId::new(arguments.topic),
        signing_key,
        None,
        arguments.secret.into_bytes(),
        Config::default(),
    );
    let topic = gossip.subscribe_and_join_with_auto_discovery(publisher).await?;
    let (sender, mut receiver) = topic.split().await?;
    println!("joined");

    tokio::spawn(async move {
        let mut lines = BufReader::new(tokio::io::stdin()).lines();
        while let Some(line) = lines.next_line().await.unwrap() {
            sender.broadcast(line.into_bytes()).await.unwrap();
        }
    });
    // The tracker buffers 64 messages. A pipe fills sooner, so the receiving loop must not write to it.
    let (output, lines) = std::sync::mpsc::channel::<String>();
    std::thread::spawn(move || lines.iter().for_each(|line| println!("{line}")));
    loop {
        output.send(match receiver.next().await {
            Ok(Event::Received(message)) => {
                format!("received {}", String::from_utf8_lossy(&message.content))
            }
            Ok(Event::NeighborUp(id)) => format!("up {id}"),
            Ok(Event::NeighborDown(id)) => format!("down {id}"),
            Ok(Event::Lagged) => "lagged".to_owned(),
            Err(error) => {
                // Returning would wait for the next line of standard input.
                eprintln!("the topic ended: {error:?}");
                std::process::exit(1);
            }
        })?;
    }
}
