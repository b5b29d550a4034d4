//! Tests that a restore over a gateway's own data keeps its rights as they were just before.

use std::fs;

use nostr_gateway_tests::{Gateway, RawClient, events, free_port, poll_until};
use nostr_sdk::{Event, Keys};
use serde_json::json;

use super::support::{
    admin, admin_on, json_of, machine, members, phone_reads, post, reader_reads, readers_table,
    restore_in_place, rights, site_reads, sorted, unconfirmed,
};
use crate::{
    bridge::stream,
    common::{
        inbox::open_inbox,
        plugin_programs::{self, state},
        sharing::npub,
    },
    private_people::{SOON, run},
    private_topics::becomes,
    problems::support::{backup, stopped_relay},
    sharing::in_topic,
};

/// One holder of each right that commands give.
struct Holders {
    owner: Keys,
    guest: Keys,
    listed: Keys,
    site: String,
}

impl Holders {
    async fn grant(gateway: &Gateway, name: &str) -> Self {
        let [owner, guest, listed] = [(); 3].map(|()| Keys::generate());
        let site = format!("https://{name}.example");
        run(gateway, &format!("phone on {}", npub(&owner))).await;
        run(gateway, &format!("topic allow den {}", npub(&guest))).await;
        run(gateway, &format!("allow {}", npub(&listed))).await;
        run(gateway, &format!("topic allow den {site}")).await;
        Self { owner, guest, listed, site }
    }

    async fn revoke(&self, gateway: &Gateway) {
        run(gateway, &format!("owner remove {}", npub(&self.owner))).await;
        run(gateway, &format!("topic disallow den {}", npub(&self.guest))).await;
        run(gateway, &format!("unallow {}", npub(&self.listed))).await;
        run(gateway, &format!("topic disallow den {}", self.site)).await;
    }

    fn lines(&self) -> [String; 4] {
        [
            format!("owner {}", npub(&self.owner)),
            format!("guest {}", npub(&self.guest)),
            format!("listed {}", npub(&self.listed)),
            format!("site {}", self.site),
        ]
    }

    fn named_in(&self, text: &str) -> [bool; 4] {
        self.lines().map(|line| text.contains(line.split_once(' ').unwrap().1))
    }

