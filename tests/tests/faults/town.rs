//! Two gateways in one public and one private topic, with clients and commands that are active when one
//! gateway is killed.

use std::{fs, path::PathBuf, time::Duration};

use futures_util::future::join_all;
use nostr_gateway_tests::{Gateway, GatewayBuilder, RawClient, events, poll_until};
use nostr_sdk::Event;
use serde_json::json;
use tempfile::TempDir;
use tokio::time::sleep;

use crate::{
    GATEWAY,
    clients::{Author, assert_served},
    ledger::{Accepted, Ids, Ledger},
    random::Random,
    tables,
};

const SOON: Duration = Duration::from_secs(90);
const PUBLISHERS: usize = 4;
const IMPORTED: usize = 150;

/// Gateway `a` is killed repeatedly; `b` runs all the time.
pub struct Town {
    pub a: GatewayBuilder,
    b: Gateway,
    pub ledger: Ledger,
    /// The events accepted by `a` and by `b`.
    pub accepted: [Accepted; 2],
    /// Authors that publish at `a`, one that publishes at `b`, and one whose events are imported.
    authors: Vec<Author>,
    /// The endpoint id of `a`.
    endpoint: String,
    rotations: Rotations,
    /// Folder for imported files and backups.
    place: TempDir,
    files: usize,
}

/// Started and successful rotations of the private topic's secret.
#[derive(Default)]
struct Rotations {
    begun: u64,
    done: u64,
}

/// A command that runs while the gateway is killed.
#[derive(Clone, Copy, Debug)]
pub enum Job {
    Import,
    Backup,
    Rotate,
}

