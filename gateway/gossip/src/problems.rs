//! The problems of the endpoint and the topics. Being alone in a topic is none.

use futures_util::future::BoxFuture;
use nostr_gateway_pipeline::{
    StoreError,
    problems::{Problem, ProblemCode, ProblemSource, Severity, argument, known},
};
use nostr_gateway_protocol::TopicName;

use crate::{
    Gossip, TopicPhase,
    private::{Pause, PrivateTopic},
    replicas,
};

impl ProblemSource for Gossip {
    fn outage(&self) -> Option<Problem> {
        if self.stack.endpoint().is_closed() {
            let effect = "the endpoint takes no more connections";
            let problem = Problem::new(ProblemCode::EndpointClosed, "", effect);
            return Some(problem.remedy("stop the gateway, and start it again", "run"));
        }
        if self.has_duplicate_identity() {
            let effect = "another running gateway has the same identity, so both miss live events";
            let remedy =
                "stop one of them, or give it another identity with `restore --new-identity`";
            let problem = Problem::new(ProblemCode::DuplicateIdentity, "", effect);
            return Some(problem.remedy(remedy, "restore --help"));
        }
        None
    }

    fn problems(&self) -> BoxFuture<'_, Result<Vec<Problem>, StoreError>> {
        let mut problems = Vec::new();
        for topic in self.status() {
            if topic.state == TopicPhase::Failed {
                problems.push(failed(&topic.name, topic.reason.as_deref()));
            }
        }
        for topic in self.membership.registry.all() {
            let Some(topic) = topic.state.private_topic() else { continue };
            match topic.pause() {
                // No member will send that list to a removed gateway.
                Some(Pause::Outdated) if topic.is_said_to_be_removed() => {}
                Some(pause) => problems.push(paused(topic.name(), pause)),
                None => problems.extend(paused_at_members(topic)),
            }
            problems.extend(not_accepted(topic));
        }
        problems.extend(self.mailboxes().iter().filter_map(|mailbox| mailbox.problem()));
        problems.extend(replicas::problems(&self.membership.launcher.sync_context));
        known(problems)
    }
}

fn failed(name: &TopicName, reason: Option<&str>) -> Problem {
    let reason = reason.unwrap_or("see the log");
    let effect = format!("the topic {name} neither sends nor receives events: {reason}");
    Problem::new(ProblemCode::TopicFailed, name.as_str(), effect).remedy(
        "correct that, or leave the topic",
        format!("topic show {}", argument(name.as_str())),
    )
}

fn not_accepted(topic: &PrivateTopic) -> Option<Problem> {
    let name = topic.name();
    let text = topic.not_accepted()?;
    let cause = text.rsplit_once(';').map_or(text.as_str(), |(cause, _advice)| cause);
    let (severity, remedy) = if topic.is_probably_removed() {
        (
            Severity::Serious,
            "leave the topic, and ask an admin for a new invite; to see who refuses",
        )
    } else if topic.is_said_to_be_removed() {
        (Severity::Warning, "ask an admin whether that is true; to see the members")
    } else {
        (Severity::Warning, "an admin should remove the members that have left; to see who refuses")
    };
    let effect = format!("in {name}, {cause}");
    let problem = Problem::new(ProblemCode::TopicNotAccepted, name.as_str(), effect);
    let command = format!("topic members {}", argument(name.as_str()));
    let problem = Problem { is_certain: topic.is_said_to_be_removed(), ..problem };
    Some(problem.severity(severity).remedy(remedy, command))
}

/// Only an admin can end the pause of members that dispute another one.
fn paused_at_members(topic: &PrivateTopic) -> Option<Problem> {
    let name = topic.name();
    let effect = format!(
        "in {name}, a member that is said to have been removed is listed, so others may send nothing"
    );
    let command = format!("topic members {}", argument(name.as_str()));
    let problem = Problem::new(ProblemCode::TopicPaused, name.as_str(), effect);
    topic.has_disputes().then(|| problem.remedy("an admin must remove or keep it", command))
}

fn paused(name: &TopicName, pause: Pause) -> Problem {
    const CONFIRM: &str = "if `topic members` shows the right members, go on";
    let (cause, remedy, command) = match pause {
        Pause::Expired => {
            ("the admin has been away too long to vouch for the members", CONFIRM, "confirm")
        }
        Pause::Unconfirmed => (
            "a member may have been removed since this gateway's copy of the topic was made",
            CONFIRM,
            "confirm",
        ),
        Pause::Outdated => (
            "this gateway has seen a newer list of members than it has now",
            "wait until a member that is up to date is online, or mails it",
            "members",
        ),
        Pause::Disputed => {
            ("a removed member is listed again", "an admin must remove or keep it", "members")
        }
    };
    let effect = format!("in {name}, sending is paused, because {cause}");
    Problem::new(ProblemCode::TopicPaused, name.as_str(), effect)
        .remedy(remedy, format!("topic {command} {}", argument(name.as_str())))
}
