//! Tests of plugins of the world `topic-policy`.

use super::*;

#[test]
fn returned_topics_are_a_route() {
    let mut plugins = Plugins::new()
        .topics_fixture("a", "order = 1")
        .fixture("b", "order = 2\n[applies_to]\ntopics = [\"guarded\"]\n[config]\nguard = true")
        .load();
    assert_eq!(plugins.ask("hello"), Decision::Accept);
    assert_eq!(plugins.ask("to:x,y"), Decision::Route(vec![topic("x"), topic("y")]));
    assert_eq!(plugins.ask("to:"), Decision::Route(vec![]));
    assert_eq!(plugins.answer("to:guarded"), "blocked: guarded: Client \"\" [\"guarded\"]");
    assert_eq!(plugins.answer(&format!("to:{}", "x".repeat(300))), "error: plugin a failed");
}

#[test]
fn a_policy_decides_which_topics_may_be_visited() {
    let plugins = Plugins::new().topics_fixture("a", "").load();
    assert!(plugins.chain.may_visit(&topic("open house")));
    assert!(!plugins.chain.may_visit(&topic("closed")));
    // A failed policy refuses the visit.
    assert!(!plugins.chain.may_visit(&topic("panic")));
    assert_eq!(plugins.traps(), 1);
    // All policies whose scope has the topic must agree.
    let listed = "[applies_to]\ntopics = [\"closed\"]";
    let plugins = Plugins::new().topics_fixture("a", listed).load();
    assert!(plugins.chain.may_visit(&topic("another")));
    assert!(!plugins.chain.may_visit(&topic("closed")));
    let passes = "on_failure = \"pass\"";
    assert!(Plugins::new().topics_fixture("a", passes).load().chain.may_visit(&topic("panic")));
    // Without such a plugin, all topics may be visited.
    assert!(Plugins::new().fixture("a", "").load().chain.may_visit(&topic("closed")));
}

#[test]
fn a_broken_policy_refuses_all_visits() {
    let manifest = "id = \"bad\"\nversion = \"1.0.0\"\nworld = \"topic-policy\"\n\
                    file = \"absent.wasm\"";
    let plugins = Plugins::new().folder("bad", manifest, b"").load();
    assert!(!plugins.chain.may_visit(&topic("open house")));
    // An event filter is not a topic policy.
    let manifest = "id = \"a\"\nversion = \"1.0.0\"\nworld = \"topic-policy\"\n\
                    file = \"plugin.wasm\"\ncapabilities = [\"log\", \"config\", \"clock\"]";
    let plugins = Plugins::new().folder("a", manifest, FIXTURES).load();
    let cause = plugins.cause("a");
    assert!(
        cause.starts_with("plugin.wasm: it does not implement the world topic-policy: "),
        "{cause}"
    );
}

#[test]
fn a_policy_in_shadow_mode_only_logs() {
    let mut plugins = Plugins::new().topics_fixture("a", "dry_run = true").load();
    assert_eq!(plugins.ask("to:x"), Decision::Accept);
    assert!(plugins.chain.may_visit(&topic("closed")));
    assert!(plugins.chain.may_visit(&topic("panic")));

    let selection = crate::LogSelection { only_failures: false, with_confidential: true, limit: 9 };
    let entries = plugins.chain.log("a", selection).unwrap().entries;
    let shadowed =
        entries.iter().filter(|entry| entry.shadow).map(|entry| entry.action.to_string());
    assert_eq!(Vec::from_iter(shadowed), ["route", "reject-visit"]);
}
