//! Tests the guards, and what happens while the store fails. The scenario `rights_table` has the decisions.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use futures_util::{FutureExt, future::BoxFuture};
use nostr_gateway_protocol::{Network, PublicKey, TopicName};
use parking_lot::Mutex;

use super::*;
use crate::{
    Budgets, PrivateTopics, Role, StoreError,
    problems::{ProblemCode, ProblemSource},
};

const OWNER: PublicKey = PublicKey([1; 32]);
const ADMIN: PublicKey = PublicKey([2; 32]);
const FRIEND: PublicKey = PublicKey([3; 32]);

#[derive(Default)]
struct Disk {
    saved: Mutex<SavedRights>,
    is_full: AtomicBool,
}

impl RightsStore for Arc<Disk> {
    fn load(&self) -> BoxFuture<'_, Result<SavedRights, StoreError>> {
        async { Ok(self.saved.lock().clone()) }.boxed()
    }

    fn save(&self, edits: Vec<Edit>) -> BoxFuture<'_, Result<(), StoreError>> {
        if self.is_full.load(Ordering::SeqCst) {
            return async { Err(StoreError::Other("full".to_owned())) }.boxed();
        }
        edits.into_iter().for_each(|edit| self.saved.lock().apply(edit));
        async { Ok(()) }.boxed()
    }
}

fn den() -> TopicName {
    TopicName::new("den").unwrap()
}

fn guest() -> Right {
    Right::Guest(den(), FRIEND)
}

fn ban(key: PublicKey) -> RightsChange {
    RightsChange::Ban(Ban::Key(key), String::new())
}

async fn start(disk: &Arc<Disk>, configured: &[Right]) -> (Arc<RightsWriter>, PrivateTopics) {
    let access = AccessConfig { write: AccessRule::List, ..AccessConfig::default() };
    let rights = Rights::new(access, configured.to_vec());
    let private = PrivateTopics::with_rights(rights.clone(), [den()]);
    let writer = RightsWriter::load(rights, Box::new(disk.clone()), Budgets::default());
    (Arc::new(writer.await.unwrap()), private)
}

fn connect(writer: &RightsWriter, role: Role, resource: Resource) -> SharedViewer {
    let address = Some("203.0.113.7".parse().unwrap());
    let client = Client { identity: role.into(), resource, address, ..Client::default() };
    let viewer = writer.rights().connect(client, Default::default());
    assert!(viewer.add_key(FRIEND));
    viewer
}

async fn problems(writer: &RightsWriter) -> Vec<ProblemCode> {
    writer.problems().await.unwrap().iter().map(|problem| problem.code).collect()
}

#[tokio::test]
async fn guards_refuse_a_change_and_leave_the_rights_as_they_were() {
    let disk = Arc::default();
    let (writer, _) = start(&disk, &[Right::Owner(OWNER), Right::Admin(ADMIN)]).await;
    writer.change(ban(FRIEND)).await.unwrap();
    let before = disk.saved.lock().clone();

    for (change, why) in [
        (ban(OWNER), "is an owner"),
        (ban(ADMIN), "relay.admins"),
        (RightsChange::Revoke(Right::Owner(OWNER)), "relay.owners"),
        (RightsChange::grant(Right::Owner(FRIEND)), "is banned"),
        (RightsChange::grant(guest()), "is banned"),
        (RightsChange::grant(Right::Admin(OWNER)), "configuration"),
    ] {
        let error = writer.change(change).await.unwrap_err().to_string();
        assert!(error.contains(why), "{error}");
        assert_eq!(*disk.saved.lock(), before);
        assert_eq!(*writer.rights().snapshot().saved, before);
    }
}

