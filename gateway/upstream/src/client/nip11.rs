//! Reads a relay's information document (NIP-11), and keeps only plausible values.

use nostr_gateway_pipeline::http::HttpRequest;
use nostr_gateway_protocol::{Event, Reason, kinds::Class, pow};
use serde_json::Value;
use url::Url;

use super::{RelayClientError, RelayClientOptions, sanitize::sanitize};

/// Maximum size of a document, in bytes.
const MAX_BYTES: usize = 256 * 1024;
/// A lower message limit is ignored, because no event would fit.
const LEAST_MESSAGE: u64 = 1_024;
/// Maximum message length for a relay that does not announce one, in bytes.
const MESSAGE: usize = 48 * 1024;
/// Size of a REQ without its filters, and of an id in it, in bytes.
const WRAPPING: usize = 200;
const ID: usize = 67;
/// Ids per request.
const IDS: usize = 500;
/// The number of bits in an id.
const MAX_POW: u64 = 256;

/// Limits that a relay announces. Missing and implausible values are `None`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RemoteLimits {
    pub document: Document,
    pub name: Option<String>,
    pub software: Option<String>,
    /// Subscriptions per connection; at least 1.
    pub max_subscriptions: Option<usize>,
    /// Filters per subscription; at least 1.
    pub max_filters: Option<usize>,
    /// Stored events per filter; at least 1.
    pub max_limit: Option<u64>,
    /// Bytes per message.
    pub max_message_length: Option<usize>,
    /// Leading zero bits that the relay requires in event ids (NIP-13).
    pub min_pow: u32,
    /// The relay announces NIP-77.
    pub negentropy: bool,
    /// The relay announces NIP-40.
    pub expiration: bool,
}

impl RemoteLimits {
    /// Why these limits rule an event out, like the message of an OK.
    pub fn refusal(&self, event: &Event) -> Option<String> {
        if let Some(reason) =
            pow::refusal(event, self.min_pow).or_else(|| self.refusal_of_expiring(event))
        {
            return Some(reason.to_string());
        }
        let bytes = event.json().len() + "[\"EVENT\",]".len();
        let max = self.max_message_length.filter(|max| bytes > *max)?;
        Some(format!("invalid: {}", RelayClientError::TooLong { bytes, max }))
    }

    /// Why an event must not be sent, if the relay would keep it after its expiry.
    pub fn refusal_of_expiring(&self, event: &Event) -> Option<Reason> {
        (!self.expiration && event.expires_at().is_some() && event.class() != Class::Ephemeral)
            .then(|| {
                Reason::blocked(
                    "not sent: the event expires, and the relay does not announce NIP-40",
                )
            })
    }

    /// Maximum length of the filters in one request, in bytes.
    pub fn filter_bytes(&self) -> usize {
        self.max_message_length.unwrap_or(MESSAGE).saturating_sub(WRAPPING)
    }

    /// Ids per request, so that they fit into one message, and their events into one answer.
    pub fn ids_per_request(&self) -> usize {
        let bytes = self.filter_bytes() / ID;
        let limit = self.max_limit.and_then(|max| usize::try_from(max).ok());
        bytes.min(limit.unwrap_or(IDS)).clamp(1, IDS)
    }

    /// Concurrent requests, at most as many as are wanted. More would wait for a free subscription until they
    /// time out.
    pub fn max_concurrent_requests(&self, wanted: usize) -> usize {
        self.max_subscriptions.map_or(wanted, |max| max.min(wanted)).max(1)
    }
}

/// Whether there is a NIP-11 document.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum Document {
    Read,
    #[default]
    Absent,
    /// There is one, but it is unusable for this reason.
    Unusable(String),
}

