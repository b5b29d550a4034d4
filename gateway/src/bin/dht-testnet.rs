//! Runs a private Mainline DHT on one machine, for tests and for `docker compose up`. It never contacts the
//! public network.
//!
//! Prints `bootstrap IP:PORT,IP:PORT…` and `ready`, and runs until SIGINT or SIGTERM.

use std::{net::Ipv4Addr, process::ExitCode};

use anyhow::Context;
use clap::Parser;
use nostr_gateway::private_dht::PrivateDht;
use tokio::signal::unix::{SignalKind, signal};

/// For programs without configurable bootstrap nodes. They have four public host names built in, one of
/// them with the second port. If those names resolve to this machine, such programs find this DHT.
const WELL_KNOWN_PORTS: [u16; 2] = [6881, 25401];

/// The first port of the other nodes, which use consecutive ones.
const FIRST_PORT: u16 = 30_002;

#[derive(Parser)]
#[command(version, about = "Runs a private Mainline DHT")]
struct Arguments {
    /// Address on which all nodes listen, and that they announce
    #[arg(long, default_value_t = Ipv4Addr::LOCALHOST)]
    bind: Ipv4Addr,
    /// Number of nodes
    #[arg(long, default_value_t = 12, value_parser = clap::value_parser!(u16).range(2..=1000))]
    nodes: u16,
    /// Use any free ports instead of 6881, 25401, 30002, 30003…
    #[arg(long)]
    any_port: bool,
}

fn main() -> ExitCode {
    match run(&Arguments::parse()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("dht-testnet: {error:#}");
            ExitCode::FAILURE
        }
    }
}

fn run(arguments: &Arguments) -> anyhow::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let _guard = runtime.enter();
    // Set up before printing anything, because a parent process may send a signal as soon as it reads that.
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;

    let dht = start(arguments)?;
    println!("bootstrap {}", dht.addresses.join(","));
    println!("ready");

    runtime.block_on(async {
        tokio::select! {
            _ = interrupt.recv() => {}
            _ = terminate.recv() => {}
        }
    });
    Ok(())
}

fn start(arguments: &Arguments) -> anyhow::Result<PrivateDht> {
    let Arguments { bind, nodes, any_port } = *arguments;
    let started = if any_port {
        PrivateDht::on_free_ports(bind, nodes)
    } else {
        PrivateDht::on_ports(bind, &fixed_ports(nodes))
    };
    started.with_context(|| format!("cannot listen on {bind}"))
}

fn fixed_ports(count: u16) -> Vec<u16> {
    WELL_KNOWN_PORTS.into_iter().chain(FIRST_PORT..).take(usize::from(count)).collect()
}
