//! `nostr-gateway bench`: measures the performance of any Nostr relay.
//!
//! Except for `--pid` and `--data-dir`, it uses only the relay's WebSocket and HTTP interface. All connections
//! share one thread: several would wake each other and take more CPU time from a relay on the same machine.
//!
//! [`run`] measures the publishing of an event like this:
//!
//! 1. The [`Generator`](generator::Generator) creates it from the seed of a [`Spec`]. [`signing`] writes it to a
//!    cache file beforehand, so that signing is not measured.
//! 2. [`Frames`] reads it back as an [`EventFrame`], and [`publish`] sends it to the [`Target`].
//! 3. [`scan`] recognizes the OK without parsing JSON, and a [`Tally`](publish::Tally) counts it with its latency.
//! 4. The [`Report`] shows the totals, with notes on what distorts them, such as an unoptimized build.

mod args;
pub mod connection;
pub mod dataset;
mod error;
mod fanout;
mod frames;
mod fresh;
pub mod generator;
mod idle;
mod latency;
mod listener;
mod nip11;
mod publish;
mod query;
mod random;
mod report;
mod scan;
mod server;
mod shapes;
mod signing;
mod verify;

use std::{fs, io, path::PathBuf, time::Duration};

pub use args::BenchArgs;
use args::Scenario;
use connection::Target;
use dataset::{Facts, Spec};
pub use error::BenchError;
use frames::{EventFrame, Frames};
use fresh::Fresh;
use publish::Source;
use report::{Load, Report};
use server::{CpuSeconds, Process, Used};
use signing::Place;

use nostr_gateway_protocol as protocol;
use nostr_gateway_sys::{
    clock::unix_now,
    progress::{self, Progress},
    tasks,
};

/// The exit code after Ctrl-C. Shells use it for SIGINT.
const INTERRUPTED: i32 = 130;

/// Older events are signed again, because relays may refuse old events.
const MAX_AGE_S: u64 = 7 * 86_400;

/// Open files besides the idle connections.
const OTHER_FILES: u64 = 100;

/// Runs the benchmark and returns the text for standard output.
pub fn run(args: BenchArgs, data_dir: Option<PathBuf>) -> Result<String, BenchError> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let bench = Bench::new(args, data_dir);
    let place = bench.place.clone();
    let measured = runtime.block_on(async {
        tokio::select! {
            measured = bench.measure() => measured,
            // An error means that the signal cannot be caught.
            Ok(()) = tokio::signal::ctrl_c() => {
                place.forget_part();
                std::process::exit(INTERRUPTED);
            }
        }
    });
    measured.and_then(|(report, json)| write(&report, json))
}

/// Writes the JSON report if requested, and returns the text for standard output.
fn write(report: &Report, json: Option<PathBuf>) -> Result<String, BenchError> {
    let Some(path) = json else { return Ok(report.table()) };
    let mut text = serde_json::to_string_pretty(report).map_err(io::Error::from)?;
    text.push('\n');
    if path.as_os_str() == "-" {
        return Ok(text);
    }
    fs::write(&path, text).map_err(|source| BenchError::Output { path, source })?;
    Ok(report.table())
}

struct Bench {
    args: BenchArgs,
    data_dir: Option<PathBuf>,
    spec: Spec,
    place: Place,
}

/// The next `left` events of the file.
struct Part<'a> {
    frames: &'a mut Frames,
    left: u64,
    place: &'a Place,
}

impl Source for Part<'_> {
    fn next(&mut self) -> Result<Option<EventFrame>, BenchError> {
        if self.left == 0 {
            return Ok(None);
        }
        self.left -= 1;
        self.frames.next().map_err(|error| self.place.error(error))
    }
}

/// The CPU time of the relay and of this program at the start of a phase.
struct Clocks {
    relay: Option<(Process, CpuSeconds)>,
    own: Option<CpuSeconds>,
}

impl Clocks {
    fn start(process: Option<Process>) -> Result<Self, BenchError> {
        let relay = process.map(|process| process.cpu().map(|cpu| (process, cpu))).transpose()?;
        Ok(Self { relay, own: Process::own().cpu().ok() })
    }

    fn relay(&self) -> Result<Option<Used>, BenchError> {
        self.relay.map(|(process, before)| process.used_since(before)).transpose()
    }

