//! Reads a relay's information document (NIP-11), and keeps only plausible values.

use nostr_gateway_pipeline::traits::plugins::http::HttpRequest;
use serde_json::Value;
use url::Url;

use super::{RelayClientOptions, sanitize::sanitize};

/// Maximum size of a document, in bytes.
const MAX_BYTES: usize = 256 * 1024;
/// A lower message limit is ignored, because no event would fit.
const LEAST_MESSAGE: u64 = 1_024;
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
    /// The relay announces NIP-45.
    pub count: bool,
    /// The relay announces NIP-40.
    pub expiration: bool,
}

impl RemoteLimits {
    pub fn is_strfry(&self) -> bool {
        self.software.as_ref().is_some_and(|software| software.contains("strfry"))
    }

    /// The values in a tag's list that the relay looks up. chorus silently ignores all after the first.
    pub fn max_tag_values(&self) -> Option<usize> {
        self.software.as_ref().is_some_and(|software| software.contains("chorus")).then_some(1)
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
pub async fn read(url: &Url, options: &RelayClientOptions) -> RemoteLimits {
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
        count: nips.is_some_and(|nips| nips.iter().any(|nip| *nip == 45)),
        expiration: nips.is_some_and(|nips| nips.iter().any(|nip| *nip == 40 || *nip == "40")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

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
