//! Tests replays of recorded rotations by a member, a former member and an outsider. They must change neither
//! the state of a gateway nor whom it serves.

use std::time::Duration;

use nostr_gateway::protocol::private::{
    message::{Message, Position},
    roster::{RosterHash, RosterPosition},
};
use nostr_gateway_tests::{Gateway, poll_until};
use serde_json::Value;

use crate::{
    private_topics::{
        becomes, epoch, held, home, invite, joined, notes, publish, reaches_epoch, show,
    },
    protocol_node::{Answer, Member, Node, ReceivedData, Rotation, ask, asks_by_name, framed},
};

const SOON: Duration = Duration::from_secs(60);

/// Everything that a rotation could change: epochs, members, invites and events.
async fn state(gateway: &Gateway) -> (Value, Vec<String>) {
    (show(gateway).await["private"].clone(), held(gateway).await)
}

async fn rotate(gateway: &Gateway, topic: &str, arguments: &[&str]) {
    let command = [&["topic", "rotate", topic, "--grace", "0s"], arguments].concat();
    gateway.command(&command).await.assert_success();
}

/// A position that claims to be newer, so that the gateway requests a handover.
fn far_ahead() -> Position {
    let place = RosterPosition { epoch: 99, revision: 0 };
    Position { place, hash: RosterHash([9; 32]), locator: Vec::new(), admission: None }
}

/// The answer for an unknown topic.
async fn unknown(member: &Member, gateway: &Gateway) -> Answer {
    let connection = member.node.connect(gateway).await;
    let unknown_hello = Message::Hello { tag: [9; 16], admission: None };
    let answer = ask(&connection, &framed(&unknown_hello), true).await;
    connection.close(0_u32.into(), b"");
    answer
}

