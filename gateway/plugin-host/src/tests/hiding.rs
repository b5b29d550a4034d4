//! Tests of `facts`, `known-authors` and `hiding`, used by a plugin.

use std::ops::ControlFlow;

use nostr_gateway_pipeline::{
    Seq,
    budget::Follows,
    event::hiding::{Hide, HidingChange, HidingStore, Selection, StoredEvent},
};
use nostr_gateway_protocol::test_events::Author;

use super::*;
use crate::chain::hiding::ManualHiding;

const HIDING_FIXTURE: &[u8] =
    include_bytes!("../../../../plugins/fixtures-hiding/fixtures-hiding.wasm");

fn load(services: &HostServices) -> Loaded {
    let manifest = "id = 'a'\nversion = '1.0.0'\nworld = 'event-filter'\nfile = 'plugin.wasm'\n\
                    capabilities = ['log', 'lookup', 'facts', 'hiding', 'known-authors']\n\
                    [limits]\ntime_ms = 1000";
    Plugins::new().folder("a", manifest, HIDING_FIXTURE).load_with(services.clone())
}

#[test]
fn a_plugin_learns_the_class_the_owners_and_the_neighbor() {
    let (services, author) = (services(), PublicKey::parse(AUTHOR).unwrap());
    let mut plugins = load(&services);
    assert_eq!(plugins.answer("facts"), "blocked: stranger [] None");
    services
        .budgets
        .authors()
        .set_follows(Follows { known: vec![author], ..Follows::default() }.into());
    let owner = PublicKey([1; 32]);
    services.owners.set([owner].into());
    let Decision::Reject(reason) = plugins.ask_with(&event(1, "facts"), &gossip("town"), &["town"])
    else {
        panic!("not rejected")
    };
    assert_eq!(
        reason.to_string(),
        format!("blocked: known [\"{owner}\"] Some(\"{}\")", PeerId([7; 32]))
    );
    assert_eq!(plugins.answer("know nonsense"), "blocked: false");
}

#[test]
fn an_approved_event_makes_its_requests() {
    let mut plugins = load(&services());
    let origin = client();
    let context =
        Context { direction: Direction::In, origin: &origin, topics: &[], received_at: 1 };
    plugins.worker.collect_effects(&event(5, ""), &context);
    plugins.worker.take_effects().on_stored.unwrap()();
    assert!(plugins.chain.take_requests());
}

#[test]
fn a_request_takes_effect_only_when_its_event_is_stored() {
    let mut plugins = load(&services());
    for is_stored in [false, true] {
        assert_eq!(plugins.ask_with(&event(5, ""), &client(), &[]), Decision::Accept);
        let on_stored = plugins.worker.take_effects().on_stored.unwrap();
        assert!(!plugins.chain.take_requests());
        if is_stored {
            on_stored();
        }
        assert_eq!(plugins.chain.take_requests(), is_stored);
    }
}

/// A store with one hidden event, which only records changes. So no cleanup shows the event before a pass does.
struct OneHidden {
    event: VerifiedEvent,
    hide: Hide,
    changes: Mutex<Vec<HidingChange>>,
}

impl HidingStore for OneHidden {
    fn select_rows(&self, _: &str, _: &Selection) -> Result<Vec<Seq>, StoreError> {
        Ok(vec![1])
    }

    fn read_rows(&self, _: &str, _: &[Seq]) -> Result<Vec<StoredEvent>, StoreError> {
        Ok(vec![StoredEvent {
            row: 1,
            event: self.event.clone(),
            origin: gossip("town"),
            topics: vec![topic("town")],
            hides: vec![self.hide.clone()],
            is_exempt: false,
        }])
    }

    fn change_hiding(&self, changes: Vec<HidingChange>) -> Result<(), StoreError> {
        self.changes.lock().extend(changes);
        Ok(())
    }

    fn hiding_plugins(&self) -> Result<Vec<String>, StoreError> {
        Ok(vec!["a".to_owned()])
    }

    fn undo_hiding(&self, _: &str) -> Result<u64, StoreError> {
        Ok(0)
    }

    fn keep_back_remembered(&self, _: &str) -> Result<(), StoreError> {
        Ok(())
    }

    fn save_moderators(&self, _: &str, _: &[PublicKey]) -> Result<(), StoreError> {
        Ok(())
    }

    fn show_authors(&self, _: Vec<PublicKey>) -> Result<(), StoreError> {
        Ok(())
    }
}

#[test]
fn a_pass_keeps_back_what_is_shown_because_of_a_new_owner() {
    let [of_owner, of_other] = [1, 2].map(|seed| Author::new(seed).sign(1, 1, &[], "note"));
    let repost = Author::new(3).sign(2, 6, &[], of_owner.json());
    let moderator = Some(PublicKey([4; 32]));

    for (case, event, by, is_owner_new, is_kept_back) in [
        ("the owner's note", &of_owner, None, true, true),
        ("another note", &of_other, None, true, false),
        ("a repost of a new owner's note", &repost, moderator, true, true),
        ("a repost of an earlier owner's note", &repost, moderator, false, false),
    ] {
        let services = services();
        let add_owner = || services.owners.set([of_owner.pubkey].into());
        if !is_owner_new {
            add_owner();
        }

        let plugins = load(&services);
        let hide = Hide { topic: None, plugin: Some("a".into()), reason: "reported".into(), by };
        let event = VerifiedEvent::from_store(event.json()).unwrap();
        let store = Arc::new(OneHidden { event, hide, changes: Mutex::default() });
        let _hiding = ManualHiding::new(&plugins.chain, store.clone());

        // The plugin finds no report, as after a withdrawal.
        let pass = || {
            plugins.chain.apply("a", false, |_| ControlFlow::Continue(())).unwrap();
            store.changes.lock().pop().expect(case)
        };
        // The first pass ends the disruption that comes with loading a plugin.
        pass();
        add_owner();
        let change = pass();

        assert_eq!(change.new, [], "{case}");
        assert_eq!(change.undecided.contains(&store.hide), is_kept_back, "{case}");
    }
}
