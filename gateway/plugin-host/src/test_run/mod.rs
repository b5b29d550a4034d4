//! Tests a plugin with events from a file. The sandbox, scope, limits and capabilities are the same as in a
//! running gateway, but there is only one instance and no other plugin.

mod background;
mod input;

use std::{
    fmt,
    sync::Arc,
    time::{Duration, Instant},
};

use nostr_gateway_pipeline::{Context, Direction, RotationQuery};
use nostr_gateway_protocol::{Reason, TopicName, VerifiedEvent};

pub use input::{Arrival, LineError, TestCase, TestQuery, parse};

use super::{
    chain::{health::PluginHealth, rotation_policy, time_budget::Budget, verdict::Verdict},
    package::{
        loader::{LoadedPlugin, Loader},
        manifest::Manifest,
    },
    wasm::{
        bindings::rotation::exports::nostr_gateway::plugin::rotation::Decision,
        call_error::CallError, convert::LoweredEvent, instance::Instance,
    },
};
use crate::{chain::slot, scripted_http::ScriptedHttp};

/// The tested plugin and its instance.
pub struct TestRun {
    plugin: LoadedPlugin,
    budget: Duration,
    http: Arc<ScriptedHttp>,
    /// These have instances of their own, as in a gateway.
    background: Option<Instance>,
    read_hook: Option<Instance>,
    /// Kept alive for its engine's clock, which ends calls that run too long.
    _loader: Loader,
}

/// The result of a question.
#[derive(Debug)]
pub struct Answer {
    pub outcome: TestAnswer,
    /// Duration of the call; `None` if there was none.
    pub took: Option<Duration>,
}

#[derive(Debug)]
pub enum TestAnswer {
    /// Not called, because the question is not in the plugin's scope.
    NotAsked,
    Accept,
    Reject(Option<Reason>),
    ShadowReject,
    Route(Vec<TopicName>),
    Hold(String),
    /// Accepted and hidden: where and why.
    Hide(String),
    /// By its job.
    Released,
    /// With the filters as JSON.
    Narrow(String),
    /// The timer has run, or a response is scripted.
    Done,
    Keep,
    Rotate {
        grace: u32,
        exclude: Vec<String>,
    },
    Failed(CallError),
}

impl TestAnswer {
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
            Self::Hold(reason) | Self::Hide(reason) | Self::Narrow(reason) => reason.clone(),
            Self::Failed(failure) => failure.to_string(),
        }
    }
}

impl fmt::Display for TestAnswer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let detail = self.detail();
        let space = if detail.is_empty() { "" } else { " " };
        write!(f, "{}{space}{detail}", self.name())
    }
}

impl TestRun {
    pub(super) fn new(
        loader: Loader,
        plugin: LoadedPlugin,
        budget: Duration,
        http: Arc<ScriptedHttp>,
    ) -> Self {
        Self { plugin, budget, http, background: None, read_hook: None, _loader: loader }
    }

    pub fn manifest(&self) -> &Manifest {
        match &self.plugin {
            LoadedPlugin::Component(plugin, _) => &plugin.manifest,
            LoadedPlugin::Program(program) => &program.manifest,
        }
    }

    fn new_instance(&self) -> Result<Instance, CallError> {
        match &self.plugin {
            LoadedPlugin::Component(plugin, _) => Instance::new(plugin),
            LoadedPlugin::Program(_) => {
                Err(CallError::Program("programs only filter events".to_owned()))
            }
        }
    }

    /// Puts a question to the plugin. Runs guest code: never call it on an async worker.
    pub fn ask(&mut self, query: &TestQuery) -> Answer {
        let untimed = |outcome: Result<_, _>| Answer {
            outcome: outcome.unwrap_or_else(TestAnswer::Failed),
            took: None,
        };
        let answer = match query {
            TestQuery::Http(url, response) => untimed(self.script(url, response)),
            TestQuery::Timer => untimed(self.run_timer()),
            TestQuery::Read(query) => untimed(self.check_query(query)),
            TestQuery::Event { event, arrival } => self.ask_about(event, arrival),
            TestQuery::Visit(topic) => self.ask_about_visit(topic),
            TestQuery::Rotation(query) => self.ask_about_rotation(query),
        };
        self.run_jobs(None).map_or_else(|failure| untimed(Err(failure)), |_| answer)
    }

