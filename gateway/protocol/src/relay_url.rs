//! Relay URLs: their canonical form, and the URLs of this relay, which events may name (NIP-42, NIP-62).

use url::{Host, Url};

/// The canonical form of a relay's URL, used to compare relays: scheme and host in lower case, no default
/// port, no fragment, no trailing slash. `None` if it is not a `ws://` or `wss://` URL, or if it has a user
/// or password, which must not appear in logs.
pub fn normal_url(url: &str) -> Option<String> {
    let mut url = Url::parse(url.trim()).ok()?;
    if !matches!(url.scheme(), "ws" | "wss")
        || !url.username().is_empty()
        || url.password().is_some()
    {
        return None;
    }
    url.set_fragment(None);
    let host = url.host_str()?;
    if let Some(bare) = host.strip_suffix('.') {
        if bare.ends_with('.') {
            return None;
        }
        let bare = bare.to_owned();
        url.set_host(Some(&bare)).ok()?;
    }
    Some(match url.query() {
        None => url.as_str().trim_end_matches('/').to_owned(),
        Some(_) => url.into(),
    })
}

/// Whether the URL has a path from which [`normal_url`] removes a slash, as with `wss://example.org/relay/`.
pub fn has_final_slash(url: &str) -> bool {
    Url::parse(url.trim()).is_ok_and(|url| {
        url.query().is_none()
            && url.path().ends_with('/')
            && !url.path().trim_matches('/').is_empty()
    })
}

/// Whether a host name is one of Tor, which must not go to DNS (RFC 7686).
pub fn is_onion(host: &str) -> bool {
    host.trim_end_matches('.').to_ascii_lowercase().ends_with(".onion")
}

/// The URLs of this relay.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct OwnUrls(Vec<Place>);

/// Where a websocket URL leads.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Place {
    host: String,
    port: u16,
    /// Without a slash at its end.
    path: String,
}

impl OwnUrls {
    /// Ignores texts that are not websocket URLs.
    pub fn new<'a>(urls: impl IntoIterator<Item = &'a str>) -> Self {
        Self(urls.into_iter().filter_map(place).collect())
    }

    /// Adds a URL.
    pub fn and(mut self, url: &str) -> Self {
        self.0.extend(place(url));
        self
    }

    /// Adds the URLs of another list.
    pub fn union(mut self, other: &Self) -> Self {
        self.0.extend_from_slice(&other.0);
        self
    }

    /// Whether the URL has the host and port of this relay. NIP-42 requires no more than that.
    pub fn contains(&self, url: &str) -> bool {
        place(url).is_some_and(|place| self.at_host_of(&place).next().is_some())
    }

    /// The same for clients on other machines, for which a loopback URL means their own machine.
    pub fn contains_from_elsewhere(&self, url: &str) -> bool {
        place(url).is_some_and(|place| !is_loopback(&place.host)) && self.contains(url)
    }

    /// Whether the URL names the whole relay, and not one of its topics, or another relay at its host. If the relay's
    /// own URL has no path, a proxy may still serve it under one.
    pub fn names_whole_relay(&self, url: &str) -> bool {
        let Some(named) = place(url) else { return false };
        let is_topic = named.path.contains("/topic/");
        self.at_host_of(&named)
            .any(|own| own.path == named.path || own.path.is_empty() && !is_topic)
    }

    fn at_host_of<'a>(&'a self, other: &'a Place) -> impl Iterator<Item = &'a Place> {
        self.0.iter().filter(|own| own.host == other.host && own.port == other.port)
    }

    /// Whether this `Host` header names the relay, or is an IP address. Any other name could be a web
    /// page's domain that resolves to this machine. The port does not matter.
    pub fn is_host(&self, authority: &str) -> bool {
        let Ok(url) = Url::parse(&format!("ws://{authority}")) else { return false };
        let is_plain = url.username().is_empty() && url.password().is_none();
        let is_plain = is_plain && url.path() == "/" && url.query().or(url.fragment()).is_none();
        let is_own = |host: &str| {
            let host = host.trim_end_matches('.');
            is_loopback(host) || self.0.iter().any(|own| own.host == host)
        };
        is_plain
            && match url.host() {
                Some(Host::Ipv4(_) | Host::Ipv6(_)) => true,
                Some(Host::Domain(name)) => is_own(name),
                None => false,
            }
    }
}

