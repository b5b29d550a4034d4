//! Tests of plugins that change while the gateway runs.

use std::{
    mem,
    sync::atomic::{AtomicU64, Ordering},
    thread,
    time::{Duration, Instant},
};

use nostr_gateway_protocol::Reason;
use parking_lot::Mutex;

use super::*;
use crate::{ChainConfig, PluginSummary, package::grants};

const SOON: Duration = Duration::from_secs(20);

/// A watched directory of plugins, and a data directory.
pub(super) struct Living {
    plugins: Plugins,
    data: TempDir,
    chain: PluginChain,
    pub(super) worker: Box<dyn PolicyWorker>,
    metrics: Arc<Metrics>,
    swaps: Arc<AtomicU64>,
    /// While it is locked, the watcher blocks directly after a swap.
    gate: Arc<Mutex<()>>,
}

impl Living {
    pub(super) fn new(plugins: Plugins, quarantine_after: u32) -> Self {
        Self::with(plugins, TempDir::new().unwrap(), quarantine_after)
    }

    pub(super) fn with(plugins: Plugins, data: TempDir, quarantine_after: u32) -> Self {
        let setup = ChainConfig {
            dir: plugins.0.path().to_owned(),
            must_exist: false,
            data_dir: Some(data.path().to_owned()),
            quarantine_after,
            launcher: None,
        };
        let services = services();
        let metrics = Arc::clone(&services.metrics);
        let chain = PluginChain::open(setup, services).unwrap();
        let swaps = Arc::new(AtomicU64::new(0));
        let gate = Arc::new(Mutex::new(()));
        let (counted, watcher_gate) = (Arc::clone(&swaps), Arc::clone(&gate));
        let changed = move || {
            counted.fetch_add(1, Ordering::Relaxed);
            drop(watcher_gate.lock());
        };
        chain.watch(changed).unwrap();
        Self { plugins, data, worker: chain.worker(), chain, metrics, swaps, gate }
    }

    pub(super) fn ask(&mut self, content: &str) -> Decision {
        let origin = client();
        let context = Context {
            direction: Direction::In,
            origin: &origin,
            topics: &[],
            received_at: 1_700_000_001,
        };
        self.worker.evaluate(&event(1, content), &context)
    }

    pub(super) fn answer(&mut self, content: &str) -> String {
        match self.ask(content) {
            Decision::Reject(reason) => reason.to_string(),
            other => panic!("not rejected: {other:?}"),
        }
    }

    /// Rewrites the fixture's manifest, without requesting a scan.
    pub(super) fn rewrite(&self, id: &str, more: &str) {
        let path = self.plugins.0.path().join(id).join("plugin.toml");
        fs::write(path, fixture_manifest(id, more)).unwrap();
    }

    /// Loads changes in this folder now.
    pub(super) fn look(&self, folder: &str) {
        assert!(self.chain.rescan(Some(folder.to_owned())));
    }

    pub(super) fn state(&self, id: &str) -> PluginState {
        self.summary(id).state
    }

    fn summary(&self, id: &str) -> PluginSummary {
        let all = self.chain.summary();
        all.into_iter().find(|plugin| plugin.id == id).expect("the plugin is listed")
    }

    pub(super) fn grant(&self, text: &str) {
        fs::write(self.data.path().join(grants::FILE_NAME), text).unwrap();
        assert!(self.chain.rescan(None));
    }
}

#[track_caller]
fn eventually(what: &str, mut is: impl FnMut() -> bool) {
    let started = Instant::now();
    while !is() {
        assert!(started.elapsed() < SOON, "not within {SOON:?}: {what}");
        thread::sleep(Duration::from_millis(20));
    }
}

