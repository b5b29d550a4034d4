//! Maps results of the store to responses for an event's sender. A response must not reveal an event that the sender
//! may not read.

use nostr_gateway_protocol::{Prefix, Reason, kinds};

use crate::{
    Outcome, StoreError, Tombstone, WriteOutcome, event::refusals::Cause, ingest::answer::Answer,
};

/// Details of a failure are for the log only.
const NOT_STORED: &str = "the event could not be stored";

/// What the sender of an event may learn.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Disclosure {
    pub is_client: bool,
    /// It may not learn that the event is or was stored.
    pub conceal_presence: bool,
    /// It may not learn that a newer version is stored.
    pub conceal_newer: bool,
}

/// Returns the response to a committed write. If the outcome is concealed, the sender gets the OK of a new event.
pub(super) fn written(outcome: WriteOutcome, disclosure: Disclosure) -> Answer {
    let Disclosure { is_client, conceal_presence, conceal_newer } = disclosure;
    let superseded = Reason::new(Prefix::Replaced, "a newer version of this event is stored");
    let accept = Answer::accepted;
    let refuse = Answer::refuse_verified;
    match outcome {
        WriteOutcome::New(seq) => accept(Outcome::Stored(seq)),
        WriteOutcome::AddedToTopic(seq) if conceal_presence => accept(Outcome::Stored(seq)),
        WriteOutcome::AddedToTopic(seq) => accept(Outcome::AddedToTopic(seq)),
        WriteOutcome::Duplicate if conceal_presence => accept(Outcome::Shadowed),
        WriteOutcome::Duplicate => accept(Outcome::Duplicate),
        WriteOutcome::Superseded if conceal_newer => {
            Answer::refuse_silently(Cause::Replaced, superseded)
        }
        WriteOutcome::Superseded if is_client => refuse(Cause::Replaced, superseded),
        // This refusal is not recorded, because peers, relays and imports deliver old versions all the time.
        WriteOutcome::Superseded => Answer { grounds: None, ..refuse(Cause::Replaced, superseded) },
        WriteOutcome::SupersededByExpired if is_client => refuse(Cause::Replaced, newer_expired()),
        WriteOutcome::SupersededByExpired => {
            Answer { grounds: None, ..refuse(Cause::Replaced, newer_expired()) }
        }
        WriteOutcome::Expired => refuse(Cause::Retention, Reason::invalid(kinds::EXPIRED)),
        WriteOutcome::Tombstoned(Tombstone::Deleted) if conceal_presence => {
            Answer::refuse_silently(Cause::Deleted, Tombstone::Deleted.reason())
        }
        WriteOutcome::Tombstoned(tombstone) => refuse(Cause::Deleted, tombstone.reason()),
    }
}

/// Logs only at debug level, because the store logs the cause once for all events.
pub(super) fn write_failure(error: StoreError) -> Answer {
    tracing::debug!(%error, "an event was not stored");
    let reason = match error {
        StoreError::DiskFull => Reason::error(error.to_string()),
        _ => Reason::error(NOT_STORED),
    };
    Answer::refuse_verified(Cause::Store, reason)
}

pub(super) fn read_failure(error: StoreError) -> Answer {
    tracing::error!(%error, "the store failed");
    Answer::refuse_unverified(Cause::Store, Reason::error(NOT_STORED))
}

fn newer_expired() -> Reason {
    Reason::new(Prefix::Replaced, "a newer version of this event has expired (NIP-40)")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn concealed_events_get_the_ok_of_a_new_event() {
        use WriteOutcome::*;
        let peer = Disclosure { is_client: false, conceal_presence: false, conceal_newer: false };
        let reader = Disclosure { is_client: true, ..peer };
        let outsider = Disclosure { conceal_presence: true, ..reader };
        let outsider_of_newer = Disclosure { conceal_newer: true, ..reader };
        let new = (true, "");
        let duplicate = (true, "duplicate: already have this event");
        let replaced = (false, "replaced: a newer version of this event is stored");
        let deleted = (false, "blocked: the event was deleted by its author (NIP-09)");
        let vanished = (false, "blocked: the author requested to vanish (NIP-62)");
        let removed = (false, "blocked: deleted by the relay operator");
        // The last column is what the operator finds in `refused`.
        for (outcome, disclosure, ok, recorded) in [
            (New(1), reader, new, None),
            (New(1), outsider, new, None),
            (AddedToTopic(1), reader, duplicate, None),
            (AddedToTopic(1), outsider, new, None),
            (Duplicate, peer, duplicate, None),
            (Duplicate, outsider, new, None),
            (Duplicate, outsider_of_newer, duplicate, None),
            (Superseded, peer, replaced, None),
            (Superseded, reader, replaced, Some(Cause::Replaced)),
            (Superseded, outsider, replaced, Some(Cause::Replaced)),
            (Superseded, outsider_of_newer, new, Some(Cause::Replaced)),
            (Tombstoned(Tombstone::Deleted), reader, deleted, Some(Cause::Deleted)),
            (Tombstoned(Tombstone::Deleted), outsider, new, Some(Cause::Deleted)),
            (Tombstoned(Tombstone::Vanished), outsider, vanished, Some(Cause::Deleted)),
            (Tombstoned(Tombstone::Removed), peer, removed, Some(Cause::Deleted)),
        ] {
            let answer = written(outcome, disclosure);
            let (is_accepted, text) = answer.outcome.ok();
            let found = ((is_accepted, &*text), answer.grounds.map(|grounds| grounds.cause));
            assert_eq!(found, (ok, recorded), "{outcome:?}, {disclosure:?}");
        }
    }

    #[test]
    fn senders_learn_of_a_full_disk_but_of_no_other_failure() {
        let full = "the disk is full; nothing can be stored until there is room";
        for (error, text) in [
            (StoreError::DiskFull, full),
            (StoreError::damaged("page 7"), NOT_STORED),
            (StoreError::Other(full.to_owned()), NOT_STORED),
        ] {
            let refused = Outcome::Refused(Cause::Store, Reason::error(text));
            assert_eq!(write_failure(error).outcome, refused);
        }
    }
}
