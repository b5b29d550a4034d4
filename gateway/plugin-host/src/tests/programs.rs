//! Tests of programs in the chain.

use std::os::unix::fs::PermissionsExt;

use nostr_gateway_pipeline::{ExternalAnswer, PolicyStep};
use nostr_gateway_protocol::Reason;

use super::*;
use crate::chain::verdict::Verdict;

/// A shell script that answers every event with this.
fn script(answer: &str) -> String {
    format!(
        "#!/bin/sh\nwhile read -r line; do\n\
         id=$(printf %s \"$line\" | sed 's/.*\"id\":\"\\([0-9a-f]*\\)\".*/\\1/')\n\
         printf '{{\"id\":\"%s\",{answer}}}\\n' \"$id\"\ndone\n"
    )
}

const ACCEPT: &str = r#""action":"accept""#;
const REJECT: &str = r#""action":"reject","msg":"the program says no""#;

impl Plugins {
    fn program(self, id: &str, script: &str, more: &str) -> Self {
        let manifest = format!(
            "id = \"{id}\"\nversion = \"1.0.0\"\nworld = \"event-filter\"\n\
             program = [\"./policy.sh\"]\n{more}"
        );
        let plugins = self.folder(id, &manifest, b"");
        let file = plugins.0.path().join(id).join("policy.sh");
        fs::write(&file, script).unwrap();
        fs::set_permissions(&file, fs::Permissions::from_mode(0o755)).unwrap();
        plugins
    }
}

#[test]
fn a_program_runs_in_its_order() {
    let mut plugins = Plugins::new()
        .fixture("a", "order = 1")
        .program("b", &script(REJECT), "order = 2\napplies_to.topics = [\"guarded\"]")
        .fixture("c", "order = 3\napplies_to.kinds = [7]\n[config]\nguard = true")
        .load();
    // The program gets the topics that the plugin before it chose. The plugin after it evaluates the rest.
    assert_eq!(plugins.answer("route:guarded"), "blocked: the program says no");
    assert_eq!(plugins.ask("route:open"), Decision::Route(vec![topic("open")]));
    let guarded = plugins.ask_with(&event(7, "fine"), &client(), &[]);
    assert!(matches!(guarded, Decision::Reject(reason) if reason.to_string().contains("guarded")));
    let calls =
        serde_json::json!(plugins.chain.describe("b", std::path::Path::new("/nonexistent")));
    assert_eq!(calls["calls"]["reject"], 1);
    if cfg!(target_os = "linux") {
        assert!(calls["memory_bytes"].as_i64().unwrap() > 100_000, "{calls}");
    }

    // A program that accepts does not change a route.
    let mut plugins = Plugins::new()
        .fixture("a", "order = 1")
        .program("b", &script(ACCEPT), "order = 2")
        .program("c", &script(ACCEPT), "order = 3")
        .load();
    assert_eq!(plugins.ask("route:open"), Decision::Route(vec![topic("open")]));
    assert_eq!(plugins.answer("reject:no"), "blocked: no");
}

#[test]
fn the_budget_stays_the_same_after_a_program() {
    let slow = |order: u8| format!("order = {order}\non_failure = \"pass\"\nlimits.time_ms = 5000");
    let plugins = Plugins::new()
        .fixture("a", &slow(1))
        .fixture("b", &slow(2))
        .program("c", &script(ACCEPT), "order = 3")
        .fixture("d", "order = 4\nlimits.time_ms = 5000");
    let budget = Duration::from_millis(200);
    let mut plugins = plugins.load_with(HostServices { budget, ..services() });
    let log = logged(|| assert_eq!(plugins.answer("loop"), "error: plugin d failed"));
    let last = log.lines().rfind(|line| line.contains("plugin::d: ")).unwrap_or_default();
    assert!(last.contains("the plugins together took longer than 200 ms"), "{log}");
}