/// Sends rotations to a gateway as a non-member, with and without a hello that names the topic.
async fn says_from_outside(
    loot: &mut ReceivedData,
    who: &str,
    outsider: &Member,
    gateway: &Gateway,
    rotations: &[&Rotation],
) {
    let nothing = unknown(outsider, gateway).await;
    let connection = outsider.node.connect(gateway).await;
    for (n, rotation) in rotations.iter().enumerate() {
        let answer = outsider.replays(&connection, far_ahead(), &rotation.0).await;
        assert_eq!(
            answer, nothing,
            "{who}, rotation {n}: the answer reveals that the topic exists"
        );
        loot.take(format!("{who}, rotation {n}"), answer.0);
        let alone = ask(&connection, &rotation.0, true).await;
        loot.take(format!("{who}, rotation {n} by itself"), alone.0);
    }
    connection.close(0_u32.into(), b"");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replayed_rotation_has_no_effect() {
    let a = home(None).await;
    let text = invite(&a, false).await;
    let mut b = joined("B", None, &text).await;
    let mut all = notes(3, "before");
    publish(&a, &all).await;
    becomes(&b, &all).await;

    // Two test nodes are members and record every rotation, until one of them is excluded.
    let mut member = Member::invited(&text, &[&a, &b]).await;
    let mut former = Member::invited(&text, &[&a, &b]).await;
    member.meets(&a).await;
    former.meets(&a).await;
    let first = member.rotation();
    rotate(&a, "den", &[]).await;
    reaches_epoch(&b, 2).await;
    member.meets(&a).await;
    former.meets(&a).await;
    let (second, last_of_former) = (member.rotation(), former.rotation());
    former.is_served(&b, &all[0]).await;
    let left_out = former.node.endpoint.id().to_string();
    rotate(&a, "den", &["--exclude", &left_out]).await;
    reaches_epoch(&b, 3).await;
    member.meets(&a).await;
    let third = member.rotation();
    let secret = notes(2, "for those who are left");
    publish(&a, &secret).await;
    all.extend(secret.iter().cloned());
    becomes(&b, &all).await;
    assert_eq!([&first, &second, &third].map(Rotation::epoch), [1, 2, 3]);
    assert_eq!(last_of_former.epoch(), 2);
    // The outsider has the state of the former member, but another identity.
    let outsider = Member {
        node: Node::new(&[&a, &b]).await,
        epochs: former.epochs.clone(),
        recorded: Vec::new(),
    };

    // A rotation of another topic on the same gateway, with a higher epoch.
    a.command(&["topic", "create", "loft", "--private"]).await.assert_success();
    let made = a.command(&["topic", "invite", "loft"]).await;
    made.assert_success();
    let mut elsewhere = Member::invited(made.stdout.trim(), &[&a]).await;
    for _ in 0..4 {
        rotate(&a, "loft", &[]).await;
    }
    elsewhere.meets(&a).await;
    let of_another = elsewhere.rotation();
    assert_eq!(of_another.epoch(), 5);

    let mut loot = ReceivedData::default();
    let old = [
        ("the first", &first),
        ("the second", &second),
        ("the newest", &third),
        ("of another topic", &of_another),
    ];
    for (name, gateway) in [("A", &a), ("B", &b)] {
        let before = state(gateway).await;
        assert_eq!(before.0["epoch"], 3);
        let unanswered = unknown(&member, gateway).await.1;
        let connection = member.node.connect(gateway).await;
        for (what, rotation) in old {
            // Sent when the gateway expects a handover, and when it expects a proof.
            for (when, position) in [("ahead", far_ahead()), ("level", member.epochs.position())] {
                let (got, end) = member.replays(&connection, position, &rotation.0).await;
                assert_eq!(end, unanswered, "{what}, {when}, at {name}");
                loot.take(format!("member, {what}, {when}, at {name}"), got);
            }
        }
        connection.close(0_u32.into(), b"");
        let stolen = [&last_of_former, &third];
        for (who, outsider) in [("former member", &former), ("outsider", &outsider)] {
            let who = format!("{who} at {name}");
            says_from_outside(&mut loot, &who, outsider, gateway, &stolen).await;
            asks_by_name(&mut loot, &outsider.node, &who, gateway, &secret[0]).await;
        }
        assert_eq!(state(gateway).await, before, "{name}");
        member.is_served(gateway, &secret[0]).await;
    }

    // B misses two rotations, and A is paused when B returns: now there is a rotation that is new for B.
    b.sigkill().await;
    rotate(&a, "den", &[]).await;
    rotate(&a, "den", &[]).await;
    member.meets(&a).await;
    let newest = member.rotation();
    assert_eq!((newest.epoch(), newest.decoded().unwrap().headers.len()), (5, 1));
    a.signal("STOP");
    let b = b.restart().await;
    let before = state(&b).await;
    assert_eq!(before.0["epoch"], 3);
    for (who, outsider) in [("former member", &former), ("outsider", &outsider)] {
        let who = format!("{who} at B, which is behind");
        says_from_outside(&mut loot, &who, outsider, &b, &[&last_of_former, &newest]).await;
    }
    let unanswered = unknown(&member, &b).await.1;
    let connection = member.node.connect(&b).await;
    let (mut tried, mut got) = (0, Vec::new());
    for changed in newest.changed() {
        let answer = member.replays(&connection, member.epochs.position(), &changed.0).await;
        assert_eq!(answer.1, unanswered, "change {tried}");
        got.extend(answer.0);
        tried += 1;
    }
    loot.take(format!("member, {tried} rotations with one byte changed"), got);
    assert!(tried > 300, "nearly every byte can be changed: {tried}");
    for (what, rotation) in old {
        let answer = member.replays(&connection, far_ahead(), &rotation.0).await;
        loot.take(format!("member, {what}, at B, which is behind"), answer.0);
    }
    // Rosters only advance, so an accepted rotation would be visible now.
    assert_eq!(state(&b).await, before);
    loot.is_nothing();

    // The unchanged rotation is accepted from a member; the others differed by one byte.
    member.replays(&connection, member.epochs.position(), &newest.0).await;
    connection.close(0_u32.into(), b"");
    reaches_epoch(&b, 5).await;
    a.signal("CONT");
    let more = notes(2, "it goes on");
    publish(&b, &more).await;
    all.extend(more.iter().cloned());
    becomes(&a, &all).await;
    let mut loot = ReceivedData::default();
    for (name, gateway) in [("A", &a), ("B", &b)] {
        member.is_served(gateway, &more[0]).await;
        says_from_outside(
            &mut loot,
            &format!("former member, at {name}"),
            &former,
            gateway,
            &[&newest],
        )
        .await;
        poll_until("the gateway still publishes in the newest epoch", SOON, async || {
            (epoch(gateway).await == 5).then_some(())
        })
        .await;
    }
    loot.is_nothing();
}