#[test]
fn changes_are_noticed_and_loaded() {
    let say = |word: &str| format!("[config]\nsay = \"{word}\"");
    let mut living = Living::new(Plugins::new().fixture("a", &say("one")), 0);
    assert_eq!(living.answer("say"), "blocked: one");
    living.rewrite("a", &say("two"));
    eventually("the change is taken", || living.answer("say") == "blocked: two");
    assert_eq!(living.swaps.load(Ordering::Relaxed), 1);
    // A new plugin, whose files arrive one by one.
    let folder = living.plugins.0.path().join("b");
    fs::create_dir(&folder).unwrap();
    let more = "order = -1\n[config]\nguard = true";
    fs::write(folder.join("plugin.toml"), fixture_manifest("b", more)).unwrap();
    thread::sleep(Duration::from_millis(700));
    assert_eq!(living.chain.summary().len(), 1, "its files may not be complete");
    fs::write(folder.join("plugin.wasm"), FIXTURES).unwrap();
    eventually("the new plugin guards", || living.answer("say").contains("guarded"));
    fs::remove_dir_all(&folder).unwrap();
    eventually("it is gone", || living.answer("say") == "blocked: two");
    // A file rewritten with the same content is no change.
    let swaps = living.swaps.load(Ordering::Relaxed);
    living.rewrite("a", &say("two"));
    living.look("a");
    assert_eq!(living.swaps.load(Ordering::Relaxed), swaps);
}

#[test]
fn the_first_plugin_can_be_added_later() {
    let mut living = Living::new(Plugins::new(), 0);
    assert_eq!(living.ask("calls"), Decision::Accept);
    let plugins = Plugins(TempDir::new().unwrap()).fixture("a", "");
    fs::rename(plugins.0.path().join("a"), living.plugins.0.path().join("a")).unwrap();
    eventually("it runs", || living.ask("calls") != Decision::Accept);
}

