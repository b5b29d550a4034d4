//! What a plugin has answered, in the words of `plugin test`.
//!
//! The chain reports each answer to the plugin's [`Trace`]. Only a test turns that on, and so learns what the
//! gateway's own code has asked and heard.

use std::{fmt, mem, sync::OnceLock};

use nostr_gateway_pipeline::{event::hiding::Hide, traits::store::review::JobVerdict};
use nostr_gateway_protocol::{EventId, Reason, TopicName};
use parking_lot::Mutex;

use crate::{chain::verdict::Verdict, package::manifest::Way};

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Answer {
    /// Not called, because the question is not in the plugin's scope.
    NotAsked,
    Accept,
    Reject(Option<Reason>),
    ShadowReject,
    Route(Vec<TopicName>),
    Hold(String),
    /// Accepted and hidden: where and why.
    Hide(String),
    /// No longer hidden.
    Show,
    /// By its job.
    Released,
    /// With the filters as JSON.
    Narrow(String),
    /// The timer has run, time has passed, or a response is scripted.
    Done,
    Keep,
    Rotate {
        grace: u32,
        exclude: Vec<String>,
    },
    Failed(String),
}

impl Answer {
    /// `None` stands for a call that has failed, or was not made because the plugin is paused.
    pub(crate) fn of_verdict(verdict: Option<&Verdict>) -> Self {
        match verdict {
            Some(Verdict::Accept) => Self::Accept,
            Some(Verdict::Reject(reason)) => Self::Reject(Some(reason.clone())),
            Some(Verdict::ShadowReject) => Self::ShadowReject,
            Some(Verdict::Route(topics)) => Self::Route(topics.clone()),
            Some(Verdict::Hold(reason)) => Self::Hold(reason.clone()),
            Some(Verdict::Wait(job)) => Self::Hold(job.to_string()),
            None => Self::Failed("it gave no answer".to_owned()),
        }
    }

    pub(crate) fn of_job(verdict: &JobVerdict) -> Self {
        match verdict {
            JobVerdict::Release => Self::Released,
            JobVerdict::Reject(reason) => Self::Reject(Some(reason.clone())),
            JobVerdict::Review => Self::Hold("for review".to_owned()),
        }
    }

    pub(crate) fn of_hides(hides: &[Hide]) -> Self {
        let places = hides.iter().map(|hide| match &hide.topic {
            Some(topic) => format!("in {topic}: {}", hide.reason),
            None => hide.reason.clone(),
        });
        if hides.is_empty() { Self::Show } else { Self::Hide(Vec::from_iter(places).join("; ")) }
    }

    /// The verdict, in one word.
    pub const fn name(&self) -> &'static str {
        match self {
            Self::NotAsked => "not-asked",
            Self::Accept => "accept",
            Self::Reject(_) => "reject",
            Self::ShadowReject => "shadow-reject",
            Self::Route(_) => "route",
            Self::Hold(_) => "hold",
            Self::Hide(_) => "hide",
            Self::Show => "show",
            Self::Keep => "keep",
            Self::Released => "released",
            Self::Narrow(_) => "narrow",
            Self::Done => "done",
            Self::Rotate { .. } => "rotate",
            Self::Failed(_) => "failed",
        }
    }

    /// Returns the details on one line, or an empty string.
    pub fn detail(&self) -> String {
        match self {
            Self::NotAsked
            | Self::Accept
            | Self::ShadowReject
            | Self::Show
            | Self::Keep
            | Self::Released
            | Self::Done => String::new(),
            Self::Reject(reason) => reason.as_ref().map(ToString::to_string).unwrap_or_default(),
            Self::Route(topics) => {
                topics.iter().map(TopicName::as_str).collect::<Vec<_>>().join(", ")
            }
            Self::Rotate { grace, exclude } if exclude.is_empty() => format!("grace {grace} s"),
            Self::Rotate { grace, exclude } => {
                format!("grace {grace} s, without {}", exclude.join(", "))
            }
            Self::Hold(text) | Self::Hide(text) | Self::Narrow(text) | Self::Failed(text) => {
                text.clone()
            }
        }
    }
}

impl fmt::Display for Answer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let detail = self.detail();
        let space = if detail.is_empty() { "" } else { " " };
        write!(f, "{}{space}{detail}", self.name())
    }
}

/// One answer.
#[derive(Debug)]
pub struct Step {
    pub subject: Subject,
    pub answer: Answer,
}

/// What an answer is about.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Subject {
    /// The verdict about an event that goes this way, or why there is none.
    Verdict(EventId, Way),
    Hiding(EventId),
    /// An event that waits for a job.
    Waiting(EventId),
    /// A query, a visit or a rotation. Also a run of a job or the timer that has failed.
    Other,
}

impl Subject {
    pub const fn event(self) -> Option<EventId> {
        match self {
            Self::Verdict(id, _) | Self::Hiding(id) | Self::Waiting(id) => Some(id),
            Self::Other => None,
        }
    }
}

/// The answers of a plugin, in their order.
#[derive(Default)]
pub struct Trace(OnceLock<Mutex<Vec<Step>>>);

impl Trace {
    pub fn turn_on(&self) {
        self.0.get_or_init(Mutex::default);
    }

    /// Calls `answer` only if the trace is on.
    pub fn add(&self, subject: Subject, answer: impl FnOnce() -> Answer) {
        if let Some(steps) = self.0.get() {
            steps.lock().push(Step { subject, answer: answer() });
        }
    }

    /// Removes the steps so far.
    pub fn take(&self) -> Vec<Step> {
        self.0.get().map(|steps| mem::take(&mut *steps.lock())).unwrap_or_default()
    }
}
