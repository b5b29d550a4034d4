//! The steps of the demo. Each acts as a user would, waits for the effect, and returns a sentence about it.

use std::{io, path::Path};

use anyhow::{Context, bail, ensure};
use nostr_sdk::{Event, EventBuilder, Keys};
use serde_json::Value;

use super::{
    client,
    gateway::{Gateway, POLL_INTERVAL, Transcript},
};
use crate::private_dht::PrivateDht;

pub(super) struct Demo {
    a: Gateway,
    b: Gateway,
    c: Gateway,
    /// Stands for a public relay: a gateway without topics.
    relay: Gateway,
    author: Keys,
    pub transcript: Transcript,
}

impl Demo {
    pub fn new(folder: &Path, dht: &PrivateDht) -> io::Result<Self> {
        let transcript = Transcript::default();
        Ok(Self {
            a: Gateway::new("A", &["town"], folder, dht, transcript.clone())?,
            b: Gateway::new("B", &["town"], folder, dht, transcript.clone())?,
            c: Gateway::new("C", &["town"], folder, dht, transcript.clone())?,
            // Users do not start the relay that they bridge, so its commands are not shown.
            relay: Gateway::new("relay", &[], folder, dht, Transcript::default())?,
            author: Keys::generate(),
            transcript,
        })
    }

    /// The gateways have no mDNS and no list of peers, so only the DHT can bring them together.
    pub async fn discover(&mut self) -> anyhow::Result<String> {
        for gateway in [&mut self.a, &mut self.b, &mut self.c] {
            gateway.start("run --topic town").await?;
        }

        for gateway in [&self.a, &self.b, &self.c] {
            gateway.wait_for_topic("town", has_neighbor).await?;
        }
        Ok("A, B and C found each other in the DHT, by their public topic's name".to_owned())
    }

    pub async fn bridge(&mut self) -> anyhow::Result<String> {
        self.relay.start("run").await?;
        let relay = &self.relay.url;
        let note = self.publish(relay, "Hello from the relay").await?;

        self.a.run(&format!("upstream add {relay} --topic town --history 1d")).await?;
        receive(&note, "town", &[&self.a, &self.b, &self.c]).await?;
        Ok("A copied a note from the relay into the topic, and B and C got it".to_owned())
    }

    pub async fn gossip(&mut self) -> anyhow::Result<String> {
        let note = self.publish(&self.b.topic_url("town"), "Hello from B").await?;
        receive(&note, "town", &[&self.a, &self.c]).await?;
        Ok("A client's note went from B to A and C".to_owned())
    }

    pub async fn filter(&mut self) -> anyhow::Result<String> {
        self.b.run("plugin add blocklist").await?;
        self.b.run("plugin config blocklist words=casino").await?;

        let url = self.b.topic_url("town");
        let spam = self.sign(&url, "Win at my casino")?;
        let reason = client::publish(&url, &spam).await?.context("B has accepted the spam")?;
        // A plugin that fails refuses events, too.
        ensure!(reason.starts_with("blocked:"), "B has refused the spam by mistake: {reason}");
        Ok(format!("A WebAssembly plugin refused spam: {reason:?}"))
    }

    pub async fn catch_up(&mut self) -> anyhow::Result<String> {
        self.c.stop().await?;
        let note = self.publish(&self.b.topic_url("town"), "While C was off").await?;

        self.c.start("run --topic town").await?;
        receive(&note, "town", &[&self.c]).await?;
        Ok("C was stopped, and fetched the note that it had missed".to_owned())
    }

    pub async fn rotate(&mut self) -> anyhow::Result<String> {
        self.a.run("topic create den --private").await?;
        let invite = self.a.run("topic invite den").await?;
        self.b.record("topic join INVITE");
        self.b.output(&format!("topic join {invite}")).await?;
        let old = epoch(&self.b.wait_for_topic("den", has_neighbor).await?);

        self.a.run("plugin add rotate-by-age").await?;
        self.a.run("plugin config rotate-by-age max_age=3").await?;
        let wait = "wait for the plugin's turn (plugins.rotation_check_s: here 1, by default 60)";
        self.transcript.borrow_mut().push(wait.to_owned());
        let new = epoch(&self.b.wait_for_topic("den", |den| epoch(den) > old).await?);
        // Otherwise the secret would change every three seconds while the user tries the gateways.
        self.a.run("plugin disable rotate-by-age").await?;

        let note = self.publish(&self.a.topic_url("den"), "Only for members").await?;
        receive(&note, "den", &[&self.b]).await?;
        Ok(format!("A plugin changed a private topic's secret; B reads on in epoch {new}"))
    }

    /// Says how to use the running gateways.
    pub async fn invitation(&self) -> anyhow::Result<String> {
        let mut text = "\nPoint a Nostr client at one gateway, and watch another:\n".to_owned();
        for gateway in [&self.a, &self.b, &self.c] {
            text += &format!("  {}  {}\n", gateway.name, gateway.topic_url("town"));
        }

        let link = self.a.output("open --print").await?;
        text += &format!("The page of A, with a link that signs you in once:\n  {link}\n");
        text += "For a new link, or with any other command in place of open:\n";
        text += &format!("  nostr-gateway {} open\n", self.a.flags());
        text += "\nCtrl-C stops the gateways, and deletes their data.\n";
        text += "Then `nostr-gateway run` starts your own.\n";
        Ok(text)
    }

    /// Waits until a gateway has ended by itself.
    pub async fn wait_for_exit(&mut self) {
        while self.gateways().into_iter().all(|gateway| gateway.exit_status().is_none()) {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    pub fn diagnosis(&mut self) -> String {
        self.gateways().map(Gateway::diagnosis).concat()
    }

    pub async fn kill_gateways(&mut self) {
        for gateway in self.gateways() {
            gateway.kill().await;
        }
    }

    fn gateways(&mut self) -> [&mut Gateway; 4] {
        [&mut self.a, &mut self.b, &mut self.c, &mut self.relay]
    }

    /// Publishes a note that must be accepted.
    async fn publish(&self, url: &str, text: &str) -> anyhow::Result<Event> {
        let note = self.sign(url, text)?;
        match client::publish(url, &note).await? {
            None => Ok(note),
            Some(reason) => bail!("{url} has refused the note: {reason}"),
        }
    }

    /// Signs a note that is about to be published at this URL, and adds that to the transcript.
    fn sign(&self, url: &str, text: &str) -> anyhow::Result<Event> {
        self.transcript.borrow_mut().push(format!("client: publish {text:?} at {url}"));
        Ok(EventBuilder::text_note(text).sign_with_keys(&self.author)?)
    }
}

/// Waits until a client reads the note in a topic of each gateway.
async fn receive(note: &Event, topic: &str, gateways: &[&Gateway]) -> anyhow::Result<()> {
    for gateway in gateways {
        client::receive(&gateway.topic_url(topic), note).await?;
    }
    Ok(())
}

fn has_neighbor(shown: &Value) -> bool {
    shown["topic"]["neighbors"].get(0).is_some()
}

fn epoch(shown: &Value) -> u64 {
    shown["private"]["epoch"].as_u64().unwrap_or_default()
}
