//! `nostr-gateway demo`: starts gateways on loopback, operates them with the ordinary commands, and prints what a
//! client observes. This file runs the [`steps`], and cleans up.

mod client;
mod gateway;
mod steps;

use std::{
    io::{self, IsTerminal},
    net::Ipv4Addr,
    time::{Duration, Instant},
};

use anyhow::{Context, anyhow, bail};
use tokio::time::timeout;

use super::{Failure, GlobalArgs, INTERRUPTED, Outcome, print, run::StopSignal};
use crate::private_dht::PrivateDht;
use steps::Demo;

const DHT_NODES: u16 = 8;
/// A step takes seconds, but a busy machine may compile a plugin much more slowly.
const STEP_TIMEOUT: Duration = Duration::from_secs(60);

pub(super) fn run(global: &GlobalArgs) -> Outcome {
    if global.config.is_some() || global.data_dir.is_some() {
        let why = "the demo has its own temporary folder; leave out --config and --data-dir";
        return Err(Failure::usage(why));
    }

    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    match runtime.map_err(Failure::other)?.block_on(run_in_temporary_folder()) {
        Ok(End::Complete) => Ok(()),
        Ok(End::Interrupted) => Err(Failure::Reported(INTERRUPTED)),
        Err(error) => Err(Failure::other(format!("{error:#}"))),
    }
}

enum End {
    Complete,
    Interrupted,
}

async fn run_in_temporary_folder() -> anyhow::Result<End> {
    // First, so that no signal can end this process while there is something to delete.
    let stopped = stop_requested()?;
    let folder = tempfile::TempDir::with_prefix("nostr-demo-")
        .context("cannot create a temporary folder")?;
    let dht = PrivateDht::on_free_ports(Ipv4Addr::LOCALHOST, DHT_NODES)
        .context("cannot start a DHT on loopback")?;
    let mut demo = Demo::new(folder.path(), &dht)?;

    let mut end = End::Interrupted;
    let showing = async {
        run_steps(&mut demo).await?;
        end = End::Complete;
        if io::stdout().is_terminal() {
            print(&demo.invitation().await?)?;
            demo.wait_for_exit().await;
            bail!("the demo cannot go on");
        }
        anyhow::Ok(())
    };
    // Ctrl-C also reaches the gateways. The step that then fails is no failure of the demo.
    let result = tokio::select! {
        biased;
        () = stopped => Ok(()),
        result = showing => result,
    };

    // The logs are deleted with the folder, so a failure's message gets their last lines.
    let result = result.map_err(|error| anyhow!("{error:#}{}", demo.diagnosis()));
    demo.kill_gateways().await;
    let deleted = folder.close();
    result?;
    deleted.context("cannot delete the temporary folder")?;
    Ok(end)
}

/// Catches Ctrl-C, a supervisor's signal, and the closing of the terminal.
fn stop_requested() -> io::Result<impl Future<Output = ()>> {
    let mut stop = StopSignal::new()?;
    #[cfg(unix)]
    let mut hangup = tokio::signal::unix::signal(tokio::signal::unix::SignalKind::hangup())?;

    Ok(async move {
        #[cfg(unix)]
        tokio::select! {
            () = stop.received() => {}
            _ = hangup.recv() => {}
        }
        #[cfg(not(unix))]
        stop.received().await;
    })
}

async fn run_steps(demo: &mut Demo) -> anyhow::Result<()> {
    let started_at = Instant::now();
    print("The gateways A, B and C stand for three machines. All traffic stays on loopback.\n\n")?;

    step(demo, "discovery", Demo::discover).await?;
    step(demo, "bridge", Demo::bridge).await?;
    step(demo, "gossip", Demo::gossip).await?;
    step(demo, "filter", Demo::filter).await?;
    step(demo, "catch-up", Demo::catch_up).await?;
    step(demo, "rotation", Demo::rotate).await?;

    let seconds = started_at.elapsed().as_secs();
    Ok(print(&format!("\nAll steps worked, in {seconds} seconds.\n"))?)
}

/// Runs a step. Prints what it has observed or that it has failed, and then what it did.
async fn step(
    demo: &mut Demo,
    name: &str,
    run: impl AsyncFnOnce(&mut Demo) -> anyhow::Result<String>,
) -> anyhow::Result<()> {
    let result = match timeout(STEP_TIMEOUT, run(demo)).await {
        Ok(result) => result,
        Err(_) => Err(anyhow!("no result within {} seconds", STEP_TIMEOUT.as_secs())),
    };

    print(&format!("{name}: {}\n", result.as_deref().unwrap_or("FAILED")))?;
    for action in demo.transcript.take() {
        print(&format!("    {action}\n"))?;
    }
    result.map(drop).context(format!("the step {name} failed"))
}
