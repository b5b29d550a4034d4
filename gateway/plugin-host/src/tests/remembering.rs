//! Tests of the capabilities `kv` and `lookup`, used by a plugin.

use super::*;
use crate::wasm::deadline::thread_time;

#[test]
fn instances_share_stored_data() {
    let mut plugins = Plugins::new().store_fixture("a", "").load();
    assert_eq!(plugins.answer("get x"), "blocked: None");
    assert_eq!(plugins.answer("set x 17"), "blocked: Ok(())");
    plugins.worker = plugins.chain.worker();
    assert_eq!(plugins.answer("get x"), "blocked: Some(\"17\")");
    assert_eq!(plugins.answer("increment x 3"), "blocked: Ok(20)");
    assert_eq!(plugins.answer("swap x 17 1"), "blocked: Ok(false)");
    assert_eq!(plugins.answer("swap x 20 21"), "blocked: Ok(true)");
    assert_eq!(plugins.answer("swap x  22"), "blocked: Ok(false)");
    assert_eq!(plugins.answer("get x"), "blocked: Some(\"21\")");
    assert_eq!(plugins.answer("increment y -2 100"), "blocked: Ok(-2)");
    assert_eq!(plugins.answer("set x word 0"), "blocked: Ok(())");
    assert_eq!(plugins.answer("get x"), "blocked: None", "it expired at once");
    assert_eq!(plugins.answer("set x word"), "blocked: Ok(())");
    assert_eq!(plugins.answer("increment x 1"), "blocked: Err(\"not-a-counter\")");
    assert_eq!(plugins.answer("delete x"), "blocked: true");
    assert_eq!(plugins.answer("delete x"), "blocked: false");
    assert_eq!(plugins.answer("long 65536"), "blocked: Ok(())");
    assert_eq!(plugins.answer("long 65537"), "blocked: Err(\"size\")");
}

#[test]
fn stored_data_belongs_to_one_plugin_and_outlives_the_chain() {
    let plugins = Plugins::new()
        .store_fixture("a", "[applies_to]\nkinds = [1]")
        .store_fixture("b", "[applies_to]\nkinds = [2]");
    let services = services();
    let mut loaded = plugins.load_with(services.clone());
    assert_eq!(loaded.answer("set x 1"), "blocked: Ok(())");
    let get =
        |loaded: &mut Loaded, kind| match loaded.ask_with(&event(kind, "get x"), &client(), &[]) {
            Decision::Reject(reason) => reason.text.into_owned(),
            other => panic!("{other:?}"),
        };
    assert_eq!(get(&mut loaded, 2), "None");
    let mut loaded = plugins.load_with(services);
    assert_eq!((get(&mut loaded, 1), get(&mut loaded, 2)), ("Some(\"1\")".into(), "None".into()));
}

#[test]
fn the_manifest_sets_the_quota() {
    // Each entry has a key of 4 or 5 bytes, 100 bytes of data, and 64 of overhead.
    let mut plugins = Plugins::new().store_fixture("a", "limits.kv_bytes = 1700").load();
    assert_eq!(plugins.answer("fill"), "blocked: 10 keys, then quota");
    let mut plugins = Plugins::new().store_fixture("a", "limits.kv_keys = 7").load();
    assert_eq!(plugins.answer("fill"), "blocked: 7 keys, then quota");
    assert_eq!(plugins.answer("set key3 more"), "blocked: Ok(())", "existing values may change");
}

/// A store in which every author has 70 events and follows one.
struct Full {
    /// Runs before it reads the rows of an author, and in each count.
    delay: fn(),
}

const FAST: Full = Full { delay: || () };

/// Uses this much CPU time.
fn compute(ms: u64) {
    let started_at = Instant::now();
    let now = || thread_time().unwrap_or_else(|| started_at.elapsed());
    let end = now() + Duration::from_millis(ms);
    while now() < end {}
}

/// Waits like a thread on a busy machine, or for a slow disk.
fn wait(ms: u64) {
    thread::sleep(Duration::from_millis(ms));
}

impl Lookup for Full {
    fn author(
        &self,
        _: &PublicKey,
        max: u32,
        cost: &mut LookupBudget,
    ) -> Result<AuthorStats, LookupError> {
        (self.delay)();
        cost.spend(70)?;
        Ok(AuthorStats { events: max.min(70), profile: true, follows: false })
    }

    fn count_matching(
        &self,
        authors: &[PublicKey],
        kinds: &[u16],
        since: u64,
        max: u32,
        cost: &mut LookupBudget,
    ) -> Result<u32, LookupError> {
        (self.delay)();
        cost.spend(1)?;
        assert_eq!((kinds, since), (&[1, 7][..], 1_000));
        Ok(max.min(u32::try_from(authors.len()).unwrap() * 70))
    }

    fn follows(
        &self,
        author: &PublicKey,
        max: usize,
        cost: &mut LookupBudget,
    ) -> Result<Vec<PublicKey>, LookupError> {
        cost.spend(3_000)?;
        Ok(vec![*author; max])
    }

    fn is_followed(
        &self,
        author: &PublicKey,
        whom: &PublicKey,
        _: &mut LookupBudget,
    ) -> Result<bool, LookupError> {
        if author == whom {
            return Err(LookupError::Store(StoreError::Other("it is closed".to_owned())));
        }
        Ok(true)
    }

