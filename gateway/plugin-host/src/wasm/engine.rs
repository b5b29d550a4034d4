//! The wasmtime engine that all plugins share, and its epoch clock, which ends calls that run too long.

use std::{
    io,
    sync::{
        Arc,
        mpsc::{self, RecvTimeoutError},
    },
    thread,
    time::{Duration, Instant},
};

use nostr_gateway_sys::{address_space, allocator, tasks};
use rayon_core::{ThreadBuilder, ThreadPoolBuilder};
use wasmtime::{Config, Engine};

use super::function_cache::FunctionCache;

/// Length of an epoch. A call's time limit is exact to about two epochs.
const EPOCH_INTERVAL: Duration = Duration::from_millis(5);

const PROGRESS_INTERVAL: Duration = Duration::from_secs(3);

/// Maximum stack of a plugin. It is part of the worker thread's own stack of 2 MiB.
const STACK_BYTES: usize = 512 * 1024;

/// In a small address space: the guard regions of a plugin's memory, and the most that it reserves to grow.
const SMALL_GUARD_BYTES: u64 = 64 << 10;
const MAX_GROWTH_BYTES: u64 = 256 << 20;

/// Why the engine cannot start.
#[derive(Debug, thiserror::Error)]
pub enum EngineError {
    #[error("WebAssembly does not run on this machine: {0:#}")]
    Config(wasmtime::Error),
    #[error("cannot start a thread for the time limits of plugins: {0}")]
    Ticker(#[from] io::Error),
}

/// Creates an engine and starts a thread that advances its epochs. The thread ends soon
/// after the engine's last clone is dropped.
///
/// # Errors
/// When the machine cannot run the compiled code or has no thread left.
pub fn start() -> Result<Engine, EngineError> {
    let engine = Engine::new(&config()).map_err(EngineError::Config)?;
    let ticked = engine.weak();
    tasks::thread("plugin-epochs", move || {
        while let Some(engine) = ticked.upgrade() {
            engine.increment_epoch();
            // Dropped before sleeping, or this thread would keep the engine alive.
            drop(engine);
            thread::sleep(EPOCH_INTERVAL);
        }
    })?;
    Ok(engine)
}

/// How many cores compile a plugin.
#[derive(Clone, Copy)]
pub enum Cores {
    /// Keeps the other cores free for evaluating events.
    One,
    All,
}

/// Compiles a component to machine code for the engines of [`start`]. It uses an engine and threads of its
/// own, because both keep the compiler's working memory for as long as they live.
///
/// # Errors
/// When it does not compile, or there is no thread left.
pub fn precompile(
    plugin: &str,
    bytes: &[u8],
    cores: Cores,
    functions: Option<Arc<FunctionCache>>,
) -> wasmtime::Result<Vec<u8>> {
    let threads = ThreadPoolBuilder::new().thread_name(|_| "plugin-compiler".into());
    let threads = match cores {
        Cores::One => threads.num_threads(1),
        Cores::All => threads,
    };

    let mut config = config();
    if let Some(functions) = functions {
        config.enable_incremental_compilation(functions)?;
    }

    let compile = || Engine::new(&config)?.precompile_component(bytes);
    let progress = report_progress(plugin, bytes.len());
    let compiled = threads.build_scoped(ThreadBuilder::run, |pool| pool.install(compile))?;
    drop(progress);

    allocator::release_now();
    compiled
}

/// Logs that a plugin is being compiled, until the result is dropped. The compiler does not tell how far it is.
fn report_progress(plugin: &str, bytes: usize) -> mpsc::SyncSender<()> {
    let megabytes = bytes as f64 / 1e6;
    tracing::info!("compiling {plugin} ({megabytes:.1} MB) to machine code");

    let (running, ended) = mpsc::sync_channel(0);
    let (plugin, started_at) = (plugin.to_owned(), Instant::now());
    let report = move || {
        while ended.recv_timeout(PROGRESS_INTERVAL) == Err(RecvTimeoutError::Timeout) {
            tracing::info!("still compiling {plugin}: {} s", started_at.elapsed().as_secs());
        }
    };
    // Without the thread, only the reports are missing.
    drop(tasks::thread("plugin-progress", report));
    running
}

fn config() -> Config {
    let mut config = Config::new();
    config.wasm_component_model(true);
    // Epochs, not fuel: fuel costs as much and does not limit wall-clock time.
    config.epoch_interruption(true);
    config.max_wasm_stack(STACK_BYTES);
    if let Some(limit) = address_space::limit() {
        // By default each instance reserves 4 GiB, so that its code needs no bounds checks. Here it has them,
        // and its memory moves when it outgrows its reservation.
        config.memory_reservation(0);
        config.memory_guard_size(SMALL_GUARD_BYTES);
        config.memory_reservation_for_growth((limit / 128).min(MAX_GROWTH_BYTES));
    }
    config
}

/// Returns the number of epochs after which `time_ms` milliseconds have certainly passed.
pub fn epochs(time_ms: u64) -> u64 {
    let tick = u64::try_from(EPOCH_INTERVAL.as_millis()).unwrap_or(1);
    // The first epoch may end at once.
    time_ms.div_ceil(tick) + 1
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_limit_is_never_shorter_than_asked() {
        assert_eq!(epochs(1), 2);
        assert_eq!(epochs(50), 11);
        assert_eq!(epochs(51), 12);
    }

    #[test]
    fn the_clock_does_not_keep_the_engine_alive() {
        let engine = start().unwrap();
        let weak = engine.weak();
        drop(engine);
        let started = Instant::now();
        while weak.upgrade().is_some() {
            assert!(started.elapsed() < Duration::from_secs(30), "the engine lives on");
            thread::sleep(EPOCH_INTERVAL);
        }
    }
}
