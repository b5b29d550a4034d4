//! Tests of leaving topics: permanently, after a failed rejoin, and without losing the only admin key by
//! accident.

use std::sync::atomic::{AtomicBool, Ordering};

use nostr_gateway_pipeline::{Secret, SecretError, SecretLocation, SecretStore};
use nostr_gateway_protocol::private::{admin_key::AdminKey, epochs::Refusal, invite::Invite};

use super::{sync::SyncUnavailable, *};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn visits_do_not_rejoin_topics_that_the_operator_left() {
    let a = Gateway::with(alone(), &[], Arc::default(), 5).await;
    let membership = a.gossip.membership();
    let visit = |topic: &str| membership.clone().visit(name(topic));
    let cat = a.visited("cats").await;
    let visitor = a.visited("birds").await;
    membership.leave(&name("cats"), false).await.unwrap();
    drop(cat);
    for _ in 0..2 {
        let refused = visit("cats").await.unwrap_err();
        assert!(refused.contains("operator") && refused.contains("topic join"), "{refused}");
    }
    assert!(!a.joined.contains("cats") && a.joined.contains("birds"));
    // The plugin is not asked about it. It would refuse this one.
    membership.join(name("closed"), JoinSource::Command).await.unwrap();
    membership.leave(&name("closed"), false).await.unwrap();
    let refused = visit("closed").await.unwrap_err();
    assert!(refused.contains("operator"), "{refused}");
    // A topic that was left because it was unused can be visited again.
    drop(visitor);
    let idle = async {
        while a.joined.contains("birds") {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    timeout(Duration::from_secs(30), idle).await.expect("an unused topic is left");
    visit("birds").await.unwrap();
    // Visits work again after the operator has rejoined the topic, and after a restart.
    membership.join(name("cats"), JoinSource::Command).await.unwrap();
    visit("cats").await.unwrap();
    membership.leave(&name("cats"), false).await.unwrap();
    let topic_store = a.topic_store.clone();
    a.stop().await;
    let a = Gateway::with(alone(), &[], topic_store, 5).await;
    assert!(!a.joined.contains("cats"));
    a.gossip.membership().clone().visit(name("cats")).await.unwrap();
    a.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_topic_joined_by_command_stays_after_its_removal_from_the_configuration() {
    let a = Gateway::with(alone(), &[name("cats"), name("birds")], Arc::default(), 0).await;
    let membership = a.gossip.membership();
    let again = membership.join(name("cats"), JoinSource::Command).await;
    assert_eq!(again.unwrap(), Joining::Already);
    let error = membership.leave(&name("cats"), false).await.unwrap_err();
    assert!(matches!(error, TopicError::Configured(_)), "{error}");
    membership.leave_unconfigured(&[]).await.unwrap();
    assert!(a.joined.contains("cats") && !a.joined.contains("birds"));
    membership.leave(&name("cats"), false).await.unwrap();
    a.stop().await;
}

/// Checks that exactly these topics are shown, all as failed. Returns the reasons.
fn failed(gateway: &Gateway, names: &[&str]) -> Vec<String> {
    let topics = gateway.gossip.status();
    let shown: Vec<_> = topics.iter().map(|topic| topic.name.as_str()).collect();
    assert_eq!(shown, names);
    gateway.gossip.measure();
    let stats = gateway.metrics.render();
    for name in names {
        let state = format!(r#"topic_state{{topic="{name}",state="failed"}} 1"#);
        assert!(stats.contains(&state), "{state}: {stats}");
    }
    assert!(topics.iter().all(|topic| topic.state == TopicPhase::Failed));
    topics.into_iter().filter_map(|topic| topic.reason).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_public_topic_that_could_not_be_rejoined_can_be_left() {
    let topic_store = Arc::<MemoryTopics>::default();
    let topic =
        SavedTopic { name: name("hidden"), how: JoinSource::Command, joined_at: 7, private: false };
    topic_store.save(topic).await.unwrap();
    let a = Gateway::with(alone(), &[], topic_store.clone(), 0).await;
    let reason = failed(&a, &["hidden"]).remove(0);
    assert!(reason.contains("is the name of a private topic here"), "{reason}");
    a.gossip.membership().leave(&name("hidden"), false).await.unwrap();
    assert!(topic_store.load().await.unwrap().is_empty() && a.gossip.status().is_empty());
    let error = a.gossip.membership().leave(&name("hidden"), false).await.unwrap_err();
    assert!(matches!(error, TopicError::Private(_)), "{error}");
    a.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_private_topic_with_a_missing_secret_can_be_left() {
    let a = Gateway::with(alone(), &[], Arc::default(), 0).await;
    a.gossip.membership().create_private(name("den")).await.unwrap();
    a.gossip.membership().create_private(name("attic")).await.unwrap();
    let topic_store = a.topic_store.clone();
    let secrets = a.secrets.list("topic/").await.unwrap();
    assert_eq!(secrets.len(), 2);
    a.stop().await;

    let b = Gateway::with(alone(), &[], topic_store, 0).await;
    let membership = b.gossip.membership();
    for reason in failed(&b, &["attic", "den"]) {
        assert!(reason.contains("its secret is no longer in the secret store"), "{reason}");
    }
    let left = |topic: &str| {
        let topics = b.topic_store.1.lock();
        topics.iter().find(|saved| saved.name == name(topic)).unwrap().is_left
    };
    // If the secret came back, it would contain the admin's key.
    let error = membership.leave(&name("den"), false).await.unwrap_err();
    assert!(matches!(error, TopicError::SecretAway), "{error}");
    assert!(error.to_string().contains("--forget-admin-key") && !left("den"), "{error}");
    membership.leave(&name("den"), true).await.unwrap();
    assert!(left("den") && !left("attic"));
    failed(&b, &["attic"]);
    let error = membership.leave(&name("den"), false).await.unwrap_err();
    assert!(matches!(error, TopicError::Private(_)), "{error}");

    // A secret that does not match may still contain the admin's key. Both names are set, because either may
    // belong to the attic.
    for secret in &secrets {
        b.secrets.set(secret, Secret::new(b"of no use".to_vec())).await.unwrap();
    }
    let error = membership.leave(&name("attic"), false).await.unwrap_err();
    assert!(matches!(error, TopicError::SecretHere), "{error}");
    assert!(!left("attic"));
    membership.leave(&name("attic"), true).await.unwrap();
    assert!(left("attic"));
    assert_eq!(b.secrets.list("topic/").await.unwrap().len(), 1, "its secret is deleted");
    // This topic was left, but its secret was not deleted.
    membership.leave(&name("den"), true).await.unwrap();
    assert!(b.secrets.list("topic/").await.unwrap().is_empty());
    b.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_invite_does_not_overwrite_an_earlier_admin_key() {
    let a = Gateway::with(alone(), &[], Arc::default(), 0).await;
    let den = name("den");
    a.gossip.membership().create_private(den.clone()).await.unwrap();
    let invite = a.gossip.membership().invite(&den, false, None).await.unwrap();
    let invite = Box::new(Invite::parse(&invite).unwrap());
    let secret_name = a.secrets.list("topic/").await.unwrap().remove(0);
    let secret = a.secrets.get(&secret_name).await.unwrap().unwrap();
    let topic_store = Arc::<MemoryTopics>::default();
    *topic_store.1.lock() = a.topic_store.1.lock().clone();
    // One topic could not be rejoined, the other is no longer in the database.
    for topic_store in [topic_store, Arc::default()] {
        let b = Gateway::with(alone(), &[], topic_store, 0).await;
        let membership = b.gossip.membership();
        b.secrets.set(&secret_name, secret.clone()).await.unwrap();
        let error = membership.join_by_invite(invite.clone(), None).await.unwrap_err();
        assert!(matches!(error, TopicError::AdminKeyOfBefore(_)), "{error}");
        assert_eq!(b.secrets.get(&secret_name).await.unwrap().as_ref(), Some(&secret));
        let error = membership.leave(&den, false).await.unwrap_err();
        assert!(matches!(error, TopicError::SecretHere), "{error}");
        // As the error message suggests.
        membership.leave(&den, true).await.unwrap();
        assert!(b.secrets.list("topic/").await.unwrap().is_empty());
        assert_eq!(
            membership.join_by_invite(invite.clone(), None).await.unwrap().1,
            Joining::Joined
        );
        assert_ne!(b.secrets.get(&secret_name).await.unwrap().as_ref(), Some(&secret));
        b.stop().await;
    }
    a.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_topic_that_is_not_synchronized_has_its_own_error() {
    let a = Gateway::start(alone(), &[name("test")]).await;
    let membership = a.gossip.membership();
    membership.sync(&name("test")).unwrap();
    let error = membership.sync(&name("nowhere")).unwrap_err();
    assert!(matches!(error, TopicError::NotJoined(_)), "{error}");
    let sync_context = &membership.launcher.sync_context;
    sync_context.close(&sync_context.topic(&name("test")).unwrap());
    let error = membership.sync(&name("test")).unwrap_err();
    assert!(matches!(error, TopicError::CannotSync(SyncUnavailable::NoSyncState)), "{error}");
    assert!(!error.to_string().contains("many"), "{error}");
    a.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_admin_key_is_deleted_only_on_request_and_can_be_moved() {
    let a = Gateway::with(alone(), &[], Arc::default(), 0).await;
    let b = Gateway::with(alone(), &[], Arc::default(), 0).await;
    let (at_a, at_b, den) = (a.gossip.membership(), b.gossip.membership(), name("den"));
    at_a.create_private(den.clone()).await.unwrap();
    let key = AdminKey::parse(&at_a.export_admin(&den).unwrap()).unwrap();

    let invite = Invite::parse(&at_a.invite(&den, false, None).await.unwrap()).unwrap();
    at_b.join_by_invite(Box::new(invite), None).await.unwrap();
    let admitted = async {
        while at_b.private_status(&den).unwrap().epoch.is_none() {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    timeout(Duration::from_secs(30), admitted).await.expect("A admits B");
    let refused = |error: TopicError| match error {
        TopicError::Refused(refusal) => refusal,
        error => panic!("{error}"),
    };
    assert_eq!(refused(at_b.export_admin(&den).unwrap_err()), Refusal::NotAdmin);
    assert_eq!(refused(at_b.rotate(&den, &[], None).await.unwrap_err()), Refusal::NotAdmin);
    // A key for another admin's topic of this name.
    let mut other = key.clone();
    other.key = ed25519_dalek::SigningKey::from_bytes(&[7; 32]);
    let error = at_b.import_admin(other, None, None).await.unwrap_err();
    assert!(matches!(error, TopicError::NameTaken(_)), "{error}");
    assert!(!at_b.private_status(&den).unwrap().is_admin);

    let error = at_a.leave(&den, false).await.unwrap_err();
    assert!(matches!(error, TopicError::AdminKeyHere), "{error}");
    assert!(error.to_string().contains("--forget-admin-key"), "{error}");
    assert!(at_a.private_status(&den).unwrap().is_admin, "nothing has changed");
    let late = Invite::parse(&at_a.invite(&den, true, None).await.unwrap()).unwrap();

    assert_eq!(at_b.import_admin(key.clone(), None, None).await.unwrap().1, Joining::Joined);
    assert_eq!(at_b.import_admin(key.clone(), None, None).await.unwrap().1, Joining::Already);
    at_a.leave(&den, true).await.unwrap();
    assert!(a.secrets.list("topic/").await.unwrap().is_empty());
    a.gossip.measure();
    assert!(!a.metrics.render().contains(r#""den""#), "{}", a.metrics.render());
    // B can now do what only an admin may do.
    at_b.rotate(&den, &[a.gossip.id.to_string()], Some(0)).await.unwrap();
    let status = at_b.private_status(&den).unwrap();
    assert_eq!((status.epoch, status.members.len()), (Some(2), 1));
    let error = at_b.leave(&den, false).await.unwrap_err();
    assert!(matches!(error, TopicError::AdminKeyHere), "{error}");
    a.stop().await;
    b.stop().await;

    // No member is left to admit a new one.
    let c = Gateway::with(alone(), &[], Arc::default(), 0).await;
    c.gossip.membership().join_by_invite(Box::new(late), None).await.unwrap();
    let error = c.gossip.membership().import_admin(key, None, None).await.unwrap_err();
    assert!(matches!(error, TopicError::NoMember), "{error}");
    c.stop().await;
}

/// A secret store that can be locked.
#[derive(Default)]
pub(super) struct Locked {
    secrets: Arc<MemorySecrets>,
    is_locked: AtomicBool,
}

impl SecretStore for Locked {
    fn location(&self) -> SecretLocation {
        SecretLocation::Keyring
    }

    fn get<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<Option<Secret>, SecretError>> {
        let is_locked = self.is_locked.load(Ordering::Relaxed) && name.starts_with("topic/");
        let locked = || SecretError { reason: "it is locked".to_owned(), may_pass: true };
        if is_locked { async move { Err(locked()) }.boxed() } else { self.secrets.get(name) }
    }

    fn set<'a>(&'a self, name: &'a str, secret: Secret) -> BoxFuture<'a, Result<(), SecretError>> {
        self.secrets.set(name, secret)
    }

    fn delete<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<(), SecretError>> {
        self.secrets.delete(name)
    }

    fn list<'a>(&'a self, prefix: &'a str) -> BoxFuture<'a, Result<Vec<String>, SecretError>> {
        self.secrets.list(prefix)
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_private_topic_is_rejoined_as_soon_as_its_secret_can_be_read() {
    let a = Gateway::with(alone(), &[], Arc::default(), 0).await;
    for topic in ["den", "attic"] {
        a.gossip.membership().create_private(name(topic)).await.unwrap();
    }
    let (topic_store, secrets) = (a.topic_store.clone(), a.secrets.clone());
    a.stop().await;

    let locked = Arc::new(Locked { secrets: secrets.clone(), is_locked: AtomicBool::new(true) });
    let sync = SyncConfig::default();
    let b =
        Gateway::start_on(alone(), &[], topic_store, 0, sync, secrets, locked.clone() as Arc<_>)
            .await;
    for reason in failed(&b, &["attic", "den"]) {
        assert!(reason.contains("it is locked"), "{reason}");
    }
    // A topic that is left meanwhile is not rejoined.
    b.gossip.membership().leave(&name("attic"), true).await.unwrap();
    locked.is_locked.store(false, Ordering::Relaxed);
    let joined = async {
        while b.gossip.status()[0].state == TopicPhase::Failed {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    timeout(Duration::from_secs(30), joined).await.expect("it is retried");
    let topics = b.gossip.status();
    assert_eq!((topics.len(), topics[0].name.as_str()), (1, "den"));
    assert!(topics[0].private && topics[0].reason.is_none());
    assert!(
        b.gossip.membership().invite(&name("den"), false, None).await.is_ok(),
        "with its admin key"
    );
    b.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn joins_and_leaves_run_in_the_order_of_the_requests() {
    let a = Gateway::with(alone(), &[], Arc::default(), 0).await;
    let membership = a.gossip.membership();
    let cats = name("cats");
    for _ in 0..20 {
        // The callers of these two do not wait for the result.
        let joined = membership.join(cats.clone(), JoinSource::Command).now_or_never();
        assert!(joined.is_none_or(|joined| joined.is_ok()));
        let left = membership.leave(&cats, false).now_or_never();
        assert!(left.is_none_or(|left| left.is_ok()));
        let again = membership.join(cats.clone(), JoinSource::Command).await;
        assert_eq!(again.unwrap(), Joining::Joined);
        membership.leave(&cats, false).await.unwrap();
    }
    a.stop().await;
}