    fn newest_tags(
        &self,
        author: &PublicKey,
        kind: u16,
        max: usize,
        cost: &mut LookupBudget,
    ) -> Result<Vec<Vec<String>>, LookupError> {
        cost.spend(1)?;
        assert_eq!(kind, 10_000);
        Ok(vec![vec!["p".to_owned(), author.to_string()]; max])
    }
}

fn with(lookup: impl Lookup) -> Loaded {
    Plugins::new()
        .store_fixture("a", "limits.time_ms = 5000\n")
        .load_with(HostServices { lookup: Arc::new(lookup), ..services() })
}

#[test]
fn a_plugin_queries_the_store() {
    let mut plugins = with(FAST);
    let other = "ee".repeat(32);
    assert_eq!(
        plugins.answer(&format!("author {AUTHOR}")),
        "blocked: Ok(Author { events: 70, has-profile: true, has-follows: false })"
    );
    assert_eq!(plugins.answer("author alice"), "blocked: Err(\"invalid\")");
    assert_eq!(plugins.answer(&format!("count {AUTHOR},{other} 1,7 1000 100")), "blocked: Ok(100)");
    assert_eq!(plugins.answer("count x 1,7 1000 100"), "blocked: Err(\"invalid\")");
    let many = vec![AUTHOR; 101].join(",");
    assert_eq!(plugins.answer(&format!("count {many} 1 1 1")), "blocked: Err(\"invalid\")");
    assert_eq!(plugins.answer(&format!("follows {AUTHOR} {other}")), "blocked: Ok(true)");
    let log = logged(|| {
        let unavailable = plugins.answer(&format!("follows {AUTHOR} {AUTHOR}"));
        assert_eq!(unavailable, "blocked: Err(\"unavailable\")");
    });
    assert!(log.contains("it is closed"), "{log}");
    let too_long = plugins.answer(&format!("list {AUTHOR} 5"));
    assert_eq!(too_long, "blocked: Err(\"cost\")", "more rows than one question may read");
    assert_eq!(
        plugins.answer(&format!("tags {AUTHOR} 10000 1")),
        format!("blocked: Ok([[\"p\", \"{AUTHOR}\"]])")
    );
    for kind in [1, 5, 1_059, 20_000, 30_000] {
        let answer = plugins.answer(&format!("tags {AUTHOR} {kind} 1"));
        assert_eq!(answer, "blocked: Err(\"invalid\")", "of kind {kind} one may have many");
    }
}

/// `plugin install` starts a plugin like this, and a failed query could fail its `init`.
#[test]
fn without_a_gateway_a_plugin_finds_an_empty_store() {
    let mut plugins = Plugins::new().store_fixture("a", "limits.time_ms = 5000\n").load();
    assert_eq!(plugins.answer(&format!("seen {AUTHOR}")), "blocked: Ok(None)");
    assert_eq!(plugins.answer(&format!("event {}", "11".repeat(32))), "blocked: Ok(None)");
}

#[test]
fn queries_of_a_call_are_limited() {
    let mut plugins = with(FAST);
    for _ in 0..2 {
        // 71 times 70 rows fit into 5000. The next call has a new quota.
        let answer = plugins.answer(&format!("asks {AUTHOR} 100"));
        assert_eq!(answer, "blocked: 71 answered, 29 refused");
    }
}

#[test]
fn slow_queries_use_up_the_time_of_the_call() {
    // The 20 ms are for all 50 together. By the clock, they may last 800 ms.
    let mut plugins = with(Full { delay: || wait(801) });
    let started_at = Instant::now();
    let answer = plugins.answer(&format!("asks {AUTHOR} 50"));
    assert_eq!(answer, "blocked: 0 answered, 50 refused");
    assert!(started_at.elapsed() < Duration::from_secs(10), "{:?}", started_at.elapsed());

    // The query that uses up the time may still end.
    let answer = with(Full { delay: || compute(21) }).answer(&format!("asks {AUTHOR} 50"));
    assert!(answer.ends_with(" 49 refused") || answer.ends_with(" 50 refused"), "{answer}");
}

#[test]
fn query_time_counts_as_call_time() {
    let cases: [fn(); 2] = [|| compute(101), || wait(4_001)];
    for delay in cases {
        let mut plugins = with_100_ms(Full { delay });
        let log =
            logged(|| assert_eq!(plugins.answer("count  1,7 1000 1"), "error: plugin a failed"));
        assert!(log.contains("it ran longer than 100 ms"), "{log}");
    }
}

/// A plugin guesses after a failed query, and is skipped after a failed call. So a wait must not cause either.
#[cfg(unix)]
#[test]
fn a_busy_machine_changes_no_answer() {
    let mut plugins = with_100_ms(Full { delay: || wait(60) });
    assert_eq!(plugins.answer(&format!("asks {AUTHOR} 2")), "blocked: 2 answered, 0 refused");
}

fn with_100_ms(lookup: Full) -> Loaded {
    Plugins::new()
        .store_fixture("a", "limits.time_ms = 100\n")
        .load_with(HostServices { lookup: Arc::new(lookup), ..services() })
}