    fn own(&self) -> Option<f64> {
        Process::own().used_since(self.own?).ok().map(|used| used.cpu_s)
    }
}

impl Bench {
    fn new(args: BenchArgs, data_dir: Option<PathBuf>) -> Self {
        let spec = Spec {
            version: Spec::VERSION,
            seed: args.seed,
            events: args.set_size(),
            authors: args.authors,
            ends_at: unix_now(),
        };
        let directory =
            args.cache.clone().unwrap_or_else(|| std::env::temp_dir().join("nostr-gateway-bench"));
        let place = Place::new(directory, &spec);
        Self { args, data_dir, spec, place }
    }

    async fn measure(self) -> Result<(Report, Option<PathBuf>), BenchError> {
        let mut report = Report { url: self.args.url.clone(), ..Report::default() };
        // All arguments are checked first, before minutes of work.
        let process = self.args.pid.map(Process::watch).transpose()?;
        self.check_paths()?;
        let target =
            if self.args.needs_relay() { Some(self.find_relay(&mut report).await?) } else { None };
        report.note_unoptimized_builds(cfg!(debug_assertions));
        let facts = self.events().await?;
        report.load = Load {
            seed: self.spec.seed,
            events: self.spec.events,
            prefill: self.args.prefill,
            authors: self.spec.authors,
            json_bytes: facts.bytes,
        };
        if self.args.runs(Scenario::Verify) || self.args.runs(Scenario::Publish) {
            let _progress = Progress::new("verifying", 0);
            let path = self.place.frames();
            let measured = tasks::blocking(move || verify::measure(&path)).await?;
            let measured = measured.map_err(|error| self.place.error(error))?;
            if let Some(share) = measured.share_of_core().filter(|share| *share < 0.9) {
                report.notes.push(format!(
                    "the machine is busy with other work: verifying got only {:.0} % of a core, so \
                     the results are unreliable",
                    share * 100.0
                ));
            }
            report.verify = Some(measured);
        }
        if let Some(target) = target {
            let relay = Relay { args: &self.args, target, process, facts: &facts };
            self.publish(&relay, &mut report).await?;
            relay.queries(&mut report).await?;
            relay.fanout(&mut report).await?;
            relay.idle(&mut report).await?;
        }
        Ok((report, self.args.json))
    }

    fn check_paths(&self) -> Result<(), BenchError> {
        if let Some(path) = &self.data_dir {
            let source = fs::read_dir(path).err();
            source
                .map_or(Ok(()), |source| Err(BenchError::DataDir { path: path.clone(), source }))?;
        }
        if let Some(path) = self.args.json.as_ref().filter(|path| path.as_os_str() != "-") {
            // The report of an earlier run is kept until there is a new one.
            let opened = fs::OpenOptions::new().append(true).create(true).open(path);
            opened.map_err(|source| BenchError::Output { path: path.clone(), source })?;
        }
        Ok(())
    }

    /// Connects to the relay and checks that it may be measured.
    async fn find_relay(&self, report: &mut Report) -> Result<Target, BenchError> {
        let target = Target::resolve(&self.args.url, self.args.quick_ack).await?;
        if self.args.publishes() && !self.args.yes && !target.is_loopback() {
            return Err(BenchError::NotLoopback(self.args.url.clone()));
        }
        if self.args.runs(Scenario::Idle) {
            server::allow_open_files(u64::from(self.args.idle_connections) + OTHER_FILES)?;
        }
        target.open("start", connection::Use::Traffic, None).await?;
        report.relay = nip11::fetch(&target).await;
        if self.args.publishes() && report.relay.as_ref().is_some_and(|relay| relay.shares_events) {
            return Err(BenchError::Shares(self.args.url.clone()));
        }
        Ok(target)
    }

    /// Returns the test events. They are signed now, unless an earlier run has cached them.
    async fn events(&self) -> Result<Facts, BenchError> {
        if let Some(facts) = signing::cached(&self.place, &self.spec, MAX_AGE_S) {
            return Ok(facts);
        }
        let what = format!("signing {} events", self.spec.events);
        let progress = Progress::new(&what, self.spec.events);
        let (place, spec) = (self.place.clone(), self.spec.clone());
        let written = tasks::blocking(move || signing::write(&place, spec, &progress)).await?;
        written.map_err(|error| self.place.error(error))
    }

