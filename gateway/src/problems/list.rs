//! Turns what the parts report into the list that users see. It has no I/O and no clock.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use tokio::time::Instant;

use super::saved::SavedProblem;
use crate::pipeline::problems::{Problem, ProblemCode, Severity};

/// Without an iroh relay to go by, one dead relay is more likely than a dead network.
const MIN_UNREACHABLE_RELAYS: usize = 2;
/// A problem from before a restart has ended if no part reports it within this time.
const RETURN_TIMEOUT: Duration = Duration::from_secs(120);
/// Most return this soon.
const USUAL_RETURN: Duration = Duration::from_secs(15);

/// What the gateway's connections to servers say about the network.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Internet {
    /// A relay or an iroh relay is connected.
    Reachable,
    /// Nothing is connected, although the gateway keeps trying its iroh relays.
    Unreachable,
    /// Nothing is connected, and there are no iroh relays.
    Unknown,
}

#[derive(Default)]
pub(super) struct ProblemList {
    /// All that the last update has reported, also those that are not listed yet.
    onsets: Onsets,
    entries: Vec<Problem>,
    updated_at: Option<Instant>,
    /// Those from before the restart that no part has reported again, and the time of the restart.
    earlier: Vec<SavedProblem>,
    restarted_at: Option<Instant>,
    /// A serious problem is reported, but has not lasted long enough to be listed.
    has_new_serious: bool,
}

type Onsets = BTreeMap<(ProblemCode, String), Onset>;

#[derive(Clone, Copy)]
struct Onset {
    /// For the delay. Unlike the clock, it does not jump. `None` if it was listed before the restart.
    noticed_at: Option<Instant>,
    /// Unix seconds.
    since: u64,
}

impl ProblemList {
    pub fn after_restart(earlier: Vec<SavedProblem>, now: Instant) -> Self {
        Self { earlier, restarted_at: Some(now), ..Self::default() }
    }

    /// What the next start must know.
    pub fn to_saved(&self) -> Vec<SavedProblem> {
        self.entries.iter().map(SavedProblem::from).chain(self.earlier.iter().cloned()).collect()
    }

    /// Whether a serious problem is likely to be listed soon.
    pub fn may_become_serious(&self, now: Instant) -> bool {
        let is_early = self.restarted_at.is_some_and(|at| now - at < USUAL_RETURN);
        self.has_new_serious
            || is_early && self.earlier.iter().any(|one| one.severity == Severity::Serious)
    }

    pub fn entries(&self) -> &[Problem] {
        &self.entries
    }

    pub fn updated_at(&self) -> Option<Instant> {
        self.updated_at
    }

    pub fn update(
        &mut self,
        mut reported: Vec<Problem>,
        internet: Internet,
        now: Instant,
        unix_now: u64,
    ) {
        if self.restarted_at.is_some_and(|at| now - at >= RETURN_TIMEOUT) {
            self.earlier.clear();
        }
        let mut previous = std::mem::take(&mut self.onsets);
        for SavedProblem { code, subject, since, .. } in &self.earlier {
            previous.insert((*code, subject.clone()), Onset { noticed_at: None, since: *since });
        }

        let has_lasted = |problem: &Problem| {
            let noticed_at =
                previous.get(&key(problem)).map_or(Some(now), |onset| onset.noticed_at);
            problem.is_certain
                || noticed_at.is_none_or(|at| (now - at).as_secs() >= problem.code.delay_s())
        };
        // The list must not look better for a moment because its entries are being merged.
        let mut replaces_entries = false;
        if is_offline(&reported, internet) {
            let hidden = Vec::from_iter(reported.extract_if(.., |one| one.follows_from_offline));
            replaces_entries = hidden.iter().any(has_lasted);
            reported.push(offline(&hidden));
        }
        let was_offline = self.entries.iter().any(|entry| entry.code == ProblemCode::Offline);
        self.entries.clear();
        self.has_new_serious = false;
        for mut problem in reported {
            let first = Onset { noticed_at: Some(now), since: unix_now };
            let mut onset = previous.get(&key(&problem)).copied().unwrap_or(first);
            onset.since = onset.since.min(problem.since).min(unix_now);
            problem.since = onset.since;
            problem.effect = without_keys(&problem.effect);
            let is_new = self.onsets.insert(key(&problem), onset).is_none();
            let is_urgent =
                problem.code == ProblemCode::Offline && (replaces_entries || was_offline);
            if is_new && (is_urgent || has_lasted(&problem)) {
                self.entries.push(problem);
            } else if is_new {
                self.has_new_serious |= problem.is_serious();
            }
        }
        self.earlier.retain(|one| !self.onsets.contains_key(&(one.code, one.subject.clone())));
        self.entries.sort_by_key(|problem| (problem.severity, key(problem)));
        self.updated_at = Some(now);
    }
}

fn key(problem: &Problem) -> (ProblemCode, String) {
    (problem.code, problem.subject.clone())
}

/// Shortens the keys and event ids that the words of a relay or a plugin may contain.
fn without_keys(text: &str) -> String {
    const MIN_LENGTH: usize = 63;
    let is_separator = |c: char| !c.is_ascii_alphanumeric();
    let mut shortened = String::new();
    for part in text.split_inclusive(is_separator) {
        let word = part.trim_end_matches(is_separator);
        if word.len() >= MIN_LENGTH {
            shortened.push('…');
            shortened += &part[word.len()..];
        } else {
            shortened += part;
        }
    }
    shortened
}

