//! Places what another replica has sent. That replica has decided about it, so no rule applies again.

use nostr_gateway_protocol::{Event, Reason, TopicName, kinds};

use super::{Placed, Related, WayIn, extend};
use crate::{Audience, Placement, PrivateTopics, replicas::ReplicaCopy};

pub(super) fn place(
    event: &Event,
    way: &WayIn,
    copy: &ReplicaCopy,
    related: &Related,
    private: &PrivateTopics,
) -> Placed {
    let mut wanted = copy.placement.clone();
    if kinds::is_for_parties_only(event.kind) {
        wanted.audience = Audience::Parties;
    }

    // A public topic of the sender may have the name of a private one here.
    match wanted.audience {
        Audience::Public => wanted.topics.retain(|topic| !private.contains(topic)),
        Audience::Private => wanted.topics = Vec::from_iter(way.origin.topic().cloned()),
        Audience::Local(_) | Audience::Parties | Audience::Isolated => wanted.topics.clear(),
    }

    let placement = match &related.present {
        Some(present) => merged(present, &wanted, event.kind == kinds::DELETION),
        None => wanted.clone(),
    };
    Placed { placement, wanted, deferred: None, remark: None }
}

/// Why this gateway takes no copies from this topic.
pub(crate) fn refusal(topic: Option<&TopicName>, private: &PrivateTopics) -> Option<Reason> {
    let is_replica = topic.is_some_and(|topic| private.is_for_replicas(topic));
    (!is_replica).then(|| Reason::restricted("it is only for the replicas of its relay"))
}

/// The other replica serves its copy to all clients already. So the copy widens the event here, as a topic's does.
fn merged(present: &Placement, wanted: &Placement, is_request: bool) -> Placement {
    let mut merged = present.clone();
    let widens = match wanted.audience {
        Audience::Public => present.audience != Audience::Parties,
        Audience::Private => matches!(present.audience, Audience::Private | Audience::Isolated),
        Audience::Local(_) | Audience::Parties | Audience::Isolated => false,
    };
    if widens {
        merged.audience = wanted.audience;
        extend(&mut merged.topics, wanted.topics.iter().cloned());
    }

    // Earlier releases have imported and restored requests to delete without their audience.
    if is_request && (present.audience, wanted.audience) == (Audience::Isolated, Audience::Parties)
    {
        merged.audience = Audience::Parties;
    }
    merged
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::LocalReason;

    fn placed(audience: Audience, topics: &[&str]) -> Placement {
        Placement::new(audience, topics.iter().map(|name| TopicName::new(name).unwrap()).collect())
    }

    #[test]
    fn only_a_copy_that_all_clients_read_widens_an_event() {
        use Audience::*;

        let (old, in_town) = (placed(Local(LocalReason::Old), &[]), placed(Public, &["town"]));
        let inside = placed(Private, &["replicas"]);
        for (present, copy, expected) in [
            (&old, &in_town, &in_town),
            (&in_town, &old, &in_town),
            (&in_town, &inside, &in_town),
            (&in_town, &placed(Public, &["cats"]), &placed(Public, &["town", "cats"])),
            (&inside, &in_town, &placed(Public, &["replicas", "town"])),
            (&placed(Private, &["family"]), &in_town, &placed(Public, &["family", "town"])),
            (&placed(Private, &["family"]), &old, &placed(Private, &["family"])),
            (&placed(Isolated, &[]), &in_town, &in_town),
            (&placed(Isolated, &[]), &placed(Parties, &[]), &placed(Parties, &[])),
            (&placed(Isolated, &[]), &inside, &inside),
            (&placed(Private, &["family"]), &inside, &placed(Private, &["family", "replicas"])),
            (&placed(Parties, &[]), &inside, &placed(Parties, &[])),
            (&placed(Parties, &[]), &in_town, &placed(Parties, &[])),
        ] {
            assert_eq!(&merged(present, copy, true), expected, "{present:?} + {copy:?}");
        }
    }
}
