//! Checks of single values, such as addresses, URLs and names. The error text says how to write the value.

use std::net::SocketAddr;

use nostr_gateway_protocol::{
    Network, PublicKey, TopicName, input, normal_url, private::invite::is_meant_as_invite,
};
use serde::de::{self, DeserializeOwned, value::StrDeserializer};

/// Checks a string. The error is the text after the key and a colon.
pub type Check = fn(&str) -> Result<(), String>;

/// The string for an error text. It is left out if it may contain a password.
pub fn quoted(text: &str) -> String {
    if text.contains('@') || text.contains("nsec1") {
        "this value (not shown, it may contain a password)".to_owned()
    } else {
        format!("{text:?}")
    }
}

pub fn require(holds: bool, message: impl FnOnce() -> String) -> Result<(), String> {
    if holds { Ok(()) } else { Err(message()) }
}

pub fn any(_: &str) -> Result<(), String> {
    Ok(())
}

pub fn address(text: &str) -> Result<(), String> {
    require(text.parse::<SocketAddr>().is_ok(), || {
        format!("{text:?} is not an address with a port; write it like 127.0.0.1:4869")
    })
}

pub fn address_with_port(text: &str) -> Result<(), String> {
    match text.parse::<SocketAddr>() {
        Ok(address) if address.port() != 0 => Ok(()),
        Ok(_) => Err(format!("{text:?} has port 0, which cannot be reached")),
        Err(_) => {
            Err(format!("{text:?} is not an address with a port; write it like 203.0.113.7:4433"))
        }
    }
}

pub fn host_and_port(text: &str) -> Result<(), String> {
    let ok = text.rsplit_once(':').is_some_and(|(host, port)| {
        // `url` knows which host names are valid, and that IPv6 addresses need brackets.
        let host_only = url::Host::parse(host).is_ok();
        host_only && port.parse::<u16>().is_ok_and(|port| port != 0)
    });
    require(ok, || {
        format!("{} is not a host with a port; write it like router.example.org:6881", quoted(text))
    })
}

pub fn http_url(text: &str) -> Result<(), String> {
    require(is_url(text, &["http", "https"]), || {
        format!("{} is not an http:// or https:// URL", quoted(text))
    })
}

pub fn http_url_or_empty(text: &str) -> Result<(), String> {
    if text.is_empty() {
        return Ok(());
    }
    http_url(text).map_err(|error| format!("{error}; leave it empty (\"\") for none"))
}

pub fn websocket_url(text: &str) -> Result<(), String> {
    require(is_url(text, &["ws", "wss"]), || {
        format!("{} is not the URL of a relay; write it like wss://relay.example.org", quoted(text))
    })
}

/// Refuses user names and passwords, because URLs of relays appear in the status and in logs.
pub fn upstream_url(text: &str) -> Result<(), String> {
    websocket_url(text)?;
    // The text is not repeated, because it may contain a password.
    require(normal_url(text).is_some(), || {
        "a relay URL must not contain a user or password; relays identify the gateway by its key \
         (auth = true, NIP-42)"
            .to_owned()
    })
}

pub fn plugin_id(text: &str) -> Result<(), String> {
    require(is_plugin_id(text), || {
        format!("{text:?} is not the id of a plugin; see `nostr-gateway plugin list`")
    })
}

pub fn is_plugin_id(text: &str) -> bool {
    text.len() <= 64
        && text.starts_with(|first: char| first.is_ascii_lowercase())
        && text.bytes().all(|b| b.is_ascii_lowercase() || b.is_ascii_digit() || b == b'-')
}

pub fn websocket_url_or_empty(text: &str) -> Result<(), String> {
    if text.is_empty() {
        return Ok(());
    }
    websocket_url(text).map_err(|error| format!("{error}; leave it empty (\"\") for none"))
}

/// An origin as browsers write it: scheme, host and port only (RFC 6454).
pub fn origin(text: &str) -> Result<(), String> {
    let ok = url::Url::parse(text)
        .is_ok_and(|url| url.has_host() && url.origin().ascii_serialization() == text);
    require(ok, || {
        format!("{} is not an origin; write it like https://client.example.org", quoted(text))
    })
}

pub fn host_name(text: &str) -> Result<(), String> {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || "-_.".contains(c);
    require((1..=253).contains(&text.len()) && text.chars().all(is_allowed), || {
        let advice = "write it without scheme and port, like gateway.internal";
        format!("{} is not a host name; {advice}", quoted(text))
    })
}

pub fn public_key(text: &str) -> Result<(), String> {
    input::public_key(text).map(drop)
}

pub fn public_key_or_empty(text: &str) -> Result<(), String> {
    if text.is_empty() {
        return Ok(());
    }
    require(PublicKey::from_text(text).is_some(), || {
        "not a public key; write npub1… or 64 hex digits, or leave it empty (\"\") for none"
            .to_owned()
    })
}

pub fn network(text: &str) -> Result<(), String> {
    require(Network::parse(text).is_some(), || {
        format!("{text:?} is neither an IP address nor a network; write it like 10.0.0.0/8")
    })
}

fn is_url(text: &str, schemes: &[&str]) -> bool {
    // For these schemes, the url crate rejects an empty host.
    url::Url::parse(text).is_ok_and(|url| schemes.contains(&url.scheme()) && url.has_host())
}