impl Town {
    /// Creates the private topic `den` at gateway `a`, lets `b` join, and kills `a`.
    pub async fn create(a: GatewayBuilder, random: &mut Random) -> Self {
        let mut gateway = a.clone().start().await;
        gateway.command(&["topic", "create", "den", "--private"]).await.assert_success();
        let invite = gateway.command(&["topic", "invite", "den"]).await;
        invite.assert_success();
        let peers = format!("[{:?}]", gateway.as_peer().await);
        let b = crate::gateway(GATEWAY, "B").set("sync", "interval_s", "5");
        let b = b.set("discovery", "peers", &peers).start().await;
        b.command(&["topic", "join", invite.stdout.trim()]).await.assert_success();
        poll_until("B is let into the private topic", SOON, async || {
            (epoch(&b).await > 0).then_some(())
        })
        .await;
        // The port of `a` changes with each start, that of `b` does not.
        let peers = format!("[{:?}]", b.as_peer().await);
        let endpoint = gateway.endpoint.clone();
        gateway.sigkill().await;
        Self {
            // Even old events on `/` go to the topic, so that both gateways get the same ones.
            a: a.share_all()
                .set("topics", "default", r#"["town"]"#)
                .set("sync", "interval_s", "5")
                .set("discovery", "peers", &peers),
            b,
            ledger: Ledger::with_neighbor(),
            accepted: Default::default(),
            authors: (0..PUBLISHERS + 2).map(|_| Author::new(random.fork())).collect(),
            endpoint,
            rotations: Rotations::default(),
            place: tempfile::tempdir().unwrap(),
            files: 0,
        }
    }

    /// Publishes at both gateways and runs the job. `gateway` is killed after `load`, or, if `stop` is given,
    /// that long after a SIGINT.
    pub async fn live_until_killed(
        &mut self,
        gateway: &mut Gateway,
        job: Option<Job>,
        load: Duration,
        stop: Option<Duration>,
    ) {
        let job = job.map(|job| self.prepare(job));
        let Self { a, b, ledger, accepted, authors, rotations, .. } = self;
        let (ledger, [accepted, accepted_by_b]) = (&*ledger, &*accepted);
        let town = gateway.topic_url("town");
        let urls = [gateway.url(), town.clone(), town, gateway.topic_url("den")];
        let at_b = b.topic_url("town");
        let (authors, last) = authors.split_at_mut(PUBLISHERS);
        let publishing = authors.iter_mut().zip(&urls);
        let publishing = publishing.map(|(author, url)| author.publish(url, ledger, accepted));
        let command = async {
            if let Some(job) = &job {
                job.run(a, ledger, accepted, rotations).await;
            }
        };
        let kill = async {
            sleep(load).await;
            if let Some(stop) = stop {
                gateway.signal("INT");
                sleep(stop).await;
            }
            gateway.sigkill().await;
        };
        // All of these end with the gateway: clients lose their connections, and the command gets no answer.
        let until_killed = async { tokio::join!(join_all(publishing), command, kill) };
        tokio::select! {
            _ = until_killed => {}
            () = last[0].publish(&at_b, ledger, accepted_by_b) => panic!("B closed a connection"),
        }
    }

    fn prepare(&mut self, job: Job) -> Prepared {
        self.files += 1;
        let file = self.place.path().join(format!("{job:?}-{}", self.files));
        let events = match job {
            Job::Import => {
                let author = &mut self.authors[PUBLISHERS + 1];
                (0..IMPORTED).map(|_| author.note(&self.ledger)).collect()
            }
            _ => Vec::new(),
        };
        Prepared { job, file, events }
    }

    /// Compares the files of the killed gateway with the events that it has accepted.
    pub fn check_files(&self, what: &str) {
        let accepted = self.accepted[0].ids();
        tables::assert_sound(what, &self.a.data_dir(), &self.ledger, &accepted);
    }

    /// Checks that the restarted gateway has the same identity and serves the events that it has accepted.
    pub async fn check_served(&self, gateway: &Gateway, random: &mut Random) {
        assert_eq!(gateway.endpoint, self.endpoint, "it has another identity");
        let epoch = epoch(gateway).await;
        let Rotations { begun, done } = self.rotations;
        assert!(
            (done + 1..=begun + 1).contains(&epoch),
            "epoch {epoch} after {done} rotations, {begun} begun"
        );
        let mut lasting = self.ledger.lasting(&self.accepted[0].ids());
        while lasting.len() > 400 {
            lasting.swap_remove(random.within(0..lasting.len() as u64) as usize);
        }
        let mut client = RawClient::connect(&gateway.url()).await;
        assert_served(&mut client, &lasting).await;
        poll_until("words are found", SOON, async || {
            let found = client.stored_ids(&[json!({"search": "word", "limit": 5})]).await;
            (lasting.is_empty() || !found.is_empty()).then_some(())
        })
        .await;
    }

    /// Waits until each gateway has the notes that the other one has accepted.
    pub async fn becomes_equal(&self, gateway: &Gateway) {
        for (gateway, accepted) in [(gateway, &self.accepted[1]), (&self.b, &self.accepted[0])] {
            let expected = self.ledger.lasting(&accepted.ids());
            let mut client = RawClient::connect(&gateway.url()).await;
            poll_until("both gateways have the same notes", SOON, async || {
                for ids in expected.chunks(200) {
                    let held = client.stored_ids(&[json!({"ids": ids, "limit": 200})]).await;
                    if held.len() < ids.len() {
                        return None;
                    }
                }
                Some(())
            })
            .await;
        }
    }
}

/// The epoch of the private topic; 0 until a member has admitted the gateway.
async fn epoch(gateway: &Gateway) -> u64 {
    let shown = gateway.command(&["topic", "show", "den", "--json"]).await.json();
    shown["private"]["epoch"].as_u64().unwrap_or(0)
}

struct Prepared {
    job: Job,
    file: PathBuf,
    events: Vec<Event>,
}

impl Prepared {
    /// Runs the command. Once it has succeeded, its effect must persist, even if the gateway is killed.
    async fn run(
        &self,
        a: &GatewayBuilder,
        ledger: &Ledger,
        accepted: &Accepted,
        rotations: &mut Rotations,
    ) {
        let file = self.file.to_str().unwrap();
        match self.job {
            Job::Import => {
                let lines: Vec<String> = self.events.iter().map(events::json).collect();
                fs::write(file, lines.join("\n")).unwrap();
                if a.command(&["import", file, "--topic", "town"]).await.code == Some(0) {
                    self.events.iter().for_each(|event| accepted.add(event.id.to_hex()));
                }
            }
            Job::Backup => {
                let before: Ids = accepted.ids();
                let has_succeeded = a.command(&["backup", file]).await.code == Some(0);
                // An interrupted backup may exist, but it must be complete.
                assert!(self.file.exists() || !has_succeeded, "there is no backup");
                if self.file.exists() {
                    let found = tables::read(&self.file);
                    let lost = ledger.problems(&found, &before, events::now());
                    assert!(found.problems.is_empty(), "the backup: {:#?}", found.problems);
                    assert!(lost.is_empty(), "the backup: {lost:#?}");
                }
            }
            Job::Rotate => {
                rotations.begun += 1;
                let rotated = a.command(&["topic", "rotate", "den", "--grace", "0s"]).await;
                rotations.done += u64::from(rotated.code == Some(0));
            }
        }
    }
}