    fn ask_about(&mut self, event: &VerifiedEvent, arrival: &Arrival) -> Answer {
        let scope = &self.manifest().applies_to;
        let direction = arrival.direction();
        let mut topics = arrival.topics.clone();
        if !scope.covers(direction, event.kind, &arrival.origin, &topics) {
            return Answer { outcome: TestAnswer::NotAsked, took: None };
        }
        if direction == Direction::ToTopics && !scope.topics.is_empty() {
            topics.retain(|topic| scope.topics.contains(topic));
        }
        let context = Context {
            direction,
            origin: &arrival.origin,
            topics: &topics,
            received_at: arrival.received_at,
        };
        let lowered = LoweredEvent::new(event, context.origin);
        let mut budget = Budget::new(self.budget);
        let started_at = Instant::now();
        let (called, instance) = match &mut self.plugin {
            LoadedPlugin::Component(plugin, instance) => (
                slot::call(instance, plugin, &lowered, &context, &topics, &mut budget, started_at),
                instance,
            ),
            LoadedPlugin::Program(program) => {
                (program.evaluate(&PluginHealth::new("", "", 0), event, &context), &mut None)
            }
        };
        let took = Some(started_at.elapsed());
        instance.take_if(|instance| !instance.is_alive());
        let calls = instance.as_mut().map(Instance::take_hiding_calls).unwrap_or_default();
        let hidden = Vec::from_iter(calls.hides.iter().map(|hide| match &hide.topic {
            Some(topic) => format!("in {topic}: {}", hide.reason),
            None => hide.reason.clone(),
        }));
        let outcome = match called {
            Ok(Verdict::Accept) if direction == Direction::In && !hidden.is_empty() => {
                TestAnswer::Hide(hidden.join("; "))
            }
            Ok(Verdict::Accept) => TestAnswer::Accept,
            Ok(Verdict::Reject(reason)) => TestAnswer::Reject(Some(reason)),
            Ok(Verdict::ShadowReject) => TestAnswer::ShadowReject,
            Ok(Verdict::Hold(reason)) => TestAnswer::Hold(reason),
            Ok(Verdict::Wait(job)) => self.wait_for(job, event).unwrap_or_else(TestAnswer::Failed),
            Ok(Verdict::Route(topics)) => TestAnswer::Route(topics),
            Err(failure) => TestAnswer::Failed(failure),
        };
        Answer { outcome, took }
    }

    fn ask_about_visit(&mut self, topic: &TopicName) -> Answer {
        let scope = &self.manifest().applies_to.topics;
        if !scope.is_empty() && !scope.contains(topic) {
            return Answer { outcome: TestAnswer::NotAsked, took: None };
        }
        let started_at = Instant::now();
        let asked = self.new_instance().and_then(|mut policy| policy.may_visit(topic.as_str()));
        let took = Some(started_at.elapsed());
        let outcome = match asked {
            Ok(true) => TestAnswer::Accept,
            Ok(false) => TestAnswer::Reject(None),
            Err(failure) => TestAnswer::Failed(failure),
        };
        Answer { outcome, took }
    }

    fn ask_about_rotation(&mut self, query: &RotationQuery) -> Answer {
        let scope = &self.manifest().applies_to.topics;
        if !scope.is_empty() && !scope.contains(&query.name) {
            return Answer { outcome: TestAnswer::NotAsked, took: None };
        }
        let topic = rotation_policy::lowered(query);
        let started_at = Instant::now();
        let decided = self.new_instance().and_then(|mut policy| policy.decide(&topic));
        let took = Some(started_at.elapsed());
        let outcome = match decided {
            Ok(Decision::Keep) => TestAnswer::Keep,
            Ok(Decision::Rotate(plan)) => {
                TestAnswer::Rotate { grace: plan.grace, exclude: plan.exclude }
            }
            Err(failure) => TestAnswer::Failed(failure),
        };
        Answer { outcome, took }
    }
}