fn is_offline(reported: &[Problem], internet: Internet) -> bool {
    match internet {
        Internet::Reachable => false,
        Internet::Unreachable => true,
        Internet::Unknown => {
            let relays = reported.iter().flat_map(|problem| &problem.unreachable_relays);
            BTreeSet::from_iter(relays).len() >= MIN_UNREACHABLE_RELAYS
        }
    }
}

/// One problem in place of all that follow from it. It is as serious as they are: the gateway itself works offline.
fn offline(hidden: &[Problem]) -> Problem {
    let relays = BTreeSet::from_iter(hidden.iter().flat_map(|one| &one.unreachable_relays));
    // Their URLs may simply be wrong.
    let example = relays.first().map(|url| format!(" (like {url})")).unwrap_or_default();
    let effect = format!(
        "no server{example} can be reached, so this machine seems to be offline; events for other \
         relays and distant peers wait here"
    );
    let problem = Problem::new(ProblemCode::Offline, "", effect);
    let since = hidden.iter().map(|one| one.since).fold(problem.since, u64::min);
    problem
        .since(since)
        .severity(hidden.iter().map(|one| one.severity).min().unwrap_or(Severity::Warning))
        .remedy("the gateway continues when the network is back; if it should be there", "doctor")
}

#[cfg(test)]
mod tests {
    use super::*;
    use ProblemCode::{DeliveryWaiting, Offline, PluginDown, RestartNeeded, StreamAway};

    const START: u64 = 1_000;

    struct Scene {
        list: ProblemList,
        started_at: Instant,
    }

    impl Scene {
        fn new() -> Self {
            Self { list: ProblemList::default(), started_at: Instant::now() }
        }

        fn at(
            &mut self,
            second: u64,
            internet: Internet,
            reported: &[Problem],
        ) -> Vec<ProblemCode> {
            let now = self.started_at + Duration::from_secs(second);
            self.list.update(reported.to_vec(), internet, now, START + second);
            self.list.entries().iter().map(|problem| problem.code).collect()
        }
    }

    fn unreachable(code: ProblemCode, url: &str) -> Problem {
        Problem::new(code, url, "").unreachable(vec![url.to_owned()])
    }

    #[test]
    fn a_short_outage_is_never_listed_and_a_long_one_keeps_its_start() {
        let mut scene = Scene::new();
        let away = [unreachable(StreamAway, "wss://a")];
        assert_eq!(scene.at(0, Internet::Reachable, &away), []);
        assert_eq!(scene.at(15, Internet::Reachable, &[]), []);
        assert_eq!(scene.at(30, Internet::Reachable, &away), []);
        assert_eq!(scene.at(50, Internet::Reachable, &away), [StreamAway]);
        assert_eq!(scene.list.entries()[0].since, START + 30);
        assert_eq!(scene.at(51, Internet::Reachable, &[]), []);
    }

    #[test]
    fn serious_problems_come_first_and_each_once() {
        let down = Problem::new(PluginDown, "spam", "");
        let reported = [Problem::new(RestartNeeded, "", ""), down.clone(), down];
        assert_eq!(Scene::new().at(0, Internet::Reachable, &reported), [PluginDown, RestartNeeded]);
    }

    #[test]
    fn offline_replaces_only_what_follows_from_it() {
        let mut scene = Scene::new();
        let one_relay =
            [unreachable(StreamAway, "wss://a"), unreachable(DeliveryWaiting, "wss://a")];
        assert_eq!(scene.at(0, Internet::Unknown, &one_relay), [DeliveryWaiting]);
        let mut reported = one_relay.to_vec();
        reported.extend([unreachable(StreamAway, "wss://b"), Problem::new(PluginDown, "spam", "")]);
        assert_eq!(scene.at(1, Internet::Unknown, &reported), [Offline, PluginDown]);
        assert_eq!(scene.at(2, Internet::Unknown, &reported), [Offline, PluginDown]);
        // Streams get their time to reconnect.
        assert_eq!(scene.at(60, Internet::Reachable, &reported), [DeliveryWaiting, PluginDown]);
    }

    #[test]
    fn the_words_of_a_relay_name_no_person_and_no_event() {
        let npub = "npub10elfcs4fr0l0r8af98jlmgdh9c8tcxjvz9qkw038js35mp4dma8qzvjptg";
        let effect = format!("blocked: {npub} hat für {} nicht bezahlt", "ab".repeat(32));
        let mut scene = Scene::new();
        scene.at(0, Internet::Reachable, &[Problem::new(DeliveryWaiting, "wss://a", effect)]);
        assert_eq!(scene.list.entries()[0].effect, "blocked: … hat für … nicht bezahlt");
    }

    #[test]
    fn being_offline_is_a_warning_while_nothing_waits() {
        let mut scene = Scene::new();
        assert_eq!(scene.at(0, Internet::Unreachable, &[]), []);
        assert_eq!(scene.at(20, Internet::Unreachable, &[]), [Offline]);
        assert_eq!(scene.list.entries()[0].severity, Severity::Warning);
    }
}
