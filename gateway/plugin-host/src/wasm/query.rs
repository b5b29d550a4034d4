//! Converts a client's query for a read hook, and applies the hook's verdict.
//!
//! A hook never returns filters, but only further conditions. They are intersected with the client's filters here, so
//! no plugin can make a query return more.

use nostr_gateway_pipeline::{ClientQuery, QueryVerb, Role};
use nostr_gateway_protocol::{EventId, Filter, PublicKey, Reason};

use super::bindings::queries::{Query, QueryFilter, QueryVerdict, Verb};
use crate::chain::verdict;

pub enum Checked {
    Accept,
    Reject(Reason),
    Narrow(Vec<Filter>),
}

/// The filters that the hook sees. Leaves out a filter with an empty list: it matches nothing, but the hook would read
/// the empty list as no condition.
fn visible(filters: &[Filter]) -> impl Iterator<Item = &Filter> {
    filters.iter().filter(|filter| !filter.matches_nothing())
}

/// Converts a query to the type in `wit/`.
pub fn lowered(ClientQuery { verb, filters, topic, address, viewer }: &ClientQuery) -> Query {
    Query {
        verb: match verb {
            QueryVerb::Req => Verb::Req,
            QueryVerb::Count => Verb::Count,
            QueryVerb::NegOpen => Verb::NegOpen,
        },
        filters: visible(filters).map(record).collect(),
        topic: topic.as_ref().map(ToString::to_string),
        authenticated: viewer.keys().iter().map(ToString::to_string).collect(),
        address: address.to_canonical().to_string(),
        is_local: viewer.role() != Role::Remote
            && !viewer.is_visitor()
            && address.to_canonical().is_loopback(),
    }
}

fn record(filter: &Filter) -> QueryFilter {
    let tag = |(letter, values): &(u8, Vec<String>)| {
        [&[char::from(*letter).to_string()], &values[..]].concat()
    };
    QueryFilter {
        ids: filter.ids.iter().flatten().map(ToString::to_string).collect(),
        authors: filter.authors.iter().flatten().map(ToString::to_string).collect(),
        kinds: filter.kinds.clone().unwrap_or_default(),
        tags: filter.tags.iter().map(tag).collect(),
        since: filter.since,
        until: filter.until,
        limit: filter.limit,
        has_search: filter.words().is_some(),
    }
}

/// Applies a hook's verdict to the filters that it was asked about.
///
/// # Errors
/// When the verdict is invalid.
pub fn checked(filters: &[Filter], verdict: QueryVerdict) -> Result<Checked, &'static str> {
    let conditions = match verdict {
        QueryVerdict::Accept => return Ok(Checked::Accept),
        QueryVerdict::Reject(text) => return Ok(Checked::Reject(verdict::reason(&text))),
        QueryVerdict::Narrow(conditions) => conditions,
    };
    if conditions.len() != visible(filters).count() {
        return Err("narrow needs one entry for each filter");
    }
    let mut kept = Vec::new();
    for (filter, more) in visible(filters).zip(conditions) {
        // With `None`, the hook drops the filter.
        let Some(more) = more else { continue };
        let filter = narrowed(filter.clone(), more);
        kept.push(filter.ok_or("narrow has an invalid id, key or tag name")?);
    }
    if kept.is_empty() {
        // It matches nothing, so the client gets an ordinary empty answer.
        kept.push(Filter { ids: Some(Vec::new()), ..Filter::default() });
    }
    Ok(Checked::Narrow(kept))
}

/// Only adds conditions, and removes values from lists. `None` if `more` is invalid.
fn narrowed(mut filter: Filter, more: QueryFilter) -> Option<Filter> {
    let ids = more.ids.iter().map(|id| EventId::parse(id)).collect::<Option<_>>()?;
    let authors = more.authors.iter().map(|key| PublicKey::parse(key)).collect::<Option<_>>()?;
    filter.ids = intersection(filter.ids, ids);
    filter.authors = intersection(filter.authors, authors);
    filter.kinds = intersection(filter.kinds, more.kinds);
    for tag in more.tags {
        let (name, values) = tag.split_first()?;
        let letter = match *name.as_bytes() {
            [letter] if letter.is_ascii_alphabetic() => letter,
            _ => return None,
        };
        let index = filter.tags.iter().position(|(own, _)| *own == letter);
        let own_values = index.map(|index| filter.tags.remove(index).1);
        if let Some(values) = intersection(own_values, values.to_vec()) {
            filter.tags.push((letter, values));
        }
    }
    filter.tags.sort();
    filter.since = filter.since.max(more.since);
    filter.until = filter.until.into_iter().chain(more.until).min();
    filter.limit = filter.limit.into_iter().chain(more.limit).min();
    Some(filter)
}

/// The values that both conditions allow. The client's `None` and the hook's empty list allow all. `own` is sorted.
fn intersection<T: Ord>(own: Option<Vec<T>>, mut more: Vec<T>) -> Option<Vec<T>> {
    if more.is_empty() {
        return own;
    }
    more.sort();
    more.dedup();
    more.retain(|value| own.as_ref().is_none_or(|own| own.binary_search(value).is_ok()));
    Some(more)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn conditions_only_narrow() {
        let parse = |json| Filter::parse(json).unwrap();
        let own = r##"{"kinds":[1,7],"#t":["a","b"],"since":5,"until":9,"limit":3}"##;
        for (more, wanted) in [
            ("{}", own),
            (r##"{"kinds":[1,4,7],"#t":["a","b","c"],"since":1,"until":99,"limit":500}"##, own),
            (
                r##"{"kinds":[4],"#d":["x"],"#t":["b"],"since":6,"until":8,"limit":1}"##,
                r##"{"kinds":[],"#d":["x"],"#t":["b"],"since":6,"until":8,"limit":1}"##,
            ),
        ] {
            assert_eq!(narrowed(parse(own), record(&parse(more))), Some(parse(wanted)));
        }
        assert!(checked(&[parse(own)], QueryVerdict::Narrow(vec![None, None])).is_err());
    }
}