#[test]
fn a_failed_program_follows_on_failure() {
    for (on_failure, decision) in
        [("stop", Decision::Reject(Reason::error("plugin a failed"))), ("pass", Decision::Accept)]
    {
        let more = format!("on_failure = \"{on_failure}\"");
        let mut plugins =
            Plugins::new().program("a", &script(r#""action":"perhaps""#), &more).load();
        assert_eq!(plugins.ask("x"), decision);
        assert_eq!(plugins.traps(), 1);
    }
    let broken = Plugins::new().program("a", "#!/bin/sh\necho 'not here' >&2; exit 2", "").load();
    assert_eq!(broken.cause("a"), "it did not start: it ended (exit status: 2): not here");
    let plugins = Plugins::new().program("a", "", "");
    let file = plugins.0.path().join("a/policy.sh");
    fs::set_permissions(&file, fs::Permissions::from_mode(0o644)).unwrap();
    let cause = plugins.load().cause("a");
    assert!(cause.starts_with("./policy.sh: it is not executable: chmod +x"), "{cause}");
}

/// If plugins change while an event waits for a program, the event is still evaluated by the old ones.
#[test]
fn a_suspended_event_keeps_its_plugins() {
    let say = |word: &str| format!("order = 2\n[config]\nsay = \"{word}\"");
    let plugins =
        Plugins::new().program("a", &script(ACCEPT), "order = 1").fixture("b", &say("former"));
    let data = TempDir::new().unwrap();
    fs::write(data.path().join("grants.toml"), "[a]\ngrant = [\"program\"]").unwrap();
    let mut living = life::Living::with(plugins, data, 0);
    let (event, origin) = (event(1, "say"), client());
    let (direction, received_at) = (Direction::In, 1_700_000_001);
    let context = Context { direction, origin: &origin, topics: &[], received_at };
    let PolicyStep::Asks(query) = living.worker.begin_evaluation(&event, &context) else {
        panic!("a program is asked");
    };
    let (answered, answer) = std::sync::mpsc::sync_channel::<ExternalAnswer>(1);
    query.put(Box::new(move |answer| answered.send(answer).unwrap()));
    let answer = answer.recv().unwrap();

    living.rewrite("b", &say("later"));
    living.look("b");
    assert_eq!(living.answer("say"), "blocked: later");
    match living.worker.resume(&event, &context, answer) {
        PolicyStep::Decided(Decision::Reject(reason)) => {
            assert_eq!(reason.to_string(), "blocked: former");
        }
        _ => panic!("it is refused"),
    }
    assert_eq!(living.answer("say"), "blocked: later");
}

#[test]
fn a_program_that_is_not_granted_is_not_started() {
    let dir = TempDir::new().unwrap();
    let started = dir.path().join("started");
    let script = format!("#!/bin/sh\ntouch {}\ncat >/dev/null", started.display());
    let living = life::Living::new(Plugins::new().program("a", &script, ""), 0);
    assert!(matches!(living.state("a"), PluginState::Broken { .. }));
    assert!(!started.exists());
    living.grant("[a]\ngrant = [\"program\"]");
    assert_eq!(living.state("a"), PluginState::Ready { failures: 0 });
    assert!(started.exists());
}

#[test]
fn a_stored_event_gets_the_verdict_of_a_program_or_the_cause_of_its_failure() {
    let plugins = Plugins::new().program("a", &script(REJECT), "order = 1").program(
        "b",
        &script(r#""action":"perhaps""#),
        "order = 2",
    );
    let chain = plugins.load().chain;
    let (version, origin) = (chain.generation(), client());
    let context =
        Context { direction: Direction::In, origin: &origin, topics: &[], received_at: 1 };
    let evaluate = |at: usize| {
        let entry = &version.entries[at];
        let verdict = entry.program().unwrap().evaluate(&entry.health, &event(1, "x"), &context);
        verdict.map_err(|error| error.to_string())
    };

    assert_eq!(evaluate(0), Ok(Verdict::Reject(Reason::blocked("the program says no"))));
    let cause = evaluate(1).unwrap_err();
    assert!(cause.contains("it answered with an unknown action"), "{cause}");

    chain.end();
    assert_eq!(evaluate(0).unwrap_err(), "the program gave no verdict");
}