    fn data_bytes(&self) -> Option<u64> {
        self.data_dir.as_deref().map(server::directory_bytes)
    }

    /// Publishes the prefill and then the measured events.
    async fn publish(&self, relay: &Relay<'_>, report: &mut Report) -> Result<(), BenchError> {
        let (args, place) = (&self.args, &self.place);
        let mut frames = Frames::open(&place.frames()).map_err(|error| place.error(error))?;
        if args.prefill > 0 {
            let progress = Progress::new(&format!("prefilling {}", args.prefill), args.prefill);
            let mut part = Part { frames: &mut frames, left: args.prefill, place };
            let (target, clients) = (&relay.target, args.clients);
            publish::publish(target, "prefill", clients, 1_024, &mut part, &progress).await?;
        }
        if !args.runs(Scenario::Publish) {
            return Ok(());
        }
        let progress = Progress::new(&format!("publishing {}", args.events), args.events);
        let mut part = Part { frames: &mut frames, left: args.events, place };
        let before = self.data_bytes();
        let clocks = Clocks::start(relay.process)?;
        let (clients, in_flight) = (args.clients, args.in_flight);
        let (tally, start, end) =
            publish::publish(&relay.target, "publish", clients, in_flight, &mut part, &progress)
                .await?;
        drop(progress);
        let mut found = tally.into_report(clients, in_flight, start, end);
        found.own_cpu_s = clocks.own();
        report.notes.extend(generator_note("publish", found.own_cpu_s, found.seconds));
        // Indexing and copying after the last OK are part of the work.
        self.wait_for_rest(relay.process).await;
        found.server = clocks.relay()?;
        found.server_cpu_s_per_50k = found
            .server
            .map(|used| (used.cpu_s * 50_000.0 / found.sent as f64 * 100.0).round() / 100.0);
        found.data_bytes_before = before;
        found.data_bytes = self.data_bytes();
        found.verify_ratio = report
            .verify
            .map(|verify| (found.per_second / verify.per_second * 1_000.0).round() / 1_000.0);
        if found.duplicates > 0 {
            report.notes.push(format!(
                "the relay already had {} of the events, so this does not measure storing them: \
                 use a new relay, or another --seed",
                found.duplicates
            ));
        }
        report.publish = Some(found);
        Ok(())
    }
}

impl Bench {
    /// Waits until the relay is idle, at most ten seconds.
    async fn wait_for_rest(&self, process: Option<Process>) {
        const POLL_INTERVAL: Duration = Duration::from_millis(500);
        /// Share of a core below which the relay counts as idle.
        const AT_REST: f64 = 0.04;
        for _ in 0..20 {
            let before = process.and_then(|process| process.cpu().ok().map(|cpu| (process, cpu)));
            tokio::time::sleep(POLL_INTERVAL).await;
            let used = before.and_then(|(process, cpu)| process.used_since(cpu).ok());
            if used.is_none_or(|used| used.cpu_s < AT_REST * POLL_INTERVAL.as_secs_f64()) {
                break;
            }
        }
    }
}

/// Returns a warning if this program was busy all the time. Then it was the bottleneck, not the relay.
fn generator_note(phase: &str, own_cpu_s: Option<f64>, seconds: f64) -> Option<String> {
    let share = own_cpu_s? / seconds;
    (share > 0.9 && seconds > 0.5)
        .then(|| format!("{phase}: bench itself was the bottleneck; the relay may be faster"))
}

/// What the scenarios after publishing have in common.
struct Relay<'a> {
    args: &'a BenchArgs,
    target: Target,
    process: Option<Process>,
    facts: &'a Facts,
}

