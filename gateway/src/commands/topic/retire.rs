//! The command `can-retire`: whether the other members of private topics have all that this gateway has.

use std::{collections::BTreeSet, time::Duration};

use nostr_gateway_files::Copies;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::files::files_are;
use crate::{
    commands::{Audited, Command, CommandError, Context, format::escaped, lost_files},
    pipeline::traits::files::MemberScope,
    plural::pluralize,
    protocol::TopicName,
    ways::Recipient,
};

#[derive(Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct CanRetire {}

#[derive(Serialize, Deserialize, JsonSchema)]
pub struct Retirement {
    pub can_retire: bool,
    topics: Vec<TopicCopies>,
    /// Events that wait for a review, a job, a delivery, a stream or a public topic.
    waiting_events: u64,
    /// Counting them has stopped at a limit.
    #[serde(default)]
    more_may_wait: bool,
    /// Uploads that are in no topic. They do not decide the answer.
    unposted_files: u64,
    /// Own files that are not on the disk any more. They decide the answer if no member has them.
    #[serde(default)]
    lost_files: u64,
}

#[derive(Serialize, Deserialize, JsonSchema)]
struct TopicCopies {
    name: TopicName,
    is_joined: bool,
    is_admin: bool,
    events: u64,
    /// How many of them the neighbor lacks that has most. `None` if no neighbor could be compared.
    events_lacked: Option<u64>,
    files: Copies,
}

impl TopicCopies {
    async fn of(gateway: &Context, name: TopicName) -> Result<Self, CommandError> {
        let membership = gateway.gossip()?.membership();
        let files = &gateway.running()?.files;
        if let Ok(mut progress) = membership.sync(&name) {
            let _ = progress.wait_for(|progress| progress.finished).await;
        }
        files.retry(&name).await?;
        Ok(Self {
            is_joined: gateway.private.is_joined(&name),
            is_admin: membership.private_status(&name).is_some_and(|status| status.is_admin),
            events: gateway.store.count_topic_events(name.clone()).await?,
            events_lacked: membership.compare(&name).await.fewest_lacked.map(|count| count as u64),
            files: files.copies_in_topic(&name, MemberScope::All).await,
            name,
        })
    }

    /// What would be lost, each with its remedy.
    fn risks(&self) -> Vec<String> {
        let events = |count| pluralize(count, "event", "events");
        let mut risks = Vec::new();
        match self.events_lacked {
            _ if self.events == 0 => {}
            Some(0) => {}
            Some(count) => risks.push(format!(
                "each neighbor lacks at least {}; `topic sync` there says why",
                events(count)
            )),
            None if self.is_joined => risks.push(format!(
                "no member has confirmed its {}; one must be online, and the topic not paused",
                events(self.events)
            )),
            None => risks.push(format!(
                "it is not joined, so no member can confirm its {}",
                events(self.events)
            )),
        }
        if self.files.only_here > 0 {
            risks.push(format!(
                "{} at no other member that is online; `topic sync` there fetches what fits",
                files_are(self.files.only_here)
            ));
        }
        if self.files.evictable > 0 {
            risks.push(format!(
                "{} only where eviction is possible; on the gateway that takes over, add the authors to \
                 files.keep_authors (it must be newer than 0.4.0)",
                files_are(self.files.evictable)
            ));
        }
        risks
    }
}

impl Command for CanRetire {
    const NAME: &str = "can_retire";
    const TIMEOUT: Duration = Duration::from_secs(1_800);
    type Reply = Retirement;

    async fn run(&self, gateway: &Context) -> Result<Retirement, CommandError> {
        let mut topics = Vec::new();
        for name in gateway.private.names() {
            topics.push(TopicCopies::of(gateway, name).await?);
        }

        // For a private topic, the comparison above says more. A member that has all events also mails them.
        let ways = &gateway.running()?.ways;
        let mut waiting =
            BTreeSet::from_iter(ways.waits_before_sharing(None).await?.iter().map(|wait| wait.id));
        let owed = ways.owed().await?;
        waiting.extend(owed.undecided);
        for event in owed.events {
            if !matches!(&event.to, Recipient::Topic(name) | Recipient::Mail(name) if gateway.private.contains(name))
            {
                waiting.insert(event.id);
            }
        }

        let waiting_events = waiting.len() as u64;
        let are_safe = !topics.is_empty() && topics.iter().all(|topic| topic.risks().is_empty());
        Ok(Retirement {
            can_retire: are_safe && waiting_events == 0 && !owed.is_partial,
            more_may_wait: owed.is_partial,
            topics,
            waiting_events,
            unposted_files: gateway.running()?.files.unposted(),
            lost_files: gateway.lost_files().await,
        })
    }

    fn audit(&self, _: Option<&Retirement>) -> Audited {
        None
    }

    fn text(&self, reply: &Retirement) -> String {
        let verdict = if reply.can_retire {
            "yes: other members have all notes and files of the private topics, and keep the files of your users"
        } else if reply.topics.is_empty() {
            "no: this gateway has no private topic, so no member keeps anything for it"
        } else {
            "no: notes or files may be lost without this gateway"
        };
        let mut lines = vec![verdict.to_owned()];
        for topic in &reply.topics {
            let mut findings = topic.risks();
            if findings.is_empty() {
                let events = pluralize(topic.events, "event", "events");
                let files = pluralize(topic.files.files, "file", "files");
                findings.push(format!("other members keep its {events} and {files}"));
            }
            if topic.is_admin {
                findings
                    .push("the admin key is here; save it with `topic export-admin`".to_owned());
            }
            let name = escaped(topic.name.as_str());
            lines.extend(findings.iter().map(|finding| format!("{name}: {finding}")));
        }
        if reply.waiting_events > 0 || reply.more_may_wait {
            let at_least = if reply.more_may_wait { "at least " } else { "" };
            let events = pluralize(reply.waiting_events, "event waits", "events wait");
            lines.push(format!(
                "{at_least}{events} here; see `nostr-gateway waiting` and `problem list`"
            ));
        }
        lines.extend(lost_files::warning(reply.lost_files));
        if reply.unposted_files > 0 {
            lines.push(format!(
                "{} in no private topic, and so only here",
                files_are(reply.unposted_files)
            ));
        }
        lines.push(
            "not checked: the members' size limits, and events outside these topics, like direct messages; \
             `nostr-gateway backup` saves those"
                .to_owned(),
        );
        lines.join("\n") + "\n"
    }
}
