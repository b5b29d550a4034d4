//! WASI 0.2 for components: clocks, random numbers, output into the plugin's log, and a read-only folder.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use nostr_gateway_sys::clock;
use parking_lot::Mutex;
use wasmtime::{
    Result, Trap,
    component::{HasSelf, Linker, Resource},
};
use wasmtime_wasi::{
    FsPerms, HostWallClock, ResourceTable, WasiCtx, WasiCtxView, WasiView,
    cli::{IsTerminal, StdoutStream},
    p2::{
        self, DynPollable, OutputStream, Pollable, StreamResult,
        bindings::{io::poll as async_poll, sync::io::poll},
    },
    runtime::in_tokio,
};

use super::{Host, PluginLog, Shared};
use crate::wasm::bindings::nostr_gateway::plugin::log::Level;

/// The packages that [`link`] provides. Sockets are denied.
pub const PACKAGES: [&str; 6] =
    ["wasi:cli/", "wasi:clocks/", "wasi:filesystem/", "wasi:io/", "wasi:random/", "wasi:sockets/"];
/// Open files, streams and timers of an instance.
const MAX_RESOURCES: usize = 128;
/// These limit the work of one host function, which the deadline cannot interrupt.
const MAX_RANDOM_BYTES: u64 = 1 << 20;
const MAX_WRITE_BYTES: usize = 4_096;
/// How many of the last bytes of standard error are kept to explain a trap.
const LAST_ERROR_BYTES: usize = 450;

pub fn link(linker: &mut Linker<Host>) -> Result<()> {
    p2::add_to_linker_sync(linker)?;
    // The library's `poll` would let a plugin sleep past its deadline.
    poll::add_to_linker::<_, HasSelf<Host>>(linker.allow_shadowing(true), |host| host)
}

pub struct Wasi {
    context: WasiCtx,
    table: ResourceTable,
    stdout: Output,
    stderr: Output,
}

impl Wasi {
    fn new(shared: &Shared) -> Self {
        let output = |level| Output { log: Arc::clone(&shared.log), level, text: Arc::default() };
        let stdout = output(Level::Info);
        let stderr = output(Level::Warn);
        let mut context = WasiCtx::builder();
        context
            .stdout(stdout.clone())
            .stderr(stderr.clone())
            .wall_clock(GatewayClock)
            .max_random_size(MAX_RANDOM_BYTES);
        context.allow_tcp(false).allow_udp(false).allow_ip_name_lookup(false);
        // Files are read on the calling thread, so that the time counts for the call.
        context.allow_blocking_current_thread(true).initial_cwd("/");
        if let Some(folder) = &shared.data_folder
            && let Err(error) = context.preopened_dir(folder, "/data", FsPerms::ReadOnly)
        {
            shared.log.write(Level::Error, &format!("its data folder cannot be opened: {error}"));
        }
        let mut table = ResourceTable::new();
        table.set_max_capacity(MAX_RESOURCES);
        Self { context: context.build(), table, stdout, stderr }
    }

    /// Logs unfinished lines. Returns the end of what the call has written to standard error.
    pub fn end_call(&self) -> Vec<u8> {
        self.stdout.end_call();
        self.stderr.end_call()
    }
}

impl WasiView for Host {
    fn ctx(&mut self) -> WasiCtxView<'_> {
        let wasi = self.wasi.get_or_insert_with(|| Box::new(Wasi::new(&self.shared)));
        WasiCtxView { ctx: &mut wasi.context, table: &mut wasi.table }
    }
}

impl Host {
    /// Completes when the call's time is over, or its job is cancelled.
    pub fn interruption(&self) -> impl Future<Output = ()> + use<> {
        let left = self.deadline.left();
        let token = self.job.as_ref().map(|job| job.token.clone());
        async move {
            // Outside a job, this token is never cancelled.
            let token = token.unwrap_or_default();
            let _ = tokio::time::timeout(left, token.cancelled()).await;
        }
    }
}