impl Relay<'_> {
    async fn queries(&self, report: &mut Report) -> Result<(), BenchError> {
        if self.args.runs(Scenario::Query) {
            let groups = shapes::alone(shapes::mixed(self.facts));
            report.query = Some(self.query("query", &groups, &mut report.notes).await?);
        }
        if self.args.runs(Scenario::Clients) {
            let mut groups = shapes::alone(shapes::clients(self.facts));
            groups.push(("mixed queries", shapes::mixed(self.facts)));
            report.clients = Some(self.query("clients", &groups, &mut report.notes).await?);
        }
        if self.args.runs(Scenario::Newest) {
            let groups = shapes::alone(shapes::newest());
            report.newest = Some(self.query("newest", &groups, &mut report.notes).await?);
        }
        if self.args.runs(Scenario::Search) {
            if report.relay.as_ref().is_some_and(|info| info.supports(50)) {
                let groups = shapes::alone(shapes::search(self.facts));
                report.search = Some(self.query("search", &groups, &mut report.notes).await?);
            } else {
                report.notes.push("no search: the relay does not list NIP-50".to_owned());
            }
        }
        for found in [&report.query, &report.clients, &report.newest].into_iter().flatten() {
            if found.events == 0 {
                report.notes.push(
                    "the queries found nothing: publish first, with the same --seed, --events, \
                     --prefill and --authors"
                        .to_owned(),
                );
            }
        }
        Ok(())
    }

    async fn query(
        &self,
        phase: &'static str,
        groups: &[shapes::Group],
        notes: &mut Vec<String>,
    ) -> Result<query::QueryReport, BenchError> {
        let progress = Progress::new(&format!("querying: {phase}"), 0);
        let clocks = Clocks::start(self.process)?;
        let (clients, duration) = (self.args.clients, self.args.duration());
        let mut found =
            query::measure(&self.target, phase, clients, duration, groups, &progress).await?;
        found.server = clocks.relay()?;
        found.own_cpu_s = clocks.own();
        // The CPU time includes the warm-up.
        notes.extend(generator_note(phase, found.own_cpu_s, found.seconds * 1.1));
        Ok(found)
    }

    async fn fanout(&self, report: &mut Report) -> Result<(), BenchError> {
        if !self.args.runs(Scenario::Fanout) {
            return Ok(());
        }
        let BenchArgs { subscribers, rate, burst, in_flight, .. } = *self.args;
        let count = self.args.paced_events();
        let (hashtag, events) = self.fresh("paced", count).await?;
        let progress = Progress::new("delivering live, paced", u64::from(count));
        let clocks = Clocks::start(self.process)?;
        let mut paced =
            fanout::paced(&self.target, subscribers, rate, &hashtag, events, &progress).await?;
        paced.server = clocks.relay()?;
        drop(progress);

        let (hashtag, events) = self.fresh("unpaced", burst).await?;
        let progress = Progress::new("delivering live, at full speed", u64::from(burst));
        let clocks = Clocks::start(self.process)?;
        let mut unpaced =
            fanout::unpaced(&self.target, subscribers, in_flight, &hashtag, events, &progress)
                .await?;
        unpaced.server = clocks.relay()?;
        report.fanout = Some(fanout::FanoutReport { subscribers, paced, unpaced });
        Ok(())
    }

    async fn idle(&self, report: &mut Report) -> Result<(), BenchError> {
        if !self.args.runs(Scenario::Idle) {
            return Ok(());
        }
        let (_, before) = self.fresh("before", idle::PROBES).await?;
        let (_, with) = self.fresh("with", idle::PROBES).await?;
        let wanted = self.args.idle_connections;
        let progress = Progress::new("opening idle connections", u64::from(wanted));
        let found =
            idle::measure(&self.target, wanted, self.process, [before, with], &progress).await?;
        if let Some(refusal) = &found.refusal {
            report.notes.push(format!("not all idle connections were opened: {refusal}"));
        }
        report.idle = Some(found);
        Ok(())
    }

    /// Creates new events with a unique hashtag.
    async fn fresh(&self, purpose: &str, count: u32) -> Result<(String, Fresh), BenchError> {
        let hashtag = fresh::hashtag(purpose);
        let (spec, text) = (self.facts.spec.clone(), hashtag.clone());
        let events = tasks::blocking(move || Fresh::new(&spec, &text, count, unix_now())).await?;
        Ok((hashtag, events))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_damaged_cache_is_reported_with_its_file() {
        let directory = tempfile::tempdir().unwrap();
        let spec = Spec { version: Spec::VERSION, seed: 1, events: 1, authors: 1, ends_at: 0 };
        let place = Place::new(directory.path().to_owned(), &spec);
        fs::write(place.frames(), "damaged\n").unwrap();
        let mut frames = Frames::open(&place.frames()).unwrap();
        let error = Part { frames: &mut frames, left: 1, place: &place }.next().unwrap_err();
        assert!(error.to_string().contains(".jsonl: the cached events are damaged"), "{error}");
    }
}