    /// Whether the owner, the guest and the site read the event.
    async fn read(&self, gateway: &Gateway, event: &Event) -> [bool; 3] {
        [
            phone_reads(gateway, &self.owner, event).await,
            phone_reads(gateway, &self.guest, event).await,
            site_reads(gateway, &self.site, event).await,
        ]
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn rights_stay_as_they_were_through_restores_and_a_repair() {
    let mut gateway = admin().await;
    let kept = Holders::grant(&gateway, "kept").await;
    let removed = Holders::grant(&gateway, "removed").await;
    assert_eq!(removed.read(&gateway, &post(&gateway, "before").await).await, [true; 3]);
    let file = backup(&gateway, "").await;
    removed.revoke(&gateway).await;
    let later = Holders::grant(&gateway, "later").await;
    let peer = iroh::SecretKey::generate().public().to_string();
    run(&gateway, &format!("ban --peer {peer}")).await;

    let check = async |gateway: &Gateway, printed: &str, case: &str| {
        let note = post(gateway, case).await;
        for (holders, has_access) in [(&kept, true), (&removed, false), (&later, true)] {
            assert_eq!(holders.read(gateway, &note).await, [has_access; 3], "{case}");
            assert_eq!(holders.named_in(printed), [has_access; 4], "{case}: {printed}");
        }
        let listed = rights(gateway, |right| right["holder"] != gateway.endpoint).await;
        assert_eq!(listed, sorted([kept.lines(), later.lines()].concat()), "{case}");
        assert_eq!(unconfirmed(gateway).await, [""; 0], "{case}");
        assert_eq!(json_of(gateway, "banned").await["banned_peers"][0]["peer"], peer, "{case}");
    };

    let printed = run(&gateway, &format!("restore {file} --force")).await;
    check(&gateway, &printed, "while it runs").await;

    restore_in_place(&mut gateway, &file).await;
    let second = gateway.command(&["restore", &file, "--force", "--json"]).await;
    assert_eq!(second.json()["events"], 1);
    let mut gateway = gateway.restart().await;
    check(&gateway, &second.stderr, "twice without a start").await;

    gateway.interrupt().await;
    run(&gateway, "repair").await;
    let printed = restore_in_place(&mut gateway, &file).await.stdout;
    check(&gateway.restart().await, &printed, "after a repair").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn removed_members_and_configured_admins_are_not_listed_after_a_restore() {
    let [moderator, former] = [(); 2].map(|()| npub(&Keys::generate()));
    let admins = format!("{:?}", [&moderator, &former]);
    let mut gateway = admin_on(machine("admin").set("relay", "admins", &admins)).await;
    let [bob, eve] = members(&gateway, ["bob", "eve"]).await;
    let file = backup(&gateway, "").await;
    run(&gateway, "topic remove den eve").await;
    gateway.configure(|builder| builder.set("relay", "admins", &format!("['{moderator}']")));

    let printed = restore_in_place(&mut gateway, &file).await.stdout;
    assert!(printed.contains("bob") && printed.contains(&moderator), "{printed}");
    assert!(!printed.contains(&eve.endpoint[..10]) && !printed.contains(&former), "{printed}");
    let stopped = json_of(&gateway, "access list").await;
    let gateway = gateway.restart().await;
    assert_eq!(json_of(&gateway, "access list").await, stopped);
    let others = rights(&gateway, |right| right["holder"] != gateway.endpoint).await;
    assert_eq!(others, [format!("admin {moderator}"), format!("member {}", bob.endpoint)]);
    let entry = json!({
        "role": "member", "holder": bob.endpoint, "topic": "den", "detail": "bob", "unconfirmed": false,
        "state": "active", "source": null
    });
    assert!(stopped["rights"].as_array().unwrap().contains(&entry), "{stopped}");
}

#[tokio::test(flavor = "multi_thread")]
async fn inboxes_and_paused_streams_stay_as_they_were() {
    let relay = stopped_relay().await;
    let streams = ["paused", "resumed"].map(|name| stream(name, &relay.url(), "down", ""));
    let builder = machine("gateway").set("inbox", "direct", "true").table(&streams.concat());
    let mut gateway = builder.start().await;
    let open = async |gateway: &Gateway| {
        let address = format!("127.0.0.1:{}", free_port());
        npub(&open_inbox(gateway, Keys::generate(), &["--address", &address]).await.keys)
    };
    let closed = open(&gateway).await;
    let removed = open(&gateway).await;
    run(&gateway, "upstream pause resumed").await;
    let file = backup(&gateway, "").await;
    run(&gateway, &format!("inbox off {closed}")).await;
    run(&gateway, &format!("owner remove {removed}")).await;
    let later = open(&gateway).await;
    run(&gateway, "upstream resume resumed").await;
    run(&gateway, "upstream pause paused").await;
    let inboxes = async |gateway: &Gateway| {
        let list = json_of(gateway, "owner list").await;
        let owners = list["owners"].as_array().unwrap().iter();
        sorted(owners.map(|owner| format!("{} {}", owner["npub"], owner["inbox"]["endpoint"])))
    };
    let before = inboxes(&gateway).await;
    assert!(before.len() == 2 && before.contains(&format!("{closed:?} null")), "{before:?}");
    assert!(!before.contains(&format!("{later:?} null")), "{before:?}");

    restore_in_place(&mut gateway, &file).await;
    let gateway = gateway.restart().await;
    assert_eq!(inboxes(&gateway).await, before);
    assert_eq!(gateway.stream("paused").await["state"], "paused");
    assert_ne!(gateway.stream("resumed").await["state"], "paused");
}

#[tokio::test(flavor = "multi_thread")]
async fn plugins_get_no_revoked_grant_back_and_stay_disabled() {
    let programs = ["kept", "revoked", "removed", "disabled"].map(|id| (id, "switch.sh", ""));
    let mut gateway = plugin_programs::with("gateway", &programs).start().await;
    for (id, ..) in programs {
        assert!(state(&gateway, id).await["state"]["ready"].is_object(), "{id}");
    }
    let file = backup(&gateway, "").await;
    gateway.interrupt().await;
    let grants = gateway.data_dir().join("grants.toml");
    let text = fs::read_to_string(&grants).unwrap();
    fs::write(grants, text.replace("[revoked]\ngrant = [\"program\"]\n", "")).unwrap();
    run(&gateway, "plugin remove removed").await;
    run(&gateway, "plugin disable disabled").await;

    for _ in 0..2 {
        restore_in_place(&mut gateway, &file).await;
    }
    let gateway = gateway.restart().await;
    for (id, ..) in programs {
        let plugin = state(&gateway, id).await;
        assert_eq!(plugin["state"]["ready"].is_object(), id == "kept", "{plugin}");
    }
    assert!(state(&gateway, "disabled").await["state"]["disabled"].is_object());
    run(&gateway, "plugin enable disabled").await;
    let granted = rights(&gateway, |right| right["detail"] == "program").await;
    assert_eq!(granted, ["plugin disabled", "plugin kept"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_first_moderator_from_after_the_backup_outlives_a_restore() {
    let mut gateway = machine("gateway").start().await;
    let moderator = Keys::generate();
    let file = backup(&gateway, "").await;
    run(&gateway, "plugin add moderators --grant kv,lookup,hiding,known-authors").await;
    run(&gateway, &format!("topic moderators town --add {}", npub(&moderator))).await;

    for _ in 0..2 {
        restore_in_place(&mut gateway, &file).await;
    }
    let gateway = gateway.restart().await;
    let listed = run(&gateway, "topic moderators town").await;
    assert!(listed.contains(&npub(&moderator)), "{listed}");

    let rude = events::note(&Keys::generate(), "rude");
    let tags: &[&[&str]] = &[&["e", &rude.id.to_hex(), "spam"]];
    let mut town = RawClient::connect(&gateway.topic_url("town")).await;
    town.publish_accepted(&rude).await;
    town.publish_accepted(&events::event(&moderator, 1_984, "", tags, events::now())).await;
    let is_hidden = async || (town.count(&[json!({"kinds": [1]})]).await == 0).then_some(());
    poll_until("the report hides the note", SOON, is_hidden).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn mistakes_are_undone_but_banned_keys_wait_for_confirmation() {
    let [reader, other_reader] = [(); 2].map(|()| Keys::generate());
    let table = readers_table(&[&reader, &other_reader]);
    let mut gateway = admin_on(machine("admin").table(&table)).await;
    let banned = Holders::grant(&gateway, "banned").await;
    let others = Holders::grant(&gateway, "others").await;
    let secret = post(&gateway, "secret").await;
    let public = ["banned", "hidden", "deleted"].map(|text| events::note(&banned.listed, text));
    let mut town = RawClient::connect(&gateway.topic_url("town")).await;
    for note in &public {
        town.publish_accepted(note).await;
    }
    run(&gateway, "topic join cats").await;
    let file = backup(&gateway, "").await;
    run(&gateway, &format!("hide {}", public[1].id)).await;
    run(&gateway, &format!("delete {} --yes", json!({"ids": [public[2].id]}))).await;
    for keys in [&banned.guest, &banned.listed, &reader] {
        run(&gateway, &format!("ban {}", npub(keys))).await;
    }
    run(&gateway, "topic leave cats").await;

    // The second restore finds no ban any more.
    for _ in 0..2 {
        restore_in_place(&mut gateway, &file).await;
        gateway = gateway.restart().await;
        assert_eq!(in_topic(&gateway, "town").await, events::ids(&public));
        gateway.topic_status("cats").await;
        assert_eq!(json_of(&gateway, "banned").await["banned"], json!([]));
        let listed = rights(&gateway, |right| right["role"] == "listed").await;
        assert_eq!(listed, sorted([&banned, &others].map(|holders| holders.lines()[2].clone())));
        let expected = [banned.lines()[1].clone(), format!("reader {}", npub(&reader))];
        assert_eq!(unconfirmed(&gateway).await, expected);
        assert_eq!(banned.read(&gateway, &secret).await, [true, false, true]);
        assert_eq!(others.read(&gateway, &secret).await, [true; 3]);
        assert!(!reader_reads(&gateway, &reader, &secret).await);
        assert!(reader_reads(&gateway, &other_reader, &secret).await);
    }
    run(&gateway, "access confirm").await;
    assert_eq!(banned.read(&gateway, &secret).await, [true; 3]);
    assert!(reader_reads(&gateway, &reader, &secret).await);

    run(&gateway, "topic leave den --forget-admin-key").await;
    restore_in_place(&mut gateway, &file).await;
    let gateway = gateway.restart().await;
    becomes(&gateway, &[secret]).await;
    assert_eq!(json_of(&gateway, "topic members den").await["is_admin"], true);
}
