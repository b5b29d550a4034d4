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

/// A public copy makes an event public, as a public topic does, and adds its topics. The other replica serves it already.
fn merged(present: &Placement, wanted: &Placement, is_request: bool) -> Placement {
    let mut merged = present.clone();
    if wanted.audience == Audience::Public && present.audience != Audience::Parties {
        merged.audience = Audience::Public;
        extend(&mut merged.topics, wanted.topics.iter().cloned());
    }

    // A restore keeps the later requests to delete, but does not know their audience.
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
    fn only_a_public_copy_widens_an_event() {
        use Audience::*;

        let (old, in_town) = (placed(Local(LocalReason::Old), &[]), placed(Public, &["town"]));
        for (present, copy, expected) in [
            (&old, &in_town, &in_town),
            (&in_town, &old, &in_town),
            (&in_town, &placed(Private, &["replicas"]), &in_town),
            (&in_town, &placed(Public, &["cats"]), &placed(Public, &["town", "cats"])),
            (&placed(Private, &["replicas"]), &in_town, &placed(Public, &["replicas", "town"])),
            (&placed(Private, &["family"]), &in_town, &placed(Public, &["family", "town"])),
            (&placed(Private, &["family"]), &old, &placed(Private, &["family"])),
            (&placed(Isolated, &[]), &in_town, &in_town),
            (&placed(Isolated, &[]), &placed(Parties, &[]), &placed(Parties, &[])),
            (&placed(Parties, &[]), &in_town, &placed(Parties, &[])),
        ] {
            assert_eq!(&merged(present, copy, true), expected, "{present:?} + {copy:?}");
        }
    }
}
