//! How filters are fitted to limits.

use nostr_gateway_protocol::PublicKey;

use super::*;

fn fit(learned: &LearnedLimits, filter: &Filter, bytes: usize) -> Fitted {
    learned
        .fit(filter, &RequestLimits { bytes, ..learned.with_announced(&RemoteLimits::default()) })
}

fn learned(limits: &[(Limit, usize)]) -> LearnedLimits {
    let mut learned = LearnedLimits::new();
    for (limit, max) in limits {
        learned.set(*limit, *max, unix_now() + 100);
    }
    learned
}

fn announced(change: impl FnOnce(&mut RemoteLimits)) -> RequestLimits {
    let mut limits = RemoteLimits::default();
    change(&mut limits);
    LearnedLimits::new().with_announced(&limits)
}

#[test]
fn a_filter_is_cut_into_filters_that_match_the_same() {
    let keys: Vec<PublicKey> = (0..200).map(|n| PublicKey([n; 32])).collect();
    let values: Vec<String> = (0..70).map(|n| format!("value {n:03}")).collect();
    let filter = Filter {
        authors: Some(keys.clone()),
        tags: vec![(b't', values.clone())],
        ..Filter::default()
    };
    let pieces = fit(&learned(&[(Limit::TagValues, 30)]), &filter, 2_000).pieces;
    let mut pairs = Vec::new();
    for piece in &pieces {
        assert!(length(piece) <= 2_000 && piece.tags[0].1.len() <= 30);
        for key in piece.authors.iter().flatten() {
            pairs.extend(piece.tags[0].1.iter().map(|value| (*key, value.clone())));
        }
    }
    pairs.sort();
    let all = keys.iter().flat_map(|key| values.iter().map(|value| (*key, value.clone())));
    assert!(pairs.into_iter().eq(all), "each pair once");
    assert_eq!(fit(&learned(&[]), &filter, 1 << 20).pieces, [filter]);
}

#[test]
fn only_refused_values_are_left_out() {
    let of = |json: &str| Filter::parse(json).unwrap();
    let filter = of(r##"{"kinds":[1,4],"#t":["a","long"]}"##);
    let mut limits = learned(&[(Limit::ValueBytes, 3)]);
    limits.refuse_value(List::Kinds.value_key(&filter, 1));
    let Fitted { pieces, left_out } = fit(&limits, &filter, 1_000);
    assert_eq!((pieces, left_out), (vec![of(r##"{"kinds":[1],"#t":["a"]}"##)], 2));
    assert_eq!(fit(&limits, &of(r##"{"#t":["long"]}"##), 1_000).pieces, []);
    let other_shape = of(r#"{"kinds":[1,4]}"#);
    assert_eq!(fit(&limits, &other_shape, 1_000).pieces, [other_shape]);
}

#[test]
fn a_limit_ends_in_time_also_if_the_clock_was_ahead() {
    let mut limits = LearnedLimits::new();
    for (expires_at, expected) in
        [(unix_now() + 60, Some(10)), (unix_now() - 1, None), (unix_now() + 400 * 86_400, None)]
    {
        limits.set(Limit::Kinds, 10, expires_at);
        assert_eq!(limits.get(Limit::Kinds), expected);
    }
}

#[test]
fn ids_per_request_respect_the_limits_of_the_relay() {
    let of = |max_limit, bytes| {
        announced(|limits| (limits.max_limit, limits.max_message_length) = (max_limit, bytes))
            .ids_per_request()
    };
    assert_eq!([of(None, None), of(Some(100), None), of(Some(10_000), None)], [500, 100, 500]);
    assert_eq!([of(None, Some(1_024)), of(Some(1), Some(1_024))], [12, 1]);
}

#[test]
fn filters_share_requests_within_the_limits() {
    let filters = |count: u16, authors: u8| -> Vec<Filter> {
        let authors = Some((0..authors).map(|author| PublicKey([author; 32])).collect());
        let filter = Filter { authors, ..Filter::default() };
        (0..count).map(|kind| Filter { kinds: Some(vec![kind]), ..filter.clone() }).collect()
    };
    let sizes = |all: Vec<Filter>, max_filters, bytes| -> Vec<usize> {
        let limits = announced(|limits| {
            (limits.max_filters, limits.max_message_length) = (Some(max_filters), Some(bytes));
        });
        let groups = limits.group(all.clone(), |filter| filter);
        assert_eq!(groups.concat(), all);
        groups.iter().map(Vec::len).collect()
    };
    assert_eq!(sizes(filters(25, 1), 10, 100_000), [10, 10, 5]);
    assert_eq!(sizes(filters(25, 1), 1, 100_000), [1; 25]);
    assert_eq!(sizes(filters(4, 100), 10, 15_000), [2, 2]);
    assert!(sizes(Vec::new(), 10, 100).is_empty());
}
