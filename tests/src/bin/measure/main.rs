//! Benchmark of topics between gateway processes; `docs/benchmarks.md` describes each measurement.

#![allow(
    clippy::unwrap_used,
    clippy::disallowed_methods,
    reason = "a failure ends only its own measurement"
)]

mod internet;
mod rows;
mod swarm;

use std::{path::PathBuf, process::ExitCode};

use clap::Parser;
use nostr_gateway_tests::report::{BenchArgs, program};

use crate::swarm::Setup;

/// Measures topics between gateways
#[derive(Parser)]
struct Arguments {
    #[command(flatten)]
    measuring: BenchArgs<rows::Name>,
    /// Binary of the private DHT; the default is the one beside this program
    #[arg(long)]
    dht_testnet: Option<PathBuf>,
}

#[tokio::main]
async fn main() -> anyhow::Result<ExitCode> {
    let Arguments { measuring, dht_testnet } = Arguments::parse();
    let setup = Setup {
        gateway: measuring.gateway()?,
        dht_testnet: program(dht_testnet, &["dht-testnet-under-test", "dht-testnet"])?,
        quick: measuring.quick,
    };
    measuring.run(rows::Name::title, async |name| rows::run(name, &setup).await).await
}