#[cfg(test)]
mod tests {
    use std::{fs, path::Path};

    use super::{
        super::{
            HostServices,
            package::{install::Package, manifest::World},
        },
        *,
    };

    const PLUGINS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../plugins");

    /// Starts this component of the fixtures with this manifest.
    fn trial(component: &str, manifest: &str) -> TestRun {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("plugin.toml"), manifest).unwrap();
        let from = Path::new(PLUGINS).join(component);
        fs::copy(from, dir.path().join("x.wasm")).unwrap();
        let package = Package::read(dir.path()).unwrap();
        package.trial(HostServices::none().unwrap()).unwrap()
    }

    fn manifest(world: &str, more: &str) -> String {
        format!(
            "id = \"x\"\nversion = \"1.0.0\"\nworld = \"{world}\"\nfile = \"x.wasm\"\n\
             capabilities = [\"log\", \"config\"{more}"
        )
    }

    fn outcomes(trial: &mut TestRun, text: &str) -> Vec<String> {
        let cases = parse(text, trial.manifest().world).unwrap();
        cases.iter().map(|case| trial.ask(&case.query).outcome.to_string()).collect()
    }

    #[test]
    fn a_filter_answers_as_in_the_gateway() {
        let manifest = manifest(
            "event-filter",
            ", \"clock\"]\n[limits]\ntime_ms = 40\n[applies_to]\nkinds = [1]\n\
             directions = [\"in\", \"to-topics\"]",
        );
        let mut trial = trial("fixtures/fixtures.wasm", &manifest);
        let text = r#"
            {"kind":1,"content":"hello"}
            {"kind":7,"content":"reject:not asked"}
            {"kind":1,"content":"reject:no\nno"}
            {"kind":1,"content":"route:cats,dogs"}
            {"event":{"kind":1,"content":"out:reject:stay"},"direction":"to-topics","topics":["cats"]}
            {"kind":1,"content":"loop"}
            {"kind":1,"content":"reject:again"}
        "#;
        let outcomes = outcomes(&mut trial, text);
        assert_eq!(
            outcomes[..5],
            [
                "accept",
                "not-asked",
                "reject blocked: no no",
                "route cats, dogs",
                "reject blocked: topics [\"cats\"] stay",
            ]
        );
        assert_eq!(outcomes[5..], ["failed it ran longer than 40 ms", "reject blocked: again"]);
    }

    #[test]
    fn policies_answer_their_own_questions() {
        let manifest_of_topics = manifest("topic-policy", "]");
        let mut topics = trial("fixtures-topics/fixtures-topics.wasm", &manifest_of_topics);
        let text = "{\"kind\":1,\"content\":\"to:cats\"}\n{\"kind\":1}\n{\"visit\":\"open\"}\n\
                    {\"visit\":\"shut\"}\n{\"visit\":\"panic\"}";
        let said = outcomes(&mut topics, text);
        assert_eq!(said[..4], ["route cats", "accept", "accept", "reject"]);
        assert!(said[4].starts_with("failed it trapped: "), "{said:?}");

        let manifest =
            manifest("secret-rotation", "]\n[config]\nmax_age = 100\ndrop_unseen_after = 50");
        let mut rotation = trial("rotate-by-age/rotate-by-age.wasm", &manifest);
        let text = "{\"topic\":\"t\",\"since\":10,\"now\":20}\n{\"topic\":\"t\",\"since\":10,\
                    \"now\":200,\"members\":[{\"id\":\"gone\",\"since\":1}]}";
        assert_eq!(outcomes(&mut rotation, text), ["keep", "rotate grace 600 s, without gone"]);
        assert_eq!(rotation.manifest().world, World::SecretRotation);
    }
}
