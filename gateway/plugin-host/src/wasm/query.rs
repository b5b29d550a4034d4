//! Converts a client's query for a read hook, and applies the hook's verdict.

use nostr_gateway_pipeline::{ClientQuery, QueryVerb, Role};
use nostr_gateway_protocol::{EventId, Filter, PublicKey, Reason};

use super::bindings::queries::{Query, QueryFilter, QueryVerdict, Verb};
use crate::chain::verdict;

pub enum Checked {
    Accept,
    Reject(Reason),
    Narrow(Vec<Filter>),
}

/// In a record, an empty list would read as no condition.
fn visible(filters: &[Filter]) -> impl Iterator<Item = &Filter> {
    filters.iter().filter(|filter| !filter.matches_nothing())
}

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
    let kept = visible(filters)
        .zip(conditions)
        .filter_map(|(filter, more)| Some(narrowed(filter.clone(), more?)));
    let mut kept: Vec<_> =
        kept.collect::<Option<_>>().ok_or("narrow has an invalid id, key or tag name")?;
    if kept.is_empty() {
        kept.push(Filter { ids: Some(Vec::new()), ..Filter::default() });
    }
    Ok(Checked::Narrow(kept))
}

/// Only adds conditions, and removes values from lists. `None` if `more` is invalid.
fn narrowed(mut filter: Filter, more: QueryFilter) -> Option<Filter> {
    filter.ids =
        common(filter.ids, more.ids.iter().map(|id| EventId::parse(id)).collect::<Option<_>>()?);
    filter.authors = common(
        filter.authors,
        more.authors.iter().map(|key| PublicKey::parse(key)).collect::<Option<_>>()?,
    );
    filter.kinds = common(filter.kinds, more.kinds);
    for mut tag in more.tags {
        let [letter @ (b'a'..=b'z' | b'A'..=b'Z')] = *tag.first()?.as_bytes() else { return None };
        let own = filter
            .tags
            .extract_if(.., |(name, _)| *name == letter)
            .next()
            .map(|(_, values)| values);
        filter.tags.extend(common(own, tag.split_off(1)).map(|values| (letter, values)));
    }
    filter.tags.sort();
    filter.since = filter.since.max(more.since);
    filter.until = filter.until.into_iter().chain(more.until).min();
    filter.limit = filter.limit.into_iter().chain(more.limit).min();
    Some(filter)
}

fn common<T: Ord>(own: Option<Vec<T>>, mut more: Vec<T>) -> Option<Vec<T>> {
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
