//! Tests which files the clients of replicas can download.

use nostr_gateway_tests::{RawClient, events};
use nostr_sdk::Keys;

use super::{VISITOR, add, replica, run, start_first, wait_until_served, with_released_settings};
use crate::files::File;

#[tokio::test(flavor = "multi_thread")]
async fn a_file_is_shared_only_by_a_note_that_is_sent_or_routed_to_the_topic() {
    for is_routed in [false, true] {
        let machine = if is_routed { with_released_settings } else { replica };
        let first = start_first(machine("first")).await;
        let second = add(&first, machine("second")).await;
        let author = Keys::generate();

        // The answer follows this note into its topic, whatever the routes say.
        let parent = events::note(&author, "parent");
        for gateway in [&first, &second] {
            run(gateway, &["topic", "join", "dogs"]).await;
        }
        RawClient::connect(&first.topic_url("dogs")).await.publish_accepted(&parent).await;

        let in_public = File::picture("a");
        assert_eq!(in_public.upload(&first, &author, &[]).await.status, 200);
        let link = format!("https://relay.example.org/{}.gif", in_public.hash);
        let note = events::event(&author, 1, &link, &[&["e", &parent.id.to_hex()]], events::now());
        RawClient::connect(&first.url()).await.publish_accepted(&note).await;
        wait_until_served(&second.url(), &note, true).await;

        let in_topic = File::picture("b");
        in_topic.share(&first, &author, "replicas").await;

        for gateway in [&first, &second] {
            in_topic.wait_until_served(gateway, &[VISITOR]).await;
            if is_routed {
                in_public.wait_until_served(gateway, &[VISITOR]).await;
            } else {
                in_public.assert_unknown(gateway, &[VISITOR]).await;
            }
        }
    }
}
