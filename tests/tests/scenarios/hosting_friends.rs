//! Tests what listed keys, outsiders and the visitors of a tunnel may do, and how their events count.

use nostr_gateway_tests::{Gateway, GatewayBuilder, RawClient, events, poll_until};
use nostr_sdk::{Event, Keys};
use serde_json::json;

use crate::{
    common::{
        plugin_web_of_trust::{SOON, hex},
        sharing::{builder, npub},
    },
    plugin_review::with_plugin,
    private_people::run,
};

const URL: &str = "wss://relay.example.org";

/// A gateway behind a tunnel, on which these keys may write.
pub fn for_friends(friends: &[&Keys]) -> GatewayBuilder {
    let listed = Vec::from_iter(friends.iter().map(|keys| npub(keys)));
    builder("A")
        .set("relay", "url", &format!("'{URL}'"))
        .set("relay", "proxy_listen", "['127.0.0.1:0']")
        .set("access", "read", "'open'")
        .set("access", "write", "'list'")
        .set("access", "pubkeys", &format!("{listed:?}"))
}

async fn visitor(gateway: &Gateway) -> RawClient {
    let status = gateway.status().await;
    let address = status["proxy_listen"][0].as_str().unwrap().trim_start_matches("ws://");
    RawClient::connect(&format!("ws://{address}")).await
}

pub async fn visitor_as(gateway: &Gateway, keys: &Keys) -> RawClient {
    let mut client = visitor(gateway).await;
    client.authenticate(keys, URL).await;
    client
}

fn answer(keys: &Keys, kind: u16, target: &Event) -> Event {
    events::event(keys, kind, "+", &[&["e", &target.id.to_hex()]], events::now())
}

/// The budget in which a stored event counts; `None` if it is kept.
fn budget_of(gateway: &Gateway, event: &Event) -> Option<&'static str> {
    let database = rusqlite::Connection::open(gateway.data_dir().join("gateway.db")).unwrap();
    let sql = "SELECT pool FROM events LEFT JOIN accounts USING (account) WHERE id = ?1";
    let pool: Option<u8> =
        database.query_row(sql, [event.id.as_bytes()], |row| row.get(0)).unwrap();
    pool.map(|pool| ["strangers", "known", "messages", "clients", "remote"][usize::from(pool)])
}

