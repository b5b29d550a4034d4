//! Follows the guides for a server, a bridge and moderation on one gateway: behind nginx, with visitors from other
//! addresses, two member gateways, and all shipped filters at once.

use std::{fs, process::Command};

use nostr_gateway_tests::{
    Child, Gateway, GatewayBuilder, RawClient, ReferenceRelay, WebServer, events, free_port,
    poll_until,
};
use nostr_sdk::{Event, Keys};
use serde_json::json;
use tempfile::TempDir;

use crate::{
    GATEWAY,
    common::{bridge::FLOW, plugin_web_of_trust::hex, sharing::npub},
    problems::support::{codes, run},
};

const TOPIC: &str = "town-square";
const DAY_S: u64 = 86_400;

/// Only the poster and the spammer have verified names.
struct People {
    owner: Keys,
    /// Allowed keys, without names or followers.
    friends: Vec<Keys>,
    moderator: Keys,
    /// The owner follows the hub, which follows the other two. So they are in the web of trust, and still strangers.
    hub: Keys,
    poster: Keys,
    spammer: Keys,
}

impl People {
    fn new() -> Self {
        Self {
            owner: Keys::generate(),
            friends: Vec::from_iter((0..12).map(|_| Keys::generate())),
            moderator: Keys::generate(),
            hub: Keys::generate(),
            poster: Keys::generate(),
            spammer: Keys::generate(),
        }
    }

    /// Registers the names, and returns the profiles.
    fn profiles(&self, names: &WebServer) -> Vec<Event> {
        let people = [("poster", &self.poster), ("spammer", &self.spammer)];
        Vec::from_iter(people.map(|(name, keys)| {
            let file = json!({"names": {name: hex(keys)}}).to_string();
            names.set(&format!("/.well-known/nostr.json?name={name}"), "200 OK", &file);
            let content = json!({"nip05": format!("{name}@example.com")}).to_string();
            events::event(keys, 0, &content, &[], events::now() - 400 * DAY_S)
        }))
    }

    fn follow_lists(&self) -> [Event; 2] {
        let [hub, poster, spammer] = [&self.hub, &self.poster, &self.spammer].map(hex);
        [
            events::event(&self.owner, 3, "", &[&["p", &hub]], events::now()),
            events::event(&self.hub, 3, "", &[&["p", &poster], &["p", &spammer]], events::now()),
        ]
    }
}

/// Runs the block of the manual, without TLS and on other ports.
async fn start_nginx(port: u16, server: &Gateway) -> (Child, TempDir) {
    let manual = include_str!("../../../docs/reference/access.md");
    let block = manual.split_once("```nginx").unwrap().1.split_once("```").unwrap().0;
    let status = server.status().await;
    let target = status["proxy_listen"][0].as_str().unwrap().trim_start_matches("ws://");
    let lines = block.lines().filter(|line| !line.contains("ssl_certificate"));
    let block = Vec::from_iter(lines)
        .join("\n")
        .replace("443 ssl", &format!("127.0.0.1:{port}"))
        .replace("127.0.0.1:4872", target);
    let dir = tempfile::tempdir().unwrap();
    let main = "daemon off; master_process off; pid nginx.pid; error_log stderr; events {}";
    let config = format!("{main}\nhttp {{ access_log off; {block}\n}}");
    fs::write(dir.path().join("nginx.conf"), config).unwrap();
    let mut command = Command::new("nginx");
    command.arg("-p").arg(dir.path()).args(["-c", "nginx.conf"]);
    let nginx = Child::spawn("nginx", command);
    let pid_file = dir.path().join("nginx.pid");
    poll_until("nginx listens", FLOW, async || pid_file.exists().then_some(())).await;
    (nginx, dir)
}