#[tokio::test]
async fn an_owner_of_the_last_run_cannot_be_banned() {
    let disk = Arc::default();
    let (running, _) = start(&disk, &[Right::Owner(OWNER)]).await;
    running.change(RightsChange::Start).await.unwrap();

    let (without_owner, _) = start(&disk, &[]).await;
    assert!(without_owner.change(ban(OWNER)).await.is_err());

    without_owner.change(RightsChange::Start).await.unwrap();
    without_owner.change(ban(OWNER)).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn on_a_full_disk_a_revocation_applies_and_is_saved_later() {
    let disk = Arc::default();
    let (writer, _) = start(&disk, &[]).await;
    writer.change(RightsChange::grant(guest())).await.unwrap();
    let connection = connect(&writer, Role::Remote, Resource::Topic(den()));

    disk.is_full.store(true, Ordering::SeqCst);
    let revoked = writer.change(RightsChange::Revoke(guest())).await;
    assert!(matches!(revoked, Err(RightsError::Unsaved(_))));
    assert_eq!(connection.close_cause(), Some(CloseCause::Revoked));

    let granted = writer.change(RightsChange::grant(guest())).await;
    assert!(matches!(granted, Err(RightsError::Store(_))));
    assert_eq!(writer.rights().snapshot().state(&guest()), None);
    assert_eq!(problems(&writer).await, [ProblemCode::AccessUnsaved]);

    disk.is_full.store(false, Ordering::SeqCst);
    let retries = writer.clone().retry_unsaved();
    tokio::time::timeout(Duration::from_secs(10), retries).await.unwrap_err();
    assert!(disk.saved.lock().granted.is_empty());
    assert_eq!(problems(&writer).await, []);
}

#[tokio::test]
async fn only_connections_that_lose_something_are_closed() {
    let (writer, private) = start(&Arc::default(), &[]).await;
    writer.change(RightsChange::grant(guest())).await.unwrap();
    let town = TopicName::new("town").unwrap();
    let connections = [
        connect(&writer, Role::Remote, Resource::Topic(den())),
        connect(&writer, Role::Remote, Resource::Root),
        connect(&writer, Role::Remote, Resource::Topic(town)),
        connect(&writer, Role::Program, Resource::Root),
    ];

    let later = TopicName::new("later").unwrap();
    private.insert(&later);
    let reads = connections.each_ref().map(|viewer| viewer.load().may_read_topic(&later));
    assert_eq!(reads, [false, false, false, true]);

    assert_eq!(writer.change(ban(FRIEND)).await.unwrap().disconnected, 2);
    let causes = connections.each_ref().map(SharedViewer::close_cause);
    assert_eq!(causes, [Some(CloseCause::Revoked), Some(CloseCause::Narrowed), None, None]);

    for (network, closed) in [("203.0.113.8", 0), ("2001:db8::/32", 0), ("203.0.113.0/24", 2)] {
        let ban = RightsChange::Ban(Ban::Address(Network::parse(network).unwrap()), String::new());
        assert_eq!(writer.change(ban).await.unwrap().disconnected, closed, "{network}");
    }
    let late = connect(&writer, Role::Remote, Resource::Root);
    assert_eq!(late.close_cause(), Some(CloseCause::Blocked));
    for address in ["::ffff:203.0.113.7", "2001:db8::9"] {
        assert!(writer.rights().snapshot().blocks(address.parse().unwrap()));
    }
}

#[tokio::test]
async fn a_restore_on_a_new_machine_suspends_rights_of_every_role() {
    let site = || "https://client.example".to_owned();
    let configured = [Right::Admin(ADMIN), Right::Reader(den(), ADMIN), Right::TrustedSite(site())];
    let (writer, _) = start(&Arc::default(), &configured).await;
    for right in [Right::Owner(OWNER), Right::Listed(FRIEND), guest(), Right::Site(den(), site())] {
        writer.change(RightsChange::grant(right)).await.unwrap();
    }
    let states = || Vec::from_iter(writer.rights().snapshot().all().map(|(_, state)| state));

    writer.change(RightsChange::Restore(None, RestoredConfigs::default())).await.unwrap();
    assert_eq!(states(), [RightState::Unconfirmed; 7]);
    assert_eq!(problems(&writer).await, [ProblemCode::AccessUnconfirmed]);

    writer.change(RightsChange::Confirm).await.unwrap();
    assert_eq!(states(), [RightState::Active; 7]);
}

#[tokio::test]
async fn a_restore_confirms_nothing_that_a_repair_has_left_in_doubt() {
    let (writer, _) = start(&Arc::default(), &[]).await;
    writer.change(RightsChange::grant(guest())).await.unwrap();

    let saved = SavedRights {
        granted: [(guest(), "".into())].into(),
        has_lost_unconfirmed: true,
        ..SavedRights::default()
    };
    let previous = PreviousRights { saved, same_topics: [den()].into() };
    writer.change(RightsChange::Restore(Some(previous), RestoredConfigs::default())).await.unwrap();
    assert_eq!(writer.rights().snapshot().state(&guest()), Some(RightState::Unconfirmed));
}

#[tokio::test]
async fn a_restore_does_not_ban_a_later_owner() {
    let (writer, _) = start(&Arc::default(), &[]).await;
    writer.change(ban(OWNER)).await.unwrap();

    let saved = SavedRights {
        granted: [(Right::Owner(OWNER), "".into())].into(),
        ..SavedRights::default()
    };
    let previous = PreviousRights { saved, same_topics: [].into() };
    writer.change(RightsChange::Restore(Some(previous), RestoredConfigs::default())).await.unwrap();
    assert!(writer.rights().snapshot().is_active(&Right::Owner(OWNER)));
}
