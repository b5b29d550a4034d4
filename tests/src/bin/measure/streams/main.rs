//! Benchmark of bridges between relays and a gateway; `docs/benchmarks.md` describes each measurement.

#![allow(
    clippy::unwrap_used,
    clippy::disallowed_methods,
    reason = "a failure ends only its own measurement"
)]

mod catch_up;
mod follow;
mod rows;
mod setup;

use std::process::ExitCode;

use clap::Parser;
use nostr_gateway_tests::report::BenchArgs;

use crate::setup::Setup;

/// Measures bridges between relays and a gateway
#[derive(Parser)]
struct Arguments {
    #[command(flatten)]
    measuring: BenchArgs<rows::Name>,
}

#[tokio::main]
async fn main() -> anyhow::Result<ExitCode> {
    let Arguments { measuring } = Arguments::parse();
    let setup = Setup { gateway: measuring.gateway()?, quick: measuring.quick };
    measuring.run(rows::Name::title, async |name| rows::run(name, &setup).await).await
}
