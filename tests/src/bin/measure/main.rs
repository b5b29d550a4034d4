//! Benchmarks of gateway processes; `tests/README.md` describes each measurement.

#![allow(
    clippy::unwrap_used,
    clippy::disallowed_methods,
    reason = "a failure ends only its own measurement"
)]

mod files;
mod plugins;
mod refusals;
mod replica;
mod scale;
mod setup;
mod streams;
mod tls;
mod topics;

use std::{fs, panic::AssertUnwindSafe, path::Path, process::ExitCode};

use anyhow::ensure;
use clap::{Parser, ValueEnum};
use futures_util::{FutureExt, future::LocalBoxFuture};
use nostr_gateway_tests::report::{self, Row};

use crate::setup::Setup;

/// Measures gateway processes, and compares the results with the project's goals
#[derive(Parser)]
struct Arguments {
    #[arg(value_enum)]
    group: Group,
    /// Measurements to run, as named in tests/README.md; the default is the whole group
    names: Vec<String>,
    /// Write the results as JSON to this file; - prints them instead of the table
    #[arg(long)]
    json: Option<String>,
    #[command(flatten)]
    setup: Setup,
}

#[derive(Clone, Copy, ValueEnum)]
enum Group {
    Topics,
    Streams,
    Plugins,
    Refusals,
    Scale,
    Tls,
    Files,
}

/// A name for the command line, and a future that has not started.
type Measurement<'a> = (&'static str, LocalBoxFuture<'a, Vec<Row>>);

fn named<'a, R: Into<Vec<Row>> + 'a>(
    name: &'static str,
    rows: impl Future<Output = R> + 'a,
) -> Measurement<'a> {
    (name, rows.map(<R as Into<Vec<Row>>>::into).boxed_local())
}

#[tokio::main]
async fn main() -> anyhow::Result<ExitCode> {
    let Arguments { group, names, json, setup } = Arguments::parse();
    ensure!(Path::new(&setup.gateway).exists(), "{} not found; build it first", setup.gateway);
    let mut measurements = match group {
        Group::Topics => topics::all(&setup),
        Group::Streams => streams::all(&setup),
        Group::Plugins => plugins::all(&setup),
        Group::Refusals => vec![named("flood", refusals::compare(&setup))],
        Group::Files => files::all(&setup),
        Group::Scale => scale::all(&setup),
        Group::Tls => vec![named("compare", tls::compare(&setup))],
    };
    let known: Vec<&str> = measurements.iter().map(|(name, _)| *name).collect();
    for name in &names {
        ensure!(known.contains(&name.as_str()), "no measurement {name}; use {}", known.join(", "));
    }
    measurements.retain(|(name, _)| names.is_empty() || names.contains(&(*name).to_owned()));

    let mut rows = Vec::new();
    for (name, measurement) in measurements {
        eprintln!("{name} …");
        // A failed measurement panics; the others continue.
        let result = AssertUnwindSafe(measurement).catch_unwind().await;
        let measured = result.unwrap_or_else(|cause| {
            let text = cause.downcast_ref::<String>().map(String::as_str);
            let text = text.or_else(|| cause.downcast_ref::<&str>().copied());
            vec![Row::failed(name, text.unwrap_or("see above"))]
        });
        for mut row in measured {
            row.met = row.met.filter(|_| !setup.quick);
            eprint!("{}", row.text());
            rows.push(row);
        }
    }
    let text = serde_json::to_string_pretty(&report::json(&rows, setup.quick))?;
    if json.as_deref() == Some("-") {
        println!("{text}");
    } else {
        print!("{}", report::table(&rows));
        if let Some(path) = json {
            fs::write(path, text)?;
        }
    }
    let has_failed = rows.iter().any(|row| row.failure.is_some());
    Ok(if has_failed { ExitCode::FAILURE } else { ExitCode::SUCCESS })
}