/// Blocks on a future, and ends the call if [`Host::interruption`] comes first.
pub fn wait<T>(
    interruption: impl Future<Output = ()>,
    future: impl Future<Output = T>,
) -> Result<T> {
    in_tokio(async {
        tokio::select! {
            biased;
            output = future => Ok(output),
            () = interruption => Err(Trap::Interrupt.into()),
        }
    })
}

impl poll::Host for Host {
    fn poll(&mut self, pollables: Vec<Resource<DynPollable>>) -> Result<Vec<u32>> {
        wait(self.interruption(), async_poll::Host::poll(self.ctx().table, pollables))?
    }
}

impl poll::HostPollable for Host {
    fn block(&mut self, pollable: Resource<DynPollable>) -> Result<()> {
        poll::Host::poll(self, vec![pollable]).map(drop)
    }

    fn ready(&mut self, pollable: Resource<DynPollable>) -> Result<bool> {
        poll::HostPollable::ready(self.ctx().table, pollable)
    }

    fn drop(&mut self, pollable: Resource<DynPollable>) -> Result<()> {
        poll::HostPollable::drop(self.ctx().table, pollable)
    }
}

/// The clock that `plugin test` sets.
struct GatewayClock;

impl HostWallClock for GatewayClock {
    fn resolution(&self) -> Duration {
        Duration::from_micros(1)
    }

    fn now(&self) -> Duration {
        clock::since_epoch()
    }
}

/// Standard output or standard error.
#[derive(Clone)]
struct Output {
    log: Arc<PluginLog>,
    level: Level,
    text: Arc<Mutex<Text>>,
}

#[derive(Default)]
struct Text {
    /// Not logged yet.
    line: Vec<u8>,
    /// The last bytes of this call, logged or not.
    last: Vec<u8>,
}

impl Output {
    fn log_line(&self, line: &[u8]) {
        if !line.trim_ascii().is_empty() {
            self.log.write(self.level, &String::from_utf8_lossy(line.trim_ascii_end()));
        }
    }

    /// Logs the unfinished line, and returns the last bytes of the call.
    fn end_call(&self) -> Vec<u8> {
        let Text { line, last } = std::mem::take(&mut *self.text.lock());
        self.log_line(&line);
        last
    }
}

impl IsTerminal for Output {
    fn is_terminal(&self) -> bool {
        // C libraries then write each line at once.
        true
    }
}

impl StdoutStream for Output {
    fn p2_stream(&self) -> Box<dyn OutputStream> {
        Box::new(self.clone())
    }

    /// Only WASI 0.3 uses it, which is not linked.
    fn async_stream(&self) -> Box<dyn tokio::io::AsyncWrite + Send + Sync> {
        Box::new(tokio::io::sink())
    }
}

#[wasmtime_wasi::async_trait]
impl Pollable for Output {
    async fn ready(&mut self) {}
}

impl OutputStream for Output {
    fn write(&mut self, bytes: Bytes) -> StreamResult<()> {
        if bytes.len() > MAX_WRITE_BYTES {
            return Err(p2::StreamError::trap("it wrote more than check-write allows"));
        }
        let Text { line, last } = &mut *self.text.lock();
        last.extend_from_slice(&bytes);
        last.drain(..last.len().saturating_sub(LAST_ERROR_BYTES));
        for part in bytes.split_inclusive(|byte| *byte == b'\n') {
            line.extend_from_slice(part);
            if part.ends_with(b"\n") || line.len() > MAX_WRITE_BYTES {
                self.log_line(&std::mem::take(line));
            }
        }
        Ok(())
    }

    fn write_zeroes(&mut self, _: usize) -> StreamResult<()> {
        Ok(())
    }

    fn flush(&mut self) -> StreamResult<()> {
        Ok(())
    }

    fn check_write(&mut self) -> StreamResult<usize> {
        Ok(MAX_WRITE_BYTES)
    }
}
