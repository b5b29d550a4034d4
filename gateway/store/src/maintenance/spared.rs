//! The events that a retention rule must skip: those of owners, messages for them, pending deliveries,
//! the decisions, lists and wallets of admitted people, and the lists that plugins use.

use std::collections::HashSet;

use nostr_gateway_protocol::{inbox::CARD, kinds::GIFT_WRAP};
use rusqlite::params_from_iter;

use super::{
    retention_filter::{RetentionCutoff, SPARED_OF_ADMITTED},
    selection::Evictor,
    used_lists,
};
use crate::{
    database::open,
    events::totals::{Total, WHOLE_STORE},
    memory,
    tag_index::{TagIndex, keys::tag_key},
};

/// The spared events at one moment.
#[derive(Default)]
pub(super) struct SparedEvents {
    rows: HashSet<i64>,
    /// Events after this row were stored later, and wait for the next round.
    head: i64,
    /// Those that the rule covers. They do not count for its limits.
    pub total: Total,
}

impl SparedEvents {
    /// `topic` is the id of the rule's topic.
    pub fn find(
        evictor: &impl Evictor,
        cutoff: &RetentionCutoff,
        topic: i64,
    ) -> rusqlite::Result<Self> {
        let connection = evictor.database();
        let tags = TagIndex::new(connection, evictor.tag_tail());
        let mut spared = Self { head: open::head(connection)?.cast_signed(), ..Self::default() };
        let mut add = |from: &str, values: &[i64]| -> rusqlite::Result<()> {
            let mut statement = connection.prepare_cached(&format!(
                "SELECT row, kind, octet_length(json) FROM {from} AND (?1 = {WHOLE_STORE} OR EXISTS \
                 (SELECT 1 FROM memberships AS m \
                 WHERE m.topic = ?1 AND m.created_at = events.created_at AND m.event = row))"
            ))?;
            let mut rows = statement.query(params_from_iter([topic].iter().chain(values)))?;
            while let Some(row) = rows.next()? {
                let event = row.get(0)?;
                if !evictor.is_evicted(event)
                    && spared.rows.insert(event)
                    && cutoff.rule.covers(row.get(1)?)
                {
                    spared.total.events += 1;
                    spared.total.bytes += row.get::<_, i64>(2)?.unsigned_abs();
                }
            }
            Ok(())
        };

        for row in used_lists::rows(evictor, |kind| cutoff.rule.covers(kind))? {
            add("events WHERE row = ?2", &[row])?;
        }
        for owner in evictor.owners().iter() {
            if let Some(author) = memory::author_number(connection, owner)? {
                add("events INDEXED BY events_by_author WHERE author = ?2", &[author.into()])?;
            }
            if cutoff.spares_messages {
                for place in tags.events(tag_key(b'p', &owner.to_string())) {
                    add("events WHERE row = ?2 AND kind = ?3", &[place?.row, GIFT_WRAP.into()])?;
                }
            }
        }
        if cutoff.rule.kinds.is_empty() {
            for key in &evictor.admitted() {
                let Some(author) = memory::author_number(connection, key)? else { continue };
                for kinds in SPARED_OF_ADMITTED {
                    let from = "events INDEXED BY events_by_author WHERE author = ?2 AND kind BETWEEN ?3 AND ?4";
                    add(from, &[author.into(), (*kinds.start()).into(), (*kinds.end()).into()])?;
                }
            }
        }
        if cutoff.spares_messages {
            add(
                "deliveries INDEXED BY deliveries_pending CROSS JOIN events INDEXED BY events_by_id \
                 ON substr(events.id, 1, 8) = substr(deliveries.id, 1, 8) WHERE state = 'pending'",
                &[],
            )?;
        }
        // Unlike the other exempt kinds, cards are among the ordinary events of a topic.
        if topic != WHOLE_STORE && cutoff.rule.kinds.is_empty() {
            add("events INDEXED BY events_by_kind WHERE kind = ?2", &[CARD.into()])?;
        }
        Ok(spared)
    }

    pub fn contains(&self, row: i64) -> bool {
        row > self.head || self.rows.contains(&row)
    }
}
