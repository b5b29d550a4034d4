//! Keeps remote clients from copying the whole store: a broad filter gets only recent events.

use nostr_gateway_plugin::{
    Context, Event, EventFilter, QueryFilter, Verdict, config, export_event_filter, now,
    queries::{Filter, Query, QueryVerdict, Verb},
};

struct NoScraping {
    window_s: u64,
}

impl EventFilter for NoScraping {
    fn init() -> Result<Self, String> {
        Ok(Self { window_s: config::required("window_s")? })
    }

    fn evaluate(&mut self, _event: Event, _context: Context) -> Verdict {
        Verdict::Accept
    }
}

impl QueryFilter for NoScraping {
    fn check(&mut self, query: Query) -> QueryVerdict {
        if query.is_local || !query.filters.iter().any(is_broad) {
            return QueryVerdict::Accept;
        }
        if query.verb == Verb::NegOpen {
            return QueryVerdict::Reject("restricted: name ids, authors or tags".to_owned());
        }
        let since = now().saturating_sub(self.window_s);
        let narrow = |filter: &Filter| {
            // These conditions are added to those of the client's filter.
            let since = if is_broad(filter) { Some(since) } else { None };
            Some(Filter { since, ..Filter::default() })
        };
        QueryVerdict::Narrow(query.filters.iter().map(narrow).collect())
    }
}

fn is_broad(filter: &Filter) -> bool {
    filter.ids.is_empty() && filter.authors.is_empty() && filter.tags.is_empty()
}

export_event_filter!(NoScraping, queries);

#[cfg(test)]
mod tests {
    use nostr_gateway_plugin::testing::{self, Gateway};

    use super::*;

    #[test]
    fn only_broad_filters_of_remote_clients_are_limited() {
        let gateway = Gateway::of("plugin.toml");
        let mut filter = gateway.start::<NoScraping>().unwrap();
        let by_author = Filter { authors: vec![testing::author(1)], ..Filter::default() };
        let mut query = testing::query(&[Filter::default(), by_author]);
        let recent = Filter { since: Some(gateway.now() - 3_600), ..Filter::default() };
        assert_eq!(
            filter.check(&query),
            QueryVerdict::Narrow(vec![Some(recent), Some(Filter::default())])
        );
        query.verb = Verb::NegOpen;
        assert!(matches!(filter.check(&query), QueryVerdict::Reject(_)));
        query.is_local = true;
        assert_eq!(filter.check(&query), QueryVerdict::Accept);
    }
}
