//! Removes the hidden events of a class before its others. They can have any age, so this moves no cutoff.

use nostr_gateway_pipeline::{StoreError, budget::Class};

use super::{
    rule::Rule,
    selection::{self, Evictor},
    stored_class,
};
use crate::events::{
    hidden, topic_members,
    totals::{Total, WHOLE_STORE},
};

/// One pass over the hidden events, in the order of their arrival. It may take several steps.
pub(super) struct HiddenPass {
    class: Class,
    /// The last row that was read.
    cursor: i64,
}

impl HiddenPass {
    pub const fn new(class: Class) -> Self {
        Self { class, cursor: 0 }
    }

    /// Removes hidden events that a rule covers, until `max` is reached or the pass ends.
    pub fn remove(
        &mut self,
        evictor: &impl Evictor,
        rule: &Rule,
        max: Total,
    ) -> Result<Total, StoreError> {
        let database = evictor.database();
        let mut removed = Total::default();
        // A dry run may read a database from before events could be hidden.
        if !database.table_exists(None, "hidden")?
            || !stored_class::may_exist(database, self.class)?
        {
            return Ok(removed);
        }
        while removed.events < max.events && removed.bytes < max.bytes && !evictor.is_stopped() {
            let (rows, total) = self.select(evictor, rule, max.minus(removed))?;
            if rows.is_empty() {
                break;
            }
            evictor.evict(rows, rule.cause)?;
            removed = removed.plus(total);
        }
        Ok(removed)
    }

    fn select(
        &mut self,
        evictor: &impl Evictor,
        rule: &Rule,
        max: Total,
    ) -> rusqlite::Result<(Vec<i64>, Total)> {
        let database = evictor.database();
        let mut rows = Vec::new();
        let mut total = Total::default();
        let Some(topic) = rule.topic(database)? else { return Ok((rows, total)) };
        let mut select = database.prepare_cached(
            "SELECT DISTINCT event, kind, created_at, octet_length(json) \
             FROM hidden CROSS JOIN events ON row = event WHERE event > ?1 ORDER BY event",
        )?;
        let mut spared = None;
        let mut found = select.query([self.cursor])?;
        while total.events < max.events
            && total.bytes < max.bytes
            && rows.len() < evictor.chunk()
            && let Some(next) = found.next()?
        {
            let (row, kind, created_at, bytes): (i64, u16, i64, i64) = next.try_into()?;
            self.cursor = row;
            let is_candidate = rule.config.covers(kind)
                && !evictor.is_evicted(row)
                && stored_class::of_row(evictor, row)? == self.class
                && (topic == WHOLE_STORE || topic_members::is_member(database, topic, created_at, row)?)
                // Another of its topics may show it.
                && hidden::is_hidden(database, (created_at, row), None)?;
            if !is_candidate {
                continue;
            }
            let spared = match &mut spared {
                Some(spared) => spared,
                None => spared.insert(selection::spared(evictor, rule)?),
            };
            if !spared.contains(row) {
                rows.push(row);
                total = total.plus(Total { events: 1, bytes: bytes.unsigned_abs() });
            }
        }
        Ok((rows, total))
    }
}
