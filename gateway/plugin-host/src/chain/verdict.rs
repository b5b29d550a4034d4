//! The validated verdict of a plugin.

use nostr_gateway_protocol::{Prefix, Reason, TopicName};

use crate::{
    job_queue::AwaitedJob, sanitize::one_line, wasm::bindings::nostr_gateway::plugin::types,
};

/// Maximum length of a reason that clients get, in bytes.
pub const REASON_BYTES: usize = 256;

/// Maximum number of topics in a route.
pub const MAX_TOPICS: usize = 64;

/// A valid verdict.
#[derive(Debug, PartialEq, Eq)]
pub enum Verdict {
    Accept,
    Reject(Reason),
    ShadowReject,
    Route(Vec<TopicName>),
    /// With the reason for the operator.
    Hold(String),
    /// Held for a job.
    Wait(AwaitedJob),
}

impl Verdict {
    /// # Errors
    /// When a route names too many topics or an invalid one. This counts as a failure of the plugin, because
    /// a guess could publish what should not be shared.
    pub fn check(verdict: types::Verdict) -> Result<Self, String> {
        Ok(match verdict {
            types::Verdict::Accept => Self::Accept,
            types::Verdict::ShadowReject => Self::ShadowReject,
            types::Verdict::Reject(text) => Self::Reject(reason(&text)),
            types::Verdict::Hold(text) => Self::Hold(one_line(&text, REASON_BYTES)),
            types::Verdict::Route(names) => Self::Route(topics(&names)?),
        })
    }
}

fn topics(names: &[String]) -> Result<Vec<TopicName>, String> {
    if names.len() > MAX_TOPICS {
        return Err(format!("it routed to {} topics, more than {MAX_TOPICS}", names.len()));
    }
    let mut topics = Vec::with_capacity(names.len());
    for name in names {
        let topic = TopicName::new(name)
            .map_err(|error| format!("it routed to an invalid topic: {error}"))?;
        if !topics.contains(&topic) {
            topics.push(topic);
        }
    }
    Ok(topics)
}

/// Builds a reason. Keeps the prefix of the text if clients know it (NIP-01), and otherwise adds `blocked`.
pub fn reason(text: &str) -> Reason {
    let (prefix, text) = text
        .split_once(": ")
        .and_then(|(word, rest)| Some((Prefix::parse(word)?, rest)))
        .unwrap_or((Prefix::Blocked, text));
    let text = one_line(text, REASON_BYTES);
    if text.is_empty() {
        return Reason::new(prefix, "rejected by the policy of this relay");
    }
    Reason::new(prefix, text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reason_has_a_known_prefix_and_one_short_line() {
        let shown = |text: &str| reason(text).to_string();
        assert_eq!(shown("spam"), "blocked: spam");
        assert_eq!(shown("restricted: members only"), "restricted: members only");
        assert_eq!(shown("pow: 20 bits"), "pow: 20 bits");
        assert_eq!(shown("note: well"), "blocked: note: well");
        assert_eq!(shown("a\n\u{7}b"), "blocked: a b");
        assert_eq!(shown("mute: "), "mute: rejected by the policy of this relay");
        assert_eq!(shown(&"é".repeat(1000)).len(), "blocked: ".len() + REASON_BYTES);
    }

    #[test]
    fn an_invalid_topic_invalidates_the_route() {
        let owned = |names: &[&str]| names.iter().map(|&n| n.to_owned()).collect::<Vec<_>>();
        assert_eq!(topics(&owned(&["a", "b", "a"])).unwrap().len(), 2);
        assert_eq!(topics(&[]), Ok(Vec::new()));
        assert_eq!(
            topics(&owned(&["a", ""])),
            Err("it routed to an invalid topic: a topic name must not be empty".to_owned())
        );
        let many: Vec<_> = (0..65).map(|n| n.to_string()).collect();
        assert_eq!(topics(&many), Err("it routed to 65 topics, more than 64".to_owned()));
    }
}