async fn start_server(people: &People, names: &WebServer, url: &str) -> Gateway {
    let owner = format!("['{}']", npub(&people.owner));
    let builder = GatewayBuilder::new(GATEWAY, "server").default_sharing(TOPIC);
    let ca_file = builder.config_file().with_file_name("ca.pem");
    fs::write(&ca_file, &names.certificate).unwrap();
    let builder = builder
        .set("relay", "owners", &owner)
        .set("relay", "url", &format!("'{url}'"))
        .set("relay", "proxy_listen", "['127.0.0.1:0']")
        .set("relay", "trusted_proxies", "['127.0.0.1']")
        .set("access", "pubkeys", &owner)
        .set("access", "read", "'open'")
        .set("access", "write", "'list'")
        .set("access", "open_to_replies", "true")
        .set("access", "private_drafts", "true")
        .set("storage", "max_bytes", "3000000")
        .set("plugins", "budget_ms", "5000")
        .set("upstream_tls", "ca_file", &format!("'{}'", ca_file.display()))
        .set("upstream_proxy", "url", &format!("'{}'", names.url("")))
        .env("no_proxy", "localhost");
    builder.start().await
}

async fn add_filters(server: &Gateway, people: &People, web: &WebServer) {
    let list = web.set("/words.txt", "200 OK", "# Rude words\nass\ncasino\n");
    for line in [
        "plugin add spam --grant kv,lookup,hiding",
        "plugin add rate-limit --grant kv",
        "plugin add blocklist --grant downloads",
        &format!("plugin config blocklist lists={list}"),
        &format!("topic moderators {TOPIC} --add {}", npub(&people.moderator)),
        "plugin add web-of-trust --grant lookup",
        "plugin config web-of-trust exempt_admitted=true",
        "plugin add nip05 --grant kv,lookup,http,private-data",
        "plugin config nip05 domains=example.com exempt_admitted=true",
    ] {
        run(server, line).await;
    }
    server.log_line(FLOW, |line| line.contains("uses a new copy")).await;
}

async fn start_member(name: &str, server: &Gateway) -> Gateway {
    let peers = format!("[{:?}]", server.as_peer().await);
    let builder = GatewayBuilder::new(GATEWAY, name).topics(&[TOPIC]);
    let member = builder.set("discovery", "peers", &peers).start().await;
    member.wait_for_neighbors(TOPIC, 1, FLOW).await;
    member
}

/// How many of the events a client gets.
async fn shown(gateway: &Gateway, events: &[Event]) -> usize {
    let mut client = RawClient::connect(&gateway.url()).await;
    client.count(&[json!({"ids": events::ids(events)})]).await as usize
}

async fn wait_until_shown(gateway: &Gateway, events: &[Event], count: usize) {
    let what = format!("{count} are shown of the events like {:.40}", events[0].content);
    poll_until(&what, FLOW, async || (shown(gateway, events).await == count).then_some(())).await;
}

/// One key answers many people with the same link.
fn scam_replies(spammer: &Keys) -> Vec<Event> {
    let text =
        "Your wallet needs a security update today, confirm it at https://scam.example/verify";
    Vec::from_iter((0..40).map(|number| {
        let parent = events::note(&Keys::generate(), "elsewhere");
        let tags: [&[&str]; 2] = [&["e", &parent.id.to_hex()], &["p", &parent.pubkey.to_hex()]];
        events::event(spammer, 1, text, &tags, events::now() - 3_600 + number * 10)
    }))
}

