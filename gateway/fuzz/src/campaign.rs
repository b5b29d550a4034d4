//! Runs a parser's check on its corpus and on mutations of it.

use std::{
    collections::HashSet,
    env, fs,
    io::{Seek, Write},
    panic,
    path::{Path, PathBuf},
    time::{Duration, Instant},
};

use rand::{Rng, SeedableRng, rngs::StdRng};

use super::{Check, corpus, coverage, mutate};

/// Number of mutations in an ordinary test run.
const RUNS: u64 = 1_000;
/// Limit on the CPU time for each started 64 KiB of an input, including all assertions.
const MAX_TIME: Duration = Duration::from_millis(50);
/// The same for unoptimized builds, which ordinary tests use.
const MAX_TIME_UNOPTIMISED: Duration = Duration::from_millis(1_000);
/// Time limit for shortening a failing input.
const SHRINK_TIMEOUT: Duration = Duration::from_secs(20);

/// Runs the corpus, then a fixed sequence of mutations, then random ones for `FUZZ_SECONDS`.
pub fn run(package_dir: &str, name: &'static str, check: Check) {
    let package_dir = Path::new(package_dir);
    let file = package_dir.join(format!("corpus/{name}.txt"));
    let mut inputs = corpus::read(&file);
    assert!(!inputs.is_empty(), "{} has inputs", file.display());
    inputs.push(Vec::new());
    let random = StdRng::seed_from_u64(0);
    let mut campaign = Campaign { name, check, inputs: Vec::new(), seen: Vec::new(), random };
    campaign.begin(inputs);
    for _ in 0..RUNS {
        let input = campaign.mutated();
        campaign.try_new(input);
    }
    if let Ok(seconds) = env::var("FUZZ_SECONDS") {
        let seconds = Duration::from_secs(seconds.parse().expect("FUZZ_SECONDS is a number"));
        campaign.go_on(seconds, &package_dir.join("../../target/fuzz"));
    }
}

struct Campaign {
    name: &'static str,
    check: Check,
    /// The corpus, and inputs that took a new path.
    inputs: Vec<Vec<u8>>,
    /// For each edge of the code, one bit for each order of magnitude in which it was taken.
    seen: Vec<u8>,
    random: StdRng,
}

impl Campaign {
    fn begin(&mut self, inputs: Vec<Vec<u8>>) {
        for input in inputs {
            self.attempt(&input);
            self.takes_new_path();
            self.inputs.push(input);
        }
    }

    /// Keeps the input if it takes a new path.
    fn try_new(&mut self, input: Vec<u8>) {
        self.attempt(&input);
        if self.takes_new_path() {
            self.inputs.push(input);
        }
    }

    fn mutated(&mut self) -> Vec<u8> {
        // Half of the time, mutate one of the newest inputs: these lead to new paths most often.
        let oldest = if self.random.random_bool(0.5) { self.inputs.len() * 7 / 8 } else { 0 };
        let input = self.random.random_range(oldest..self.inputs.len());
        let other = self.random.random_range(0..self.inputs.len());
        mutate::mutate(&mut self.random, &self.inputs[input], &self.inputs[other])
    }

    /// Whether the last input took a new edge, or took one far more often than all before.
    fn takes_new_path(&mut self) -> bool {
        let mut is_new = false;
        for (edge, hits) in coverage::take() {
            let edge = edge as usize;
            if edge >= self.seen.len() {
                self.seen.resize(edge + 1, 0);
            }
            let magnitude = 1 << hits.ilog2();
            is_new |= self.seen[edge] & magnitude == 0;
            self.seen[edge] |= magnitude;
        }
        is_new
    }

    fn attempt(&self, input: &[u8]) {
        let check = self.check;
        // Discards edges that were taken since the last input.
        coverage::take();
        if let Err(panic) = panic::catch_unwind(|| in_time(check, input)) {
            let input = self.shrunk(input);
            let (name, line) = (self.name, corpus::encode(&input));
            eprintln!("It fails for this input. Add the line to corpus/{name}.txt:\n{line}");
            panic::resume_unwind(panic);
        }
    }