#[test]
fn a_broken_new_version_leaves_the_old_one_running_and_says_why() {
    let mut living = Living::new(Plugins::new().fixture("a", "[config]\nsay = \"old\""), 0);
    let component = living.plugins.0.path().join("a/plugin.wasm");
    for (bytes, cause) in [
        (b"nonsense".as_slice(), "plugin.wasm: it does not compile as a component: "),
        (&FIXTURES[..FIXTURES.len() / 2], "plugin.wasm: it does not compile as a component: "),
    ] {
        fs::write(&component, bytes).unwrap();
        living.look("a");
        assert_eq!(living.answer("say"), "blocked: old");
        let summary = living.summary("a");
        assert_eq!(summary.state, PluginState::Ready { failures: 0 });
        assert!(summary.update.unwrap().starts_with(cause));
    }
    fs::write(&component, FIXTURES).unwrap();
    living.rewrite("a", "[config]\ninit = \"panic\"");
    living.look("a");
    assert_eq!(living.answer("say"), "blocked: old");
    assert!(living.summary("a").update.unwrap().contains("it did not start: it trapped"));
    fs::write(living.plugins.0.path().join("a/plugin.toml"), "id = ").unwrap();
    living.look("a");
    assert_eq!(living.answer("say"), "blocked: old");
    assert!(living.summary("a").update.unwrap().starts_with("plugin.toml: line 1"));
    let text = living.metrics.render();
    assert!(text.contains(r#"plugin_swaps_total{plugin="a",result="refused"} 4"#), "{text}");
    // Restoring the running version clears the error.
    living.rewrite("a", "[config]\nsay = \"old\"");
    living.look("a");
    assert_eq!(living.summary("a").update, None);
    living.rewrite("a", "[config]\nsay = \"new\"");
    living.look("a");
    assert_eq!(living.answer("say"), "blocked: new");
    assert!(living.metrics.render().contains(r#"plugin_swaps_total{plugin="a",result="taken"} 1"#));
}

/// Events get the old verdict and then the new one. None waits for the watcher, or creates or frees an instance.
#[test]
fn events_do_not_wait_for_changed_plugins() {
    const SWAPS: u64 = 10;
    let say = |n: u64| format!("order = 1\n[config]\nsay = \"{n}\"");
    let plugins =
        Plugins::new().fixture("a", &say(0)).fixture("b", "order = 2\non_failure = \"pass\"");
    let mut living = Living::new(plugins, 0);
    let (chain, gate) = (living.chain.clone(), Arc::clone(&living.gate));
    let mut idle_worker = chain.worker();
    let plugin = || Arc::downgrade(chain.generation().entries[0].plugin().unwrap());
    for n in 1..=SWAPS {
        let (old_answer, new_answer) = (format!("blocked: {}", n - 1), format!("blocked: {n}"));
        thread::scope(|scope| {
            let (_guard, old) = (gate.lock(), plugin());
            living.rewrite("a", &say(n));
            scope.spawn(|| assert!(chain.rescan(Some("a".to_owned()))));
            eventually("the new version answers", || {
                let answers = Vec::from_iter((0..100).map(|_| living.answer("say")));
                let mut later = answers.iter().skip_while(|answer| **answer == old_answer);
                assert!(later.all(|answer| *answer == new_answer), "{answers:?}");
                answers.contains(&new_answer)
            });
            // The other worker switches with this event. Each instance and entry holds its plugin.
            mem::swap(&mut living.worker, &mut idle_worker);
            let holders = || (old.strong_count(), plugin().strong_count());
            let before = holders();
            assert_eq!(living.answer("say"), new_answer);
            assert_eq!(holders(), before, "swap {n}");
        });
    }
    assert_eq!(living.swaps.load(Ordering::Relaxed), SWAPS);
}

#[test]
fn plugins_that_stay_keep_their_instances() {
    let mut living = Living::new(Plugins::new().fixture("a", "").fixture("b", "order = 9"), 0);
    assert_eq!(living.answer("calls"), "blocked: 1");
    living.rewrite("b", "order = 8");
    living.look("b");
    assert_eq!(living.swaps.load(Ordering::Relaxed), 1);
    assert_eq!(living.answer("calls"), "blocked: 2");
    living.rewrite("a", "[config]\nsay = \"x\"");
    living.look("a");
    assert_eq!(living.answer("calls"), "blocked: 1");
}

#[test]
fn a_plugin_is_disabled_and_enabled() {
    let mut living = Living::new(Plugins::new().fixture("a", "[config]\nguard = true"), 0);
    assert!(living.answer("x").contains("guarded"));
    living.grant("[a]\nenabled = false\n");
    assert_eq!(living.ask("x"), Decision::Accept);
    assert_eq!(living.state("a"), PluginState::Disabled {});
    // A mistake in the file changes nothing.
    living.grant("[a]\nenabled = maybe\n");
    assert_eq!(living.state("a"), PluginState::Disabled {});
    living.grant("");
    assert!(living.answer("x").contains("guarded"));
    // It is also disabled after a restart.
    fs::write(living.data.path().join(grants::FILE_NAME), "[a]\nenabled = false\n").unwrap();
    let Living { plugins, data, .. } = living;
    let mut living = Living::with(plugins, data, 0);
    assert_eq!(living.ask("x"), Decision::Accept);
}

#[test]
fn a_disabled_plugin_with_an_invalid_manifest_refuses_nothing() {
    let invalid = fixture_manifest("a", "colour = 1");
    let plugins = Plugins::new().folder("other", &invalid, FIXTURES).fixture("a", "");
    let data = TempDir::new().unwrap();
    fs::write(data.path().join(grants::FILE_NAME), "[a]\nenabled = false\n").unwrap();
    let mut living = Living::with(plugins, data, 0);
    assert_eq!(living.ask("x"), Decision::Accept);
    let disabled = |plugin: &PluginSummary| plugin.state == PluginState::Disabled {};
    assert!(living.chain.summary().iter().all(disabled), "{:?}", living.chain.summary());
}

#[test]
fn repeated_failures_lead_to_quarantine_until_it_is_ended() {
    let plugins = Plugins::new().fixture("a", "").fixture("b", "on_failure = \"pass\"\norder = 1");
    let mut living = Living::new(plugins, 3);
    let log = logged(|| {
        for _ in 0..3 {
            // The pause after the second one is short.
            eventually("it was asked", || {
                let before = living.chain.summary()[0].clone();
                let answer = living.answer("panic");
                assert_eq!(answer, "error: plugin a failed");
                living.chain.summary()[0] != before
            });
        }
    });
    assert!(
        log.contains("plugin quarantined after repeated failures; events in its scope are refused"),
        "{log}"
    );
    let PluginState::Quarantined { failures: 3, cause, retry_in_s } = living.state("a") else {
        panic!("{:?}", living.state("a"))
    };
    assert!(cause.starts_with("it trapped") && (1..=10).contains(&retry_in_s), "{cause}");
    assert_eq!(living.ask("hello"), Decision::Reject(Reason::error("plugin a failed")));
    assert_eq!(living.chain.end_quarantine("a"), Some(true));
    assert_eq!(living.chain.end_quarantine("a"), Some(false));
    assert_eq!(living.chain.end_quarantine("x"), None);
    assert_eq!(living.ask("hello"), Decision::Accept);
    assert_eq!(living.state("a"), PluginState::Ready { failures: 3 });
    living.chain.measure();
    let text = living.metrics.render();
    assert!(text.contains(r#"plugin_state{plugin="a",state="ready"} 1"#), "{text}");
    // A new version starts without the quarantine.
    for _ in 0..1_000 {
        living.ask("panic");
        if matches!(living.state("a"), PluginState::Quarantined { .. }) {
            break;
        }
        thread::sleep(Duration::from_millis(10));
    }
    assert!(matches!(living.state("a"), PluginState::Quarantined { .. }));
    living.rewrite("a", "[config]\nsay = \"mended\"");
    living.look("a");
    assert_eq!(living.answer("say"), "blocked: mended");
}

#[test]
fn the_recovery_of_a_topic_policy_is_logged() {
    let living = Living::new(Plugins::new().topics_fixture("a", ""), 1);
    let generation = living.chain.generation();
    let entry = &generation.entries[0];
    let log = logged(|| {
        let answer = living.chain.ask_once(
            entry,
            |_| {
                // Another call fails meanwhile.
                entry.health.breaker.failed("x", Duration::ZERO, Instant::now());
                Ok(())
            },
            |_| "accept",
            |_| crate::trace::Answer::Accept,
        );
        assert!(answer.is_some());
    });
    assert!(log.contains("plugin recovered"), "{log}");
}

#[cfg(target_os = "linux")]
#[test]
fn a_thousand_traps_leak_no_memory() {
    fn resident_kib() -> u64 {
        let status = fs::read_to_string("/proc/self/status").unwrap();
        let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:")).unwrap();
        line.trim().trim_end_matches(" kB").parse().unwrap()
    }
    let mut living = Living::new(Plugins::new().fixture("a", "limits.time_ms = 5000\n"), 0);
    let mut trap = |times: usize| {
        for _ in 0..times {
            assert_eq!(living.answer("panic"), "error: plugin a failed");
            // Never two in a row, because that would cause a pause.
            assert_eq!(living.answer("hold:2"), "blocked: held 2");
        }
    };
    trap(50);
    let before = resident_kib();
    trap(1_000);
    let grown = resident_kib().saturating_sub(before);
    // Other tests run at the same time; a thousand leaked instances would take two gigabytes.
    assert!(grown < 150_000, "{grown} KiB more");
    let labels = PluginIdLabels { plugin: "a".to_owned() };
    let held = living.metrics.plugin_memory.get(&labels).unwrap().get();
    assert!((1 << 20..16 << 20).contains(&held), "one instance holds {held} bytes");
    assert_eq!(living.metrics.plugin_traps.get(&labels).unwrap().get(), 1_050);
}

#[test]
fn the_configuration_is_checked_against_the_schema() {
    let schema = r#"{"properties": {"say": {"type": "string", "maxLength": 5}},
                     "additionalProperties": false}"#;
    let with = |config: &str, schema: &str| {
        let more = format!("config_schema = \"schema.json\"\n[config]\n{config}");
        let plugins = Plugins::new().fixture("a", &more);
        fs::write(plugins.0.path().join("a/schema.json"), schema).unwrap();
        plugins.load()
    };
    assert_eq!(with("say = \"hello\"", schema).answer("say"), "blocked: hello");
    let cause = with("say = \"too long\"", schema).cause("a");
    assert_eq!(cause, "plugin.toml: config.say: want at most 5 characters");
    let cause = with("sya = \"x\"", schema).cause("a");
    assert_eq!(cause, "plugin.toml: config.sya: unknown setting");
    let cause = with("say = \"x\"", "{\"$ref\": \"file:///etc/passwd\"}").cause("a");
    assert_eq!(cause, "schema.json: #.$ref: unsupported keyword");
    let plugins = Plugins::new().fixture("a", "config_schema = \"absent.json\"");
    let cause = plugins.load().cause("a");
    assert!(cause.starts_with("absent.json: it cannot be read: "), "{cause}");
}

#[test]
fn a_plugin_without_its_grants_does_not_run() {
    let plugins = Plugins::new().store_fixture("a", "[config]\n");
    let manifest = fs::read_to_string(plugins.0.path().join("a/plugin.toml")).unwrap();
    let mut living = Living::new(plugins, 0);
    let PluginState::Broken { cause } = living.state("a") else { panic!("it runs") };
    assert_eq!(
        cause,
        "plugin.toml: it needs kv,lookup, which is not granted; allow it with: nostr-gateway \
         plugin enable a --grant kv,lookup"
    );
    assert_eq!(living.answer("get x"), "error: plugin a failed");
    living.grant("[a]\ngrant = [\"kv\"]\n");
    assert!(matches!(living.state("a"), PluginState::Broken { cause } if cause.contains("lookup")));
    living.grant("[a]\ngrant = [\"kv\", \"lookup\"]\n");
    assert_eq!(living.answer("get x"), "blocked: None");
    // A new version that needs no more may run. Revoked grants take effect at once.
    fs::write(living.plugins.0.path().join("a/plugin.toml"), format!("{manifest}# changed"))
        .unwrap();
    living.look("a");
    assert_eq!(living.answer("get x"), "blocked: None");
    living.grant("");
    assert_eq!(living.answer("get x"), "error: plugin a failed");
    living.grant("[a]\ngrant = [\"kv\", \"lookup\"]\n");
    assert_eq!(living.answer("get x"), "blocked: None");
    // Even while its files are being written.
    let file = living.plugins.0.path().join("a/plugin.toml");
    fs::write(file, format!("{manifest}# changed again")).unwrap();
    living.grant("");
    assert_eq!(living.answer("get x"), "error: plugin a failed");
    // A grant takes effect when its files are completely written.
    fs::write(living.plugins.0.path().join("a/notes.txt"), "x").unwrap();
    living.grant("[a]\ngrant = [\"kv\", \"lookup\"]\n");
    eventually("it runs again", || living.answer("get x") == "blocked: None");
}

/// Optional capabilities work only while they are granted. Without a grant, calls report that.
#[test]
fn optional_capabilities_need_a_grant() {
    let manifest = "id = \"a\"\nversion = \"1.0.0\"\nworld = \"event-filter\"\n\
                    file = \"plugin.wasm\"\ncapabilities = [\"log\"]\n\
                    optional_capabilities = [\"kv\", \"lookup\"]\n";
    let plugins = Plugins::new().folder("a", manifest, STORE_FIXTURE);
    let mut living = Living::new(plugins, 0);
    let follows = format!("follows {AUTHOR} {AUTHOR}");
    let answers = |living: &mut Living| ["set x 1", "get x", &follows].map(|a| living.answer(a));
    let none = ["Err(\"quota\")", "None", "Err(\"unavailable\")"].map(|a| format!("blocked: {a}"));
    let both = ["Ok(())", "Some(\"1\")", "Ok(false)"].map(|a| format!("blocked: {a}"));
    assert_eq!(answers(&mut living), none);
    living.grant("[a]\ngrant = [\"lookup\"]\n");
    assert_eq!(answers(&mut living), [&none[..2], &both[2..]].concat()[..]);
    living.grant("[a]\ngrant = [\"kv\", \"lookup\"]\n");
    assert_eq!(answers(&mut living), both);
    let swaps = living.swaps.load(Ordering::Relaxed);
    living.grant("[a]\ngrant = [\"lookup\", \"kv\"]\n");
    assert_eq!(living.swaps.load(Ordering::Relaxed), swaps, "nothing has changed");
    living.grant("");
    assert_eq!(answers(&mut living), none);
}

/// If an update needs more capabilities, the old version keeps running.
#[test]
fn an_update_that_needs_more_waits_for_the_grant() {
    let mut living = Living::new(Plugins::new().fixture("a", "[config]\nsay = \"old\""), 0);
    let plugins = Plugins::new().store_fixture("a", "");
    for file in ["plugin.wasm", "plugin.toml"] {
        let from = plugins.0.path().join("a").join(file);
        fs::copy(from, living.plugins.0.path().join("a").join(file)).unwrap();
    }
    living.look("a");
    assert_eq!(living.answer("say"), "blocked: old");
    assert!(living.summary("a").update.unwrap().contains("--grant kv,lookup"));
    living.grant("[a]\ngrant = [\"kv\", \"lookup\"]\n");
    assert_eq!(living.answer("get x"), "blocked: None");
}