#[tokio::test(flavor = "multi_thread")]
async fn outsiders_reach_only_listed_keys_and_count_in_budgets() {
    let [friend, stranger, other] = [(); 3].map(|()| Keys::generate());
    let mut gateway = for_friends(&[&friend]).start().await;
    run(&gateway, "topic create den --private").await;
    let [note, secret] = ["hello", "secret"].map(|text| events::note(&friend, text));
    let foreign = events::note(&other, "copied by the friend");
    let mut client = visitor_as(&gateway, &friend).await;
    client.publish_accepted(&note).await;
    client.publish_accepted(&foreign).await;
    let mut local = RawClient::connect(&gateway.topic_url("den")).await;
    local.authenticate(&friend, URL).await;
    local.publish_accepted(&secret).await;
    let (reply, message) = (answer(&stranger, 1, &note), events::wrap_for(&friend));
    for event in [&reply, &message] {
        visitor(&gateway).await.publish_rejected(event, "auth-required").await;
    }

    gateway.interrupt().await;
    let gateway = gateway.restart_with(|old| old.set("access", "open_to_replies", "true")).await;
    let mut outsider = visitor(&gateway).await;
    for event in [&reply, &message] {
        outsider.publish_accepted(event).await;
    }
    assert_eq!(budget_of(&gateway, &note), None);
    assert_eq!(budget_of(&gateway, &reply), Some("clients"));
    assert_eq!(budget_of(&gateway, &message), Some("messages"));
    for kind in [1_018, 1_244, 9_321, 9_802, 31_925] {
        let event = answer(&stranger, kind, &note);
        outsider.publish_accepted(&event).await;
        assert_eq!(budget_of(&gateway, &event), Some("clients"), "{kind}");
        outsider.publish_rejected(&answer(&stranger, kind, &foreign), "auth-required").await;
    }

    let both: [&[&str]; 2] = [&["p", &hex(&friend)], &["p", &hex(&other)]];
    for refused in [
        events::note(&stranger, "a note of my own"),
        events::event(&stranger, 1, "a mention", &both[..1], events::now()),
        events::event(&stranger, 1_059, "for two", &both, events::now()),
        events::wrap_for(&other),
        answer(&friend, 1, &note),
        answer(&stranger, 1, &foreign),
        answer(&stranger, 1, &secret),
        answer(&other, 7, &reply),
        answer(&stranger, 30_023, &note),
        answer(&stranger, 5, &note),
    ] {
        outsider.publish_rejected(&refused, "auth-required").await;
    }
    outsider.publish_accepted(&answer(&stranger, 5, &reply)).await;
    assert_eq!(outsider.count(&[json!({"ids": [reply.id.to_hex()]})]).await, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_visitor_of_a_tunnel_is_a_stranger_until_it_is_allowed() {
    let (gateway, author) = (for_friends(&[]).open_access().start().await, Keys::generate());
    let [first, second] = ["first", "second"].map(|text| events::note(&author, text));
    visitor(&gateway).await.publish_accepted(&first).await;
    // Its sharing is deferred, and the connection is gone by then.
    poll_until("it is shared", SOON, async || {
        let place = gateway.command(&["where", &first.id.to_hex(), "--json"]).await.json();
        (place["audience"] == "public").then_some(())
    })
    .await;
    visitor(&gateway).await.publish_accepted(&second).await;
    for note in [&first, &second] {
        assert_eq!(budget_of(&gateway, note), Some("remote"));
    }

    run(&gateway, &format!("allow {}", npub(&author))).await;
    poll_until("it is kept", SOON, async || budget_of(&gateway, &first).is_none().then_some(()))
        .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn commands_say_if_an_owner_or_moderator_cannot_write() {
    let (listed, other) = (Keys::generate(), Keys::generate());
    let gateway = for_friends(&[&listed]).start().await;
    let add = async |keys: &Keys| run(&gateway, &format!("owner add {}", npub(keys))).await;
    assert!(!add(&listed).await.contains("cannot write"));
    assert!(add(&other).await.contains(&format!("nostr-gateway allow {}", npub(&other))));

    let choose = async |keys: &Keys| {
        run(&gateway, &format!("topic moderators town --add {}", npub(keys))).await
    };
    assert!(!choose(&listed).await.contains("cannot write"));
    assert!(choose(&other).await.ends_with(&format!("`allow` them:\n  {}", npub(&other))));
}

#[tokio::test(flavor = "multi_thread")]
async fn the_gift_wraps_of_an_admitted_client_need_no_quota() {
    let [owner, friend] = [(); 2].map(|()| Keys::generate());
    let config = "exempt_admitted = true\nexempt_kinds = []";
    let builder = for_friends(&[&friend]).open_access().store_undeliverable();
    let gateway = builder.install_shipped_plugin("web-of-trust", config, &["lookup"]).start().await;
    gateway.add_owner(&owner).await;
    let follows = events::event(&owner, 3, "", &[&["p", &hex(&owner)]], events::now());
    RawClient::connect(&gateway.url()).await.publish_accepted(&follows).await;
    let is_refused = async || {
        (!visitor(&gateway).await.publish(&events::wrap_for(&friend)).await.0).then_some(())
    };
    poll_until("the web is loaded", SOON, is_refused).await;
    visitor_as(&gateway, &friend).await.publish_accepted(&events::wrap_for(&friend)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_approval_makes_no_visitor_a_local_user() {
    let builder = with_plugin("").default_sharing("town").open_access();
    let builder = builder.set("relay", "url", &format!("'{URL}'"));
    let gateway = builder.set("relay", "proxy_listen", "['127.0.0.1:0']").start().await;
    let author = Keys::generate();
    let [held, later] = ["hold this", "later"].map(|text| events::note(&author, text));
    let mut client = visitor_as(&gateway, &author).await;
    client.publish_rejected(&held, "blocked").await;
    run(&gateway, &format!("review approve {}", held.id)).await;
    client.publish_accepted(&later).await;
    assert_eq!(budget_of(&gateway, &later), Some("remote"));
}

#[tokio::test(flavor = "multi_thread")]
async fn an_outsider_deletes_its_own_answer_while_that_is_held() {
    let (friend, outsider) = (Keys::generate(), Keys::generate());
    let gateway = with_plugin("")
        .default_sharing("town")
        .set("relay", "url", &format!("'{URL}'"))
        .set("relay", "proxy_listen", "['127.0.0.1:0']")
        .set("access", "read", "'open'")
        .set("access", "write", "'list'")
        .set("access", "pubkeys", &format!("[{:?}]", npub(&friend)))
        .set("access", "open_to_replies", "true")
        .start()
        .await;
    let note = events::note(&friend, "a question");
    visitor_as(&gateway, &friend).await.publish_accepted(&note).await;
    let reply =
        events::event(&outsider, 1, "hold this", &[&["e", &note.id.to_hex()]], events::now());
    let mut client = visitor(&gateway).await;
    client.publish_rejected(&reply, "blocked").await;

    client.publish_rejected(&answer(&Keys::generate(), 5, &reply), "auth-required").await;
    client.publish_accepted(&answer(&outsider, 5, &reply)).await;
    assert!(!run(&gateway, "review list").await.contains(&reply.id.to_hex()));
}
