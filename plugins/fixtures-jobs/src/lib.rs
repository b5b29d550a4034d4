//! Test fixture for jobs, HTTP, downloads and the read hook. An event's content is a command:
//!
//! - `now PROBE` is rejected with the result of [`probe`].
//! - `queue PROBE` is accepted. Its job saves the result in `kv`, with the probe as the key.
//! - `wait KEY` waits until `kv` has `release` or `reject` under the key.
//! - `hide KEY` is hidden while `kv` has the key.
//!
//! With the setting `name`, `NAME COMMAND` addresses one of several copies. A query's `limit` selects its
//! verdict.

use nostr_gateway_plugin::{
    Background, Context, Event, EventFilter, QueryFilter, Verdict, config, downloads,
    export_event_filter, facts, hiding,
    http::{self, Request},
    jobs, kv, lookup,
    queries::{Filter, Query, QueryVerdict},
};

struct Fixture {
    name: String,
}

impl EventFilter for Fixture {
    fn init() -> Result<Self, String> {
        Ok(Self { name: config::optional("name")?.unwrap_or_default() })
    }

    fn evaluate(&mut self, event: Event, context: Context) -> Verdict {
        let command = event.content.strip_prefix(&self.name).unwrap_or(&event.content).trim();
        match split(command) {
            ("now", "context") => {
                return Verdict::Reject(format!(
                    "{:?} {:?}",
                    context.address, context.authenticated
                ));
            }
            ("now", text) => return Verdict::Reject(probe(text)),
            ("wait", _) => return jobs::wait_for(command),
            ("queue", job) if jobs::queue(job).is_err() && !facts::is_stored() => {
                return Verdict::Reject("not queued".to_owned());
            }
            ("hide", key) if kv::get(key).is_some() => hiding::hide(key, None),
            _ => {}
        }
        Verdict::Accept
    }
}

impl Background for Fixture {
    fn run(&mut self, job: Option<String>) -> Result<(), String> {
        let saved = match job {
            Some(job) => kv::set(&job, probe(&job).as_bytes(), None),
            None => kv::increment("timer", 1, None).map(drop),
        };
        saved.map_err(|error| error.to_string())
    }
}

impl QueryFilter for Fixture {
    fn check(&mut self, query: Query) -> QueryVerdict {
        let each = |filter: Option<Filter>| QueryVerdict::Narrow(vec![filter; query.filters.len()]);
        match query.filters.first().and_then(|filter| filter.limit) {
            Some(101) => QueryVerdict::Reject(format!(
                "{:?} {} {}",
                query.verb,
                query.address,
                probe("client")
            )),
            Some(102) => each(Some(Filter { kinds: vec![1, 4], ..Filter::default() })),
            Some(103) => each(None),
            Some(1) => each(Some(Filter { since: Some(0), limit: Some(100), ..Filter::default() })),
            _ => QueryVerdict::Accept,
        }
    }
}

fn split(text: &str) -> (&str, &str) {
    text.split_once(' ').unwrap_or((text, ""))
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).chars().take(200).collect()
}

fn send(request: &Request) -> String {
    match http::send(request) {
        Ok(response) => format!("{} {}", response.status, text(&response.body)),
        Err(error) => format!("{error:?}"),
    }
}

/// Calls the host, and describes the result.
fn probe(command: &str) -> String {
    let all = lookup::Filter::default();
    match split(command) {
        ("get", key) => kv::get(key).map_or("none".to_owned(), |value| text(&value)),
        ("set", pair) => kv::set(split(pair).0, split(pair).1.as_bytes(), None).is_ok().to_string(),
        ("wait", key) => {
            let decision = kv::get(key).unwrap_or_default();
            let decide = |event: &Event| match &decision[..] {
                b"release" => jobs::release(&event.id),
                b"reject" => jobs::reject(&event.id, key),
                _ => Ok(()),
            };
            let decided = jobs::waiting().iter().flat_map(decide).count();
            format!("{decided} {}", text(&decision))
        }
        ("flood", job) => {
            (0..1_000_000).filter(|n| jobs::queue(&format!("{job}{n}")).is_ok()).count().to_string()
        }
        ("fetch", url) => send(&Request::get(url)),
        ("post", url) => {
            let headers = vec![("x-token".to_owned(), "secret".to_owned())];
            send(&Request {
                method: "POST".to_owned(),
                headers,
                body: b"ping".to_vec(),
                ..Request::get(url)
            })
        }
        ("download", url) => {
            downloads::get(url).map_or_else(|error| error.name().to_owned(), |file| text(&file))
        }
        ("client", _) => format!("{:?} {:?}", facts::client_origin(), facts::user_agent()),
        ("owners", _) => facts::owners().len().to_string(),
        ("author", key) => {
            let authors = vec![key.to_owned()];
            let query = lookup::Query { authors: authors.clone(), kinds: Vec::new(), since: None };
            let found =
                lookup::find(&lookup::Filter { authors, ..all }, 100).map(|found| found.len());
            let events = lookup::author(key).map(|author| author.events);
            let is_seen = matches!(lookup::first_seen(key), Ok(Some(_)));
            format!("{found:?} {:?} {events:?} {is_seen}", lookup::count(&query, 100))
        }
        ("retry", _) => jobs::retry_refused(&all).is_ok().to_string(),
        ("reevaluate", _) => hiding::reevaluate(&all).is_ok().to_string(),
        ("panic", message) => panic!("{message}"),
        _ => "unknown".to_owned(),
    }
}

export_event_filter!(Fixture, background, queries);

#[cfg(test)]
mod tests {
    use nostr_gateway_plugin::testing::{Gateway, note};

    use super::*;

    #[test]
    fn the_mock_gateway_has_a_timer_and_a_client() {
        let gateway = Gateway::new();
        let mut filter = gateway.start::<Fixture>().unwrap();
        filter.run_timer();
        gateway.set_client(None, Some("bot"));
        for (command, result) in [("now get timer", "1"), ("now client", "None Some(\"bot\")")] {
            assert_eq!(filter.evaluate(&note(command)), Verdict::Reject(result.to_owned()));
        }
    }
}