    /// Shortens a failing input: removes parts as long as it still fails.
    fn shrunk(&self, input: &[u8]) -> Vec<u8> {
        let check = self.check;
        let hook = panic::take_hook();
        panic::set_hook(Box::new(|_| {}));
        let fails = |input: &[u8]| panic::catch_unwind(|| in_time(check, input)).is_err();
        let end = Instant::now() + SHRINK_TIMEOUT;
        let mut input = input.to_vec();
        let mut size = input.len();
        while size > 0 {
            let mut at = 0;
            while at < input.len() && Instant::now() < end {
                let mut shorter = input.clone();
                shorter.drain(at..input.len().min(at + size));
                if fails(&shorter) { input = shorter } else { at += size }
            }
            size /= 2;
        }
        panic::set_hook(hook);
        input
    }

    /// Continues with random mutations, starting from what the last campaign saved.
    fn go_on(&mut self, time: Duration, dir: &Path) {
        fs::create_dir_all(dir).unwrap();
        let (found, last) = (self.file(dir, "txt"), self.file(dir, "last"));
        // A stack overflow ends the process without a panic. The file with the last input then remains.
        if let Ok(input) = fs::read(&last) {
            let line = corpus::encode(&input);
            eprintln!("{}: the last campaign did not end. Its last input:\n{line}", self.name);
        }
        self.random = StdRng::from_os_rng();
        self.begin(corpus::read(&found));
        let mut file = fs::File::create(&last).unwrap();
        let start = Instant::now();
        let mut runs = 0_u64;
        while start.elapsed() < time {
            let input = self.mutated();
            file.rewind().unwrap();
            file.write_all(&input).unwrap();
            file.set_len(input.len() as u64).unwrap();
            self.try_new(input);
            runs += 1;
        }
        fs::remove_file(last).unwrap();
        self.reduce();
        let lines: Vec<_> = self.inputs.iter().map(|input| corpus::encode(input) + "\n").collect();
        fs::write(&found, lines.concat()).unwrap();
        eprintln!(
            "{}: {runs} runs in {} s without a finding; {} edges by {} inputs{}",
            self.name,
            time.as_secs(),
            self.seen.iter().filter(|magnitudes| **magnitudes > 0).count(),
            self.inputs.len(),
            if coverage::is_on() { "" } else { " (not guided: the code is not instrumented)" },
        );
    }

    fn file(&self, dir: &Path, extension: &str) -> PathBuf {
        dir.join(self.name).with_extension(extension)
    }

    /// Keeps the shortest inputs that together take every edge.
    fn reduce(&mut self) {
        if !coverage::is_on() {
            return;
        }
        self.inputs.sort_by_key(Vec::len);
        let mut taken = HashSet::new();
        self.inputs.retain(|input| {
            coverage::take();
            (self.check)(input);
            let before = taken.len();
            taken.extend(coverage::take().into_iter().map(|(edge, _)| edge));
            taken.len() > before
        });
    }
}

/// Runs the check, and fails if it exceeds the time limit three times. The first run may include one-time
/// initialization.
fn in_time(check: Check, input: &[u8]) {
    let max = if coverage::is_on() { MAX_TIME } else { MAX_TIME_UNOPTIMISED };
    let max = max * (1 + u32::try_from(input.len() / mutate::MAX_BYTES).unwrap());
    let took = || {
        let start = thread_time();
        check(input);
        thread_time() - start
    };
    let times: Vec<_> = (0..3).map(|_| took()).take_while(|time| *time > max).collect();
    assert!(times.len() < 3, "{} bytes take {times:?}, more than {max:?}", input.len());
}

/// The CPU time of this thread, which does not depend on the machine's load.
#[cfg(unix)]
fn thread_time() -> Duration {
    let time = rustix::time::clock_gettime(rustix::time::ClockId::ThreadCPUTime);
    Duration::new(time.tv_sec.try_into().unwrap(), time.tv_nsec.try_into().unwrap())
}

#[cfg(not(unix))]
fn thread_time() -> Duration {
    static START: std::sync::LazyLock<Instant> = std::sync::LazyLock::new(Instant::now);
    START.elapsed()
}