pub fn mdns_service(text: &str) -> Result<(), String> {
    let clean = |b: u8| b.is_ascii_lowercase() || b.is_ascii_digit() || b == b'-';
    // The DNS label has at most 63 bytes and begins with an additional "_".
    require((1..=62).contains(&text.len()) && text.bytes().all(clean), || {
        format!("{text:?} is not a service name: 1 to 62 of the characters a-z, 0-9 and \"-\"")
    })
}

pub fn topic(text: &str) -> Result<(), String> {
    TopicName::new(text).map(drop).map_err(|error| {
        if is_meant_as_invite(text) {
            "this is a link or an invite, not a name; give it to `nostr-gateway topic join`"
                .to_owned()
        } else {
            format!("{text:?}: {error}")
        }
    })
}

pub fn topic_or_empty(text: &str) -> Result<(), String> {
    if text.is_empty() { Ok(()) } else { topic(text) }
}

pub fn peer(text: &str) -> Result<(), String> {
    let (id, address) = match text.split_once('@') {
        Some((id, address)) => (id, Some(address)),
        None => (text, None),
    };
    require(is_endpoint_id(id), || {
        format!(
            "{text:?} does not begin with an endpoint id: 64 lowercase hex digits, optionally \
             followed by @IP:PORT"
        )
    })?;
    address.map_or(Ok(()), address_with_port)
}

/// Whether the text is an Ed25519 public key as iroh writes it.
fn is_endpoint_id(text: &str) -> bool {
    let Ok(bytes) = data_encoding::HEXLOWER.decode(text.as_bytes()) else { return false };
    <[u8; 32]>::try_from(bytes)
        .is_ok_and(|bytes| ed25519_dalek::VerifyingKey::from_bytes(&bytes).is_ok())
}

/// The path of a key file. If the text is the key itself, it is refused and not repeated.
pub fn key_file(text: &str) -> Result<(), String> {
    require(!text.contains("AGE-SECRET-KEY-"), || {
        "this is a key, not a path; save the key in a file that only you can read, and give that \
         path"
            .to_owned()
    })
}

/// One of the words with which an enum is deserialized.
pub fn word<T: DeserializeOwned>(text: &str) -> Result<(), String> {
    T::deserialize(StrDeserializer::<WordError>::new(text)).map(drop).map_err(|error| error.0)
}

#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct WordError(String);

impl de::Error for WordError {
    fn custom<T: std::fmt::Display>(message: T) -> Self {
        Self(message.to_string())
    }

    fn unknown_variant(text: &str, words: &'static [&'static str]) -> Self {
        let words: Vec<String> = words.iter().map(|word| format!("\"{word}\"")).collect();
        Self(format!("{text:?} is not one of: {}", words.join(", ")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ID: &str = "d75a980182b10ab7d54bfed3c964073a0ee172f3daa62325af021a68f707511a";

    #[test]
    fn peers_are_endpoint_ids_with_or_without_an_address() {
        assert_eq!(peer(ID), Ok(()));
        assert_eq!(peer(&format!("{ID}@192.0.2.1:4433")), Ok(()));
        assert_eq!(peer(&format!("{ID}@[2001:db8::1]:4433")), Ok(()));
        assert!(peer(&format!("{ID}@192.0.2.1")).is_err());
        assert!(peer(&format!("{ID}@192.0.2.1:0")).is_err());
        assert!(peer(&ID.to_uppercase()).is_err());
        assert!(peer(&format!("02{}", "0".repeat(62))).is_err(), "not a point on the curve");
    }

    #[test]
    fn texts_that_may_contain_passwords_are_not_repeated() {
        for (check, text) in [
            (websocket_url as Check, "https://user:secret@relay.example.org"),
            (upstream_url, "wss:/user:secret@relay.example.org"),
            (upstream_url, "wss://user:secret@relay.example.org"),
            (http_url_or_empty, "ftp://user:secret@example.org"),
            (host_and_port, "user:secret@example.org"),
            (origin, "https://user:secret@example.org"),
        ] {
            let error = check(text).unwrap_err();
            assert!(!error.contains("secret"), "{error}");
        }
        assert!(websocket_url("relay.example.org").unwrap_err().contains("\"relay.example.org\""));
    }

    #[test]
    fn service_names_fit_into_a_dns_label() {
        assert_eq!(mdns_service("nostr-gateway"), Ok(()));
        assert_eq!(mdns_service(&"a".repeat(62)), Ok(()));
        assert!(mdns_service(&"a".repeat(63)).is_err() && mdns_service("").is_err());
    }

    #[test]
    fn hosts_have_ports_and_urls_have_hosts() {
        for good in ["router.example.org:6881", "192.0.2.1:1", "[::1]:6881"] {
            assert_eq!(host_and_port(good), Ok(()), "{good}");
        }
        for bad in ["router.example.org", ":6881", "host:0", "host:66000", "::1:6881", "a b:1"] {
            assert!(host_and_port(bad).is_err(), "{bad}");
        }
        assert_eq!(websocket_url("ws://127.0.0.1:7777/path"), Ok(()));
        for bad in ["https://relay.example.org", "wss://", "relay.example.org", ""] {
            assert!(websocket_url(bad).is_err(), "{bad}");
        }
        assert_eq!(http_url_or_empty(""), Ok(()));
        assert!(http_url_or_empty("ftp://example.org").is_err());
    }
}
