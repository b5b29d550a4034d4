//! Stand-ins: relays for authors whose homes are unreachable, or who have none.

use std::{collections::BTreeMap, time::Duration};

use super::{
    Plan, PlanInput, PlannedRelay, PublicKey, RelayAddress, RelayHealth, Role, SubstitutionReason,
};

/// State of an author's homes.
enum Homes {
    None,
    /// All are reachable, as far as is known.
    There,
    /// Some have been away for long enough to be substituted.
    SomeAway,
    /// All are away, each for at least so long.
    AllAway(Duration),
}

/// Adds stand-ins to a plan of homes.
pub(super) fn add(plan: &mut Plan, situation: &PlanInput<'_>) {
    let seats = SubstitutePlanner { situation };
    let homeless = seats.stand_in_from_lists(plan);
    let fallback = seats.fallback(plan);
    for author in homeless {
        let Some(place) = plan.authors.get_mut(&author) else { continue };
        for relay in &fallback {
            place.stand_ins.push(relay.clone());
            let opened = plan.relays.entry(relay.clone());
            opened.or_insert_with(|| PlannedRelay::new(Role::Fallback)).stand_ins.insert(author);
        }
    }
}

struct SubstitutePlanner<'a> {
    situation: &'a PlanInput<'a>,
}

impl SubstitutePlanner<'_> {
    fn health(&self, relay: &RelayAddress) -> RelayHealth {
        self.situation.health.get(relay).copied().unwrap_or_default()
    }

    /// Whether authors can be read from the relay now, as far as is known.
    fn serves(&self, relay: &RelayAddress) -> bool {
        match self.health(relay) {
            RelayHealth::Good => true,
            RelayHealth::Away(time) => time < self.situation.limits.stand_in_after,
            RelayHealth::Dead => false,
        }
    }

    fn homes(&self, homes: &[RelayAddress]) -> Homes {
        let away = |relay: &RelayAddress| match self.health(relay) {
            RelayHealth::Away(time) if time >= self.situation.limits.stand_in_after => Some(time),
            _ => None,
        };
        let times: Vec<_> = homes.iter().filter_map(away).collect();
        match times.iter().min() {
            _ if homes.is_empty() => Homes::None,
            None => Homes::There,
            Some(least) if times.len() == homes.len() => Homes::AllAway(*least),
            Some(_) => Homes::SomeAway,
        }
    }

    /// Assigns authors whose homes are away to other relays of their lists: to one that is open anyway or, if
    /// no home is left, to one that is opened instead of those that are away. Returns the authors who need a
    /// fallback.
    fn stand_in_from_lists(&self, plan: &mut Plan) -> Vec<PublicKey> {
        let mut room = self.room(plan);
        let (mut homeless, mut waiting) = (Vec::new(), BTreeMap::new());
        for (author, list) in self.situation.authors {
            let Some(place) = plan.authors.get_mut(author) else { continue };
            let state = self.homes(&place.homes);
            match state {
                Homes::There => continue,
                Homes::None => {
                    homeless.push(*author);
                    continue;
                }
                Homes::SomeAway => place.why = Some(SubstitutionReason::OneAway),
                Homes::AllAway(_) => place.why = Some(SubstitutionReason::Away),
            }
            let others = list.relays().iter().filter(|relay| !place.homes.contains(relay));
            let others: Vec<_> = others.filter(|relay| self.serves(relay)).collect();
            let open = others.iter().find(|relay| plan.relays.contains_key(**relay));
            match (open, state) {
                (Some(relay), _) => {
                    place.stand_ins.push((*relay).clone());
                    if let Some(opened) = plan.relays.get_mut(*relay) {
                        opened.stand_ins.insert(*author);
                    }
                }
                (None, Homes::AllAway(time)) => {
                    waiting.insert(*author, (others, time));
                }
                (None, _) => {}
            }
        }
        while room > 0
            && let Some(relay) = self.most_wanted(&waiting, plan)
        {
            let relay = relay.clone();
            let here =
                |(_, (others, _)): &(_, &mut (Vec<&RelayAddress>, _))| others.contains(&&relay);
            let authors: Vec<PublicKey> =
                waiting.iter_mut().filter(here).map(|(author, _)| *author).collect();
            for author in &authors {
                waiting.remove(author);
                if let Some(place) = plan.authors.get_mut(author) {
                    place.stand_ins.push(relay.clone());
                }
            }
            plan.left_out.remove(&relay);
            let mut opened = PlannedRelay::new(Role::StandIn);
            opened.stand_ins.extend(authors);
            plan.relays.insert(relay, opened);
            room -= 1;
        }
        let max_wait = self.situation.limits.fall_back_after;
        let impatient = waiting.into_iter().filter(|(_, (_, time))| *time >= max_wait);
        homeless.extend(impatient.map(|(author, _)| author));
        homeless
    }

    /// How many relays may be opened as stand-ins: as many as there are missing connections.
    fn room(&self, plan: &Plan) -> usize {
        let limits = self.situation.limits;
        let kept_free = self.situation.kept_for_fallback();
        let serving = plan.relays.keys().filter(|relay| self.serves(relay)).count();
        limits.relays.saturating_sub(kept_free + serving)
    }

    /// The relay that most of the waiting authors list. Between equal ones, it is one of the current plan,
    /// then the first by name.
    fn most_wanted<'b>(
        &self,
        waiting: &BTreeMap<PublicKey, (Vec<&'b RelayAddress>, Duration)>,
        plan: &Plan,
    ) -> Option<&'b RelayAddress> {
        let mut wanted = BTreeMap::<&RelayAddress, usize>::new();
        for relay in waiting.values().flat_map(|(others, _)| others) {
            *wanted.entry(relay).or_default() += 1;
        }
        let host_has_room = |relay: &RelayAddress| {
            let of_host = plan.relays.keys().filter(|open| open.host() == relay.host()).count();
            of_host < self.situation.limits.per_host
        };
        let candidates = wanted.into_iter().filter(|(relay, _)| host_has_room(relay));
        let before = |relay: &RelayAddress| self.situation.current.relays.contains_key(relay);
        // `max_by_key` returns the last of equal ones.
        let best = candidates.rev().max_by_key(|(relay, authors)| (*authors, before(relay)));
        best.map(|(relay, _)| relay)
    }

    /// Relays for authors who have none: the operator's choice, else the relays with the most homes, else the
    /// last resort. Relays that are away are skipped.
    fn fallback(&self, plan: &Plan) -> Vec<RelayAddress> {
        let limits = self.situation.limits;
        let first = |relays: &[RelayAddress]| -> Vec<RelayAddress> {
            let serving = relays.iter().filter(|relay| self.serves(relay));
            serving.take(limits.per_author).cloned().collect()
        };
        let chosen = first(self.situation.fallback);
        if !chosen.is_empty() {
            return chosen;
        }
        // If the operator's relays are all away, the best others are used meanwhile.
        let homes = plan.relays.iter().filter(|(_, opened)| opened.role == Role::Home);
        let mut homes: Vec<_> = homes.map(|(relay, opened)| (opened.homes.len(), relay)).collect();
        homes.sort_by_key(|(authors, relay)| (usize::MAX - authors, *relay));
        let homes: Vec<RelayAddress> = homes.into_iter().map(|(_, relay)| relay.clone()).collect();
        let chosen = first(&homes);
        if chosen.is_empty() { first(self.situation.last_resort) } else { chosen }
    }
}
