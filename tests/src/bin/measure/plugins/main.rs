//! Benchmark of plugins in a separate gateway process; `docs/benchmarks.md` describes each measurement.

#![allow(
    clippy::unwrap_used,
    clippy::disallowed_methods,
    reason = "a failure ends only its own measurement"
)]

mod alone;
mod hostile;
mod load;
mod rows;
mod setup;
mod swap;

use std::{path::PathBuf, process::ExitCode};

use clap::Parser;
use nostr_gateway_tests::report::BenchArgs;

use crate::setup::Setup;

/// Measures plugins in the running gateway
#[derive(Parser)]
struct Arguments {
    #[command(flatten)]
    measuring: BenchArgs<rows::Name>,
    /// Folder of a plugin to measure in `call` and `alone`, instead of the built-in ones
    #[arg(long)]
    plugin: Option<PathBuf>,
}

#[tokio::main]
async fn main() -> anyhow::Result<ExitCode> {
    let Arguments { measuring, plugin } = Arguments::parse();
    let setup = Setup { gateway: measuring.gateway()?, plugin, quick: measuring.quick };
    measuring.run(rows::Name::title, async |name| rows::run(name, &setup).await).await
}
