//! Uses connections that are left for relays from which authors read, so that their answers arrive live.

use std::collections::{BTreeMap, BTreeSet};

use super::{Plan, PlanInput, PlannedRelay, PublicKey, RelayAddress, RelayHealth, Role};

/// Opens the relay that most authors without an open one list, as long as there is room.
pub(super) fn add(plan: &mut Plan, input: &PlanInput<'_>) {
    let is_good = |relay: &RelayAddress| match input.health.get(relay) {
        None | Some(RelayHealth::Good) => true,
        Some(RelayHealth::Away(time)) => *time < input.limits.stand_in_after,
        Some(RelayHealth::Dead) => false,
    };
    let mut waiting = BTreeMap::<&RelayAddress, BTreeSet<&PublicKey>>::new();
    for (author, relays) in input.read_relays {
        if !relays.iter().any(|relay| plan.relays.contains_key(relay) && is_good(relay)) {
            for relay in relays.iter().filter(|relay| is_good(relay)) {
                waiting.entry(relay).or_default().insert(author);
            }
        }
    }
    let room = input.limits.relays.saturating_sub(input.kept_for_fallback());
    while plan.relays.keys().filter(|relay| !input.fallback.contains(relay)).count() < room {
        let is_open = |relay: &RelayAddress| input.current.relays.contains_key(relay);
        let best = waiting.iter().max_by_key(|(relay, authors)| (is_open(relay), authors.len()));
        let Some((relay, authors)) = best.map(|(relay, authors)| (*relay, authors.clone())) else {
            return;
        };
        waiting.remove(relay);
        let of_host = plan.relays.keys().filter(|open| open.host() == relay.host()).count();
        if of_host >= input.limits.per_host {
            continue;
        }
        waiting.retain(|_, others| {
            others.retain(|author| !authors.contains(author));
            !others.is_empty()
        });
        plan.left_out.remove(relay);
        plan.relays.insert(relay.clone(), PlannedRelay::new(Role::Inbox));
    }
}