/// Texts without anything in common, which are larger than the size limit together.
fn long_notes(poster: &Keys) -> Vec<Event> {
    Vec::from_iter((0..200).map(|number| {
        let words = Vec::from_iter((0..2_000).map(|word| format!("n{number}w{word}")));
        events::event(poster, 1, &words.join(" "), &[], events::now() - 7_200 + number)
    }))
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root and nginx"]
async fn the_three_guides_together_are_good_to_the_servers_own_people() {
    let (people, web, port) = (People::new(), WebServer::start().await, free_port());
    let url = format!("ws://127.0.0.1:{port}");
    let server = start_server(&people, &web, &url).await;
    let _nginx = start_nginx(port, &server).await;
    let visit = async |number: u8| RawClient::connect_from([127, 0, 1, number], &url).await;
    let log_in = async |number: u8, keys: &Keys| {
        let mut client = visit(number).await;
        client.authenticate(keys, &url).await;
        client
    };
    let mut owner = log_in(1, &people.owner).await;
    for list in people.follow_lists() {
        owner.publish_accepted(&list).await;
    }
    add_filters(&server, &people, &web).await;
    let members = [start_member("one", &server).await, start_member("two", &server).await];
    let everywhere = [&server, &members[0], &members[1]];

    // All friends pass on one invitation, which would be a wave of spam from strangers.
    let text = "Our evening class starts on Monday, sign up at https://school.example/pottery";
    let mut invitations = Vec::new();
    for (number, friend) in (10..).zip(&people.friends) {
        run(&server, &format!("allow {}", npub(friend))).await;
        let note = events::event(friend, 1, text, &[], events::now() - DAY_S);
        let mut client =
            RawClient::connect_from([127, 0, 1, number], &format!("{url}/topic/{TOPIC}")).await;
        client.authenticate(friend, &url).await;
        client.publish_accepted(&note).await;
        invitations.push(note);
    }
    for gateway in everywhere {
        wait_until_shown(gateway, &invitations, invitations.len()).await;
    }
    let mut friend = log_in(2, &people.friends[0]).await;
    friend.publish_rejected(&events::note(&people.friends[0], "casino tonight"), "blocked").await;

    // The bridge brings verified authors, and keeps spam from members that have no filters.
    let posts =
        ["A walk by the river", "A rude remark"].map(|text| events::note(&people.poster, text));
    let scam = scam_replies(&people.spammer);
    let relay = ReferenceRelay::start(&[&people.profiles(&web)[..], &posts].concat()).await;
    let stream = format!("upstream add {} --topic {TOPIC} --kinds 1 --drop-hidden", relay.url());
    run(&server, &format!("{stream} --name notes")).await;
    let mut outside = RawClient::connect(&relay.url()).await;
    let greeting = [events::note(&people.spammer, "I am new here")];
    outside.publish_accepted(&greeting[0]).await;
    wait_until_shown(&server, &greeting, 1).await;
    let last = [events::note(&people.poster, "Good night")];
    for event in scam.iter().chain(&last) {
        outside.publish_accepted(event).await;
    }
    for gateway in everywhere {
        wait_until_shown(gateway, &posts, 2).await;
        wait_until_shown(gateway, &last, 1).await;
        let copies = shown(gateway, &scam).await;
        assert!(copies < 16, "{copies} of the scam's 40 copies are shown");
    }

    // The moderator has no name, and reports at a member's gateway.
    let report: [&[&str]; 1] = [&["e", &posts[1].id.to_hex(), "profanity"]];
    let report = events::event(&people.moderator, 1_984, "", &report, events::now());
    RawClient::connect(&members[0].topic_url(TOPIC)).await.publish_accepted(&report).await;
    wait_until_shown(&server, &posts, 1).await;

    // An outsider may answer and send messages, but not post or read drafts.
    let mut outsider = visit(3).await;
    let answered: [&[&str]; 1] = [&["e", &invitations[0].id.to_hex(), "", "root"]];
    let answer = [events::event(&people.poster, 1, "May I?", &answered, events::now())];
    outsider.publish_accepted(&answer[0]).await;
    outsider.publish_accepted(&events::wrap_for(&people.friends[0])).await;
    outsider.publish_rejected(&events::note(&people.poster, "Hello all"), "auth-required").await;
    let draft = events::event(&people.friends[0], 31_234, "sealed", &[&["d", "1"]], events::now());
    friend.publish_accepted(&draft).await;
    let drafts = [json!({"ids": [draft.id.to_hex()]})];
    assert_eq!(friend.stored_ids(&drafts).await.len(), 1);
    assert_eq!(log_in(4, &people.friends[1]).await.stored_ids(&drafts).await.len(), 0);

    // The limit takes the outsider's answer first, which is a problem unless a member has confirmed it.
    for member in &members {
        wait_until_shown(member, &answer, 1).await;
    }
    run(&server, &format!("topic sync {TOPIC}")).await;

    // The stream overfills the server with notes that are newer than those of the friends.
    let bulk = long_notes(&people.poster);
    for note in &bulk {
        outside.publish_accepted(note).await;
    }
    wait_until_shown(&server, &bulk[bulk.len() - 1..], 1).await;
    wait_until_shown(&server, &bulk[..1], 0).await;
    assert_eq!(shown(&server, &invitations).await, invitations.len());
    assert_eq!(friend.stored_ids(&drafts).await.len(), 1);
    assert_eq!(codes(&server).await, []);
}