/// Reads the document. Without a usable one, returns default limits.
pub(super) async fn read(url: &Url, options: &RelayClientOptions) -> RemoteLimits {
    let mut request = HttpRequest::get(url.clone(), MAX_BYTES, options.timeouts.document);
    request.headers.push(("accept".to_owned(), "application/nostr+json".to_owned()));
    match super::http::send(&request, request.timeout, options).await {
        Ok(response) if response.status == 200 => parse(&response.body),
        Ok(_) => RemoteLimits::default(),
        Err(why) => unusable(why.to_string()),
    }
}

fn unusable(why: String) -> RemoteLimits {
    RemoteLimits { document: Document::Unusable(why), ..RemoteLimits::default() }
}

/// Reads each field separately: one of the wrong type does not affect the others.
pub(super) fn parse(body: &[u8]) -> RemoteLimits {
    let document = match serde_json::from_slice::<Value>(body) {
        Ok(document) if document.is_object() => document,
        // Relays without a document usually return a web page.
        _ => return unusable("it is not a JSON object".to_owned()),
    };
    let limits = &document["limitation"];
    let number = |name: &str, least: u64| limits[name].as_u64().filter(|number| *number >= least);
    let size = |name: &str, least| number(name, least).and_then(|n| usize::try_from(n).ok());
    let text = |name: &str| document[name].as_str().map(sanitize).filter(|text| !text.is_empty());
    let nips = document["supported_nips"].as_array();
    RemoteLimits {
        document: Document::Read,
        name: text("name"),
        software: text("software"),
        max_subscriptions: size("max_subscriptions", 1),
        max_filters: size("max_filters", 1),
        max_limit: number("max_limit", 1),
        max_message_length: size("max_message_length", LEAST_MESSAGE),
        min_pow: u32::try_from(number("min_pow_difficulty", 0).unwrap_or(0).min(MAX_POW))
            .unwrap_or(0),
        negentropy: nips.is_some_and(|nips| nips.iter().any(|nip| nip.as_u64() == Some(77))),
        expiration: nips.is_some_and(|nips| nips.iter().any(|nip| *nip == 40 || *nip == "40")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_per_request_respect_the_limits_of_the_relay() {
        let of = |max_limit, max_message_length| {
            RemoteLimits { max_limit, max_message_length, ..RemoteLimits::default() }
                .ids_per_request()
        };
        assert_eq!(of(None, None), 500);
        assert_eq!((of(Some(100), None), of(Some(10_000), None)), (100, 500));
        assert_eq!((of(None, Some(1_024)), of(Some(1), Some(1_024))), (12, 1));
    }

    #[test]
    fn no_more_requests_are_open_than_a_relay_allows() {
        let of = |max_subscriptions| {
            RemoteLimits { max_subscriptions, ..RemoteLimits::default() }.max_concurrent_requests(4)
        };
        assert_eq!([of(None), of(Some(1)), of(Some(3)), of(Some(20))], [4, 1, 3, 4]);
    }

    #[test]
    fn implausible_values_are_ignored_and_the_rest_is_used() {
        let read = parse(
            br#"{"name":7,"software":"x\u0007y","supported_nips":[1,"x",77],"limitation":{
                "max_subscriptions":0,"max_filters":"many","max_limit":500,"default_limit":-1,
                "max_message_length":10,"min_pow_difficulty":1e3,"auth_required":"yes",
                "payment_required":true}}"#,
        );
        let expected = RemoteLimits {
            document: Document::Read,
            software: Some("xy".to_owned()),
            max_limit: Some(500),
            negentropy: true,
            ..RemoteLimits::default()
        };
        assert_eq!(read, expected);
        let strict = parse(br#"{"limitation":{"min_pow_difficulty":100000}}"#);
        assert_eq!(strict.min_pow, 256);
        for none in ["", "[]", "<html>", "\"x\"", "{\"a\":"] {
            assert!(matches!(parse(none.as_bytes()).document, Document::Unusable(_)), "{none}");
        }
        let wrong = parse(br#"{"limitation":[],"supported_nips":{"77":true}}"#);
        assert_eq!(wrong, RemoteLimits { document: Document::Read, ..RemoteLimits::default() });
    }
}
