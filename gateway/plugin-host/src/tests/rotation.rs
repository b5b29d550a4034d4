//! Tests of plugins of the world `secret-rotation`, with the shipped component.

use nostr_gateway_pipeline::{RotationMember, RotationPolicy, RotationQuery};

use super::*;
use crate::{LogAction, LogSelection};

const ROTATE_BY_AGE: &[u8] = include_bytes!("../../../../plugins/rotate-by-age/rotate-by-age.wasm");

fn manifest(id: &str, world: &str, more: &str) -> String {
    format!(
        "id = \"{id}\"\nversion = \"1.0.0\"\nworld = \"{world}\"\nfile = \"plugin.wasm\"\n\
         capabilities = [\"log\", \"config\"]\n{more}"
    )
}

fn query(name: &str, since: u64) -> RotationQuery {
    let member = |id: &str, is_self, last_seen: Option<u64>| RotationMember {
        id: id.to_owned(),
        name: None,
        absent_s: 100_000 - last_seen.unwrap_or(10),
        is_self,
        since: Some(10),
        last_seen,
    };
    RotationQuery {
        name: TopicName::new(name).unwrap(),
        epoch: 4,
        since,
        now: 100_000,
        members: vec![
            member("aa", true, None),
            member("bb", false, Some(99_990)),
            member("cc", false, Some(50_000)),
        ],
    }
}

/// The grace period and the excluded members, if the chain rotates.
fn decide(chain: &PluginChain, query: &RotationQuery) -> Option<(u32, String)> {
    let rotation = chain.decide(query)?;
    Some((rotation.grace, rotation.excluded.iter().map(|member| member.id.as_str()).collect()))
}

fn dropping(id: &str, more: &str) -> String {
    manifest(
        id,
        "secret-rotation",
        &format!("{more}\n[config]\nmax_age = 1000\ndrop_unseen_after = 600"),
    )
}

/// The decisions in a plugin's log.
fn decisions(chain: &PluginChain, id: &str) -> Vec<(String, bool, String)> {
    let selection = LogSelection { only_failures: false, with_confidential: true, limit: 100 };
    let entries = chain.log(id, selection).unwrap().entries.into_iter();
    let decisions = entries.filter(|entry| entry.action != LogAction::Output);
    decisions.map(|entry| (entry.action.to_string(), entry.shadow, entry.text)).collect()
}

#[test]
fn only_counted_absence_excludes_a_member_under_each_interface() {
    let first = include_bytes!("../../../../plugins/fixtures/interfaces/0.1.0/rotate-by-age.wasm");

    for component in [first, ROTATE_BY_AGE] {
        let loaded = Plugins::new().folder("a", &dropping("a", ""), component).load();
        for (since, last_seen, absent_s, is_excluded) in [
            (Some(10), Some(50_000), 600, false),
            (Some(10), Some(50_000), 601, true),
            (Some(10), None, 600, false),
            (Some(10), None, 601, true),
            (None, Some(50_000), 0, false),
            (Some(50_000), Some(10), 5, false),
            (Some(10), Some(99_990), 9_999, false),
            (None, None, 9_999, false),
        ] {
            let mut query = query("t", 1);
            query.members.truncate(2);
            let member = &mut query.members[1];
            (member.since, member.last_seen, member.absent_s) = (since, last_seen, absent_s);

            let (_, excluded) = decide(&loaded.chain, &query).unwrap();
            assert_eq!(excluded == "bb", is_excluded, "{since:?} {last_seen:?} {absent_s}");
        }
    }
}

#[test]
fn a_shadow_logs_each_decision_once_and_changes_nothing() {
    let loaded = Plugins::new().folder("a", &dropping("a", "dry_run = true"), ROTATE_BY_AGE).load();
    for since in [99_500, 99_500, 1, 1] {
        assert_eq!(decide(&loaded.chain, &query("t", since)), None);
    }

    let rotation = "t: the secret of epoch 4; without cc, absent for 50000 s; its reason: the secret is older \
                    than max_age (1000 s); excluding members absent for more than drop_unseen_after (600 s)";
    assert_eq!(
        decisions(&loaded.chain, "a"),
        [
            ("keep".to_owned(), true, "t: the secret of epoch 4".to_owned()),
            ("rotate".to_owned(), true, rotation.to_owned())
        ]
    );
}

#[test]
fn the_log_has_a_rotation_only_once_it_is_made() {
    let loaded = Plugins::new().folder("a", &dropping("a", ""), ROTATE_BY_AGE).load();
    let query = query("t", 1);
    let rotation = loaded.chain.decide(&query).unwrap();
    assert_eq!(decisions(&loaded.chain, "a"), []);

    loaded.chain.record(&query, &rotation, Err("the disk is full".to_owned()));
    loaded.chain.record(&query, &rotation, Ok(()));
    let [failed, made] = decisions(&loaded.chain, "a").try_into().unwrap();
    assert_eq!([&failed.0, &made.0], ["failed", "rotate"]);
    assert!(failed.2.contains("the disk is full") && made.2.contains("without cc"));
}

#[test]
fn the_shipped_policy_rotates_old_secrets_and_excludes_unseen_members() {
    let config = "[config]\nmax_age = 1000\ndrop_unseen_after = 600\ngrace = 30";
    let plugins = Plugins::new().folder(
        "rotate",
        &manifest("rotate", "secret-rotation", config),
        ROTATE_BY_AGE,
    );
    let mut loaded = plugins.load();
    assert!(!RotationPolicy::is_empty(&loaded.chain));
    assert_eq!(decide(&loaded.chain, &query("t", 99_500)), None);
    let rotate = Some((30, "cc".to_owned()));
    assert_eq!(decide(&loaded.chain, &query("t", 99_000)), rotate);
    // It does not evaluate events.
    assert!(matches!(loaded.ask("anything"), Decision::Accept));
}

#[test]
fn only_working_policies_decide_about_topics_in_their_scope() {
    let listed = "[applies_to]\ntopics = [\"listed\"]\n[config]\nmax_age = 1\n";
    let plugins = Plugins::new()
        .folder("a", &manifest("a", "secret-rotation", "[config]\nmax_age = 0"), ROTATE_BY_AGE)
        .folder("b", &manifest("b", "secret-rotation", ""), TOPICS_FIXTURE)
        .folder("c", &manifest("c", "secret-rotation", listed), ROTATE_BY_AGE);
    let mut loaded = plugins.load();
    let summary = loaded.chain.summary();
    let broken = |cause: &str| {
        summary.iter().any(|plugin| match &plugin.state {
            PluginState::Broken { cause: text } => text.contains(cause),
            _ => false,
        })
    };
    assert!(broken("max_age") && broken("world secret-rotation"), "{summary:?}");
    assert_eq!(decide(&loaded.chain, &query("other", 1)), None);
    let rotate = Some((600, String::new()));
    assert_eq!(decide(&loaded.chain, &query("listed", 1)), rotate);
    // Neither affects events.
    assert!(matches!(loaded.ask("anything"), Decision::Accept));
    // A rotation policy that is declared as an event filter rejects events.
    let plugins = Plugins::new().folder("d", &manifest("d", "event-filter", ""), ROTATE_BY_AGE);
    let mut loaded = plugins.load();
    assert!(RotationPolicy::is_empty(&loaded.chain));
    assert!(matches!(loaded.ask("anything"), Decision::Reject(_)));
}