fn is_loopback(host: &str) -> bool {
    let bare = host.trim_start_matches('[').trim_end_matches(']');
    host == "localhost" || bare.parse::<std::net::IpAddr>().is_ok_and(|ip| ip.is_loopback())
}

fn place(url: &str) -> Option<Place> {
    let url = Url::parse(url.trim()).ok()?;
    let default = match url.scheme() {
        "ws" => 80,
        "wss" => 443,
        _ => return None,
    };
    let host = url.host_str()?.trim_end_matches('.').to_ascii_lowercase();
    let path = url.path().trim_end_matches('/').to_owned();
    Some(Place { host, port: url.port().unwrap_or(default), path })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn loopback_urls_do_not_count_for_remote_clients() {
        let urls = ["ws://127.0.0.1:4869", "ws://localhost:4869", "ws://[::1]:4869", "wss://a.org"];
        let own = OwnUrls::new(urls);
        assert!(urls.iter().all(|url| own.contains(url)));
        let counting: Vec<_> = urls.iter().filter(|url| own.contains_from_elsewhere(url)).collect();
        assert_eq!(counting, [&"wss://a.org"]);
    }

    #[test]
    fn relay_urls_have_one_canonical_form() {
        for (written, normal) in [
            ("WSS://Relay.Example.ORG:443/", "wss://relay.example.org"),
            ("ws://relay.example.org.:80", "ws://relay.example.org"),
            (" wss://relay.example.org/Path//#top", "wss://relay.example.org/Path"),
            ("wss://relay.example.org:8443/?a=b/", "wss://relay.example.org:8443/?a=b/"),
            ("ws://[::1]:7777", "ws://[::1]:7777"),
        ] {
            let once = normal_url(written);
            assert_eq!(once.as_deref(), Some(normal));
            assert_eq!(normal_url(normal), once);
        }
        for none in [
            "https://a.org",
            "wss://",
            "relay",
            "wss://me:secret@a.org",
            "wss://me@a.org",
            "wss://a.org..",
        ] {
            assert_eq!(normal_url(none), None, "{none}");
        }
    }

    #[test]
    fn a_topic_or_another_path_is_not_the_whole_relay() {
        let own = OwnUrls::new(["wss://a.org", "wss://b.org/nostr/"]);
        for (url, expected) in [
            ("wss://a.org/", true),
            ("wss://a.org/behind-a-proxy", true),
            ("wss://a.org/topic/den", false),
            ("wss://b.org/nostr", true),
            ("wss://b.org/nostr/topic/den", false),
            ("wss://b.org/other", false),
            ("wss://b.org", false),
            ("wss://c.org", false),
        ] {
            assert_eq!(own.names_whole_relay(url), expected, "{url}");
        }
    }

    #[test]
    fn host_and_port_decide() {
        let own = OwnUrls::new(["wss://Relay.Example.org", "ws://127.0.0.1:4869"]);
        for yes in [
            "wss://relay.example.org/",
            "wss://relay.example.org:443/path",
            "ws://127.0.0.1:4869/",
            "wss://relay.example.org.",
        ] {
            assert!(own.contains(yes), "{yes}");
        }
        for no in [
            "ws://relay.example.org",
            "wss://relay.example.org.evil.net",
            "wss://evil.net/relay.example.org",
            "wss://relay.example.org@evil.net",
            "https://relay.example.org",
            "ws://127.0.0.1",
            "",
        ] {
            assert!(!own.contains(no), "{no}");
        }
    }
}
