//! Tests what a connection is, and what it may read.

use nostr_gateway_pipeline::{Audience, LocalReason, Relation, Rights, Viewer, rights::Right};
use nostr_gateway_protocol::Network;

use super::*;

fn behind(proxies: &[Network]) -> RelayConfig {
    RelayConfig { trusted_proxies: proxies.into(), ..RelayConfig::default() }
}

fn headers(lines: &[(&'static str, &str)]) -> HeaderMap {
    let mut headers = HeaderMap::new();
    for (name, value) in lines {
        headers.append(*name, value.parse().unwrap());
    }
    headers
}

fn seen(peer: &str, lines: &[(&'static str, &str)], proxies: &[&str]) -> (String, bool) {
    let proxies: Vec<_> = proxies.iter().map(|text| Network::parse(text).unwrap()).collect();
    let client =
        Client::of(peer.parse::<IpAddr>().unwrap().into(), &headers(lines), &behind(&proxies));
    (client.address.to_string(), client.local)
}

/// What a client without keys may do, if `https://client.example.org` is a trusted origin.
fn viewer(client: &Client, uri: &'static str, headers: &HeaderMap, open_drafts: bool) -> Viewer {
    let access = AccessConfig { open_drafts, ..AccessConfig::default() };
    let is_program = client.is_local_program(&Uri::from_static(uri), headers, &own());
    let facts = client.facts(is_program, headers, &access);
    let rights = Rights::new(access, [Right::TrustedSite("https://client.example.org".to_owned())]);
    rights::decide(&rights.snapshot(), facts.into(), [].into())
}

#[test]
fn forwarded_addresses_count_only_from_trusted_proxies() {
    let proxies = ["127.0.0.1", "10.0.0.0/8", "2001:db8:ffff::/48"];
    const XFF: &str = "x-forwarded-for";
    for (peer, line, expected) in [
        ("127.0.0.1", "203.0.113.7", "203.0.113.7"),
        // The client forged the first address.
        ("127.0.0.1", "198.51.100.1, 203.0.113.7", "203.0.113.7"),
        ("127.0.0.1", "198.51.100.1,203.0.113.7 , 10.1.2.3", "203.0.113.7"),
        ("10.9.9.9", "[2001:db8::1]:4711", "2001:db8::1"),
        ("::ffff:10.9.9.9", "::ffff:203.0.113.7", "203.0.113.7"),
        ("127.0.0.1", "203.0.113.7:80", "203.0.113.7"),
        // If all are proxies, the first one is the client.
        ("127.0.0.1", "10.0.0.1, 10.0.0.2", "10.0.0.1"),
        ("127.0.0.1", "198.51.100.1, unknown", "127.0.0.1"),
        ("127.0.0.1", "unknown, 10.0.0.2", "10.0.0.2"),
        ("127.0.0.1", "", "127.0.0.1"),
        // Not proxies.
        ("203.0.113.9", "198.51.100.1", "203.0.113.9"),
        ("::1", "198.51.100.1", "::1"),
        ("192.168.1.1", "127.0.0.1", "192.168.1.1"),
    ] {
        let found = seen(peer, &[(XFF, line)], &proxies);
        assert_eq!(found, (expected.to_owned(), false), "{peer} {line}");
    }
    let two = seen("127.0.0.1", &[(XFF, "198.51.100.1"), (XFF, "203.0.113.7")], &proxies);
    assert_eq!(two.0, "203.0.113.7", "the lines are one list");
}

#[test]
fn forwarded_connections_are_not_local() {
    assert_eq!(seen("127.0.0.1", &[], &[]), ("127.0.0.1".to_owned(), true));
    assert!(seen("::1", &[], &[]).1);
    // It may be the proxy without the header.
    assert_eq!(seen("127.0.0.1", &[], &["127.0.0.1"]), ("127.0.0.1".to_owned(), false));
    assert!(!seen("::ffff:127.0.0.1", &[], &["127.0.0.0/8"]).1);
    assert!(seen("127.0.0.2", &[], &["127.0.0.1"]).1, "not the proxy's address");
    assert!(!seen("192.168.1.2", &[], &["192.168.1.2"]).1);
    for header in FORWARDING {
        // Also from proxies that are not configured, and if the header names a loopback address.
        assert!(!seen("127.0.0.1", &[(header, "127.0.0.1")], &[]).1, "{header}");
        assert!(!seen("127.0.0.1", &[(header, "127.0.0.1")], &["127.0.0.1"]).1, "{header}");
    }
}

#[test]
fn proxies_that_do_not_name_their_clients_are_detected() {
    let proxy: IpAddr = "127.0.0.1".parse().unwrap();
    let is_unnamed = |lines: &[(&'static str, &str)], proxies: &[Network]| {
        Client::of(proxy.into(), &headers(lines), &behind(proxies)).unnamed
    };
    for (header, client, expected) in [
        ("forwarded", "for=203.0.113.7", true),
        ("x-real-ip", "203.0.113.7", true),
        ("x-forwarded-for", "unknown", true),
        ("x-forwarded-for", "203.0.113.7", false),
    ] {
        let line = [(header, client)];
        assert_eq!(is_unnamed(&line, &[Network::host(proxy)]), expected, "{header}: {client}");
        assert!(!is_unnamed(&line, &[]), "not a proxy");
    }
}

#[test]
fn only_listed_web_pages_are_trusted() {
    let address = "127.0.0.1".parse().unwrap();
    let local = Client { address, local: true, unnamed: false, is_proxied: false };
    let trusted = |client: &Client, lines: &[(&'static str, &str)]| {
        viewer(client, "/", &headers(lines), false).is_trusted()
    };
    assert!(trusted(&local, &[]));
    assert!(trusted(&local, &[("origin", "https://client.example.org")]));
    for page in ["https://evil.example", "null", "", "https://client.example.org.evil.example"] {
        assert!(!trusted(&local, &[("origin", page)]), "{page}");
    }
    let both = [("origin", "https://client.example.org"), ("origin", "https://evil.example")];
    assert!(!trusted(&local, &both));
    let remote = Client { local: false, ..local };
    assert!(!trusted(&remote, &[]));
    assert!(!trusted(&remote, &[("origin", "https://client.example.org")]));
}

#[test]
fn queries_are_grouped_by_site_or_address() {
    let local = Client {
        address: "127.0.0.1".parse().unwrap(),
        local: true,
        unnamed: false,
        is_proxied: false,
    };
    let page = |origin| local.for_queries(1, false, &headers(&[("origin", origin)]));
    let evil = page("https://evil.example");
    for same in ["https://a.b.evil.example:8443", "http://evil.example.", "evil.example"] {
        assert_eq!(page(same), evil, "{same}");
    }
    for other in ["https://example", "null", "http://127.0.0.1:80", "http://[::1]:80", ""] {
        assert_ne!(page(other), evil, "{other}");
    }
    assert_ne!(page("http://127.0.0.1"), page("http://127.1.0.1"));
    assert_eq!(local.for_queries(7, true, &headers(&[])), QueryClient::Connection(7));

    let from = |address: &str| {
        let remote = Client {
            address: address.parse().unwrap(),
            local: false,
            unnamed: false,
            is_proxied: false,
        };
        remote.for_queries(1, false, &headers(&[("origin", address)]))
    };
    assert_eq!(from("2001:db8::1"), from("2001:db8::2"), "remote: the origin is ignored");
    assert_ne!(from("203.0.113.1"), from("203.0.113.2"));
}

fn own() -> OwnUrls {
    OwnUrls::new(["wss://relay.example.org", "ws://127.0.0.1:4869"])
}

#[test]
fn web_pages_without_an_origin_header_are_detected() {
    let local = Client {
        address: "127.0.0.1".parse().unwrap(),
        local: true,
        unnamed: false,
        is_proxied: false,
    };
    let asks = |uri: &'static str, lines: &[(&'static str, &str)]| {
        viewer(&local, uri, &headers(lines), false).is_trusted()
    };
    // Typed by the user, or not sent by a browser.
    assert!(asks("/", &[("sec-fetch-site", "none")]));
    for site in ["cross-site", "same-site", "same-origin", "", "?"] {
        assert!(!asks("/", &[("sec-fetch-site", site)]), "{site}");
        let named = [("sec-fetch-site", site), ("origin", "https://client.example.org")];
        assert!(asks("/", &named), "a listed page may be on another site: {site}");
    }
    assert!(!asks("/", &[("sec-fetch-site", "none"), ("sec-fetch-site", "cross-site")]));
    for host in [
        "127.0.0.1:4869",
        "127.0.0.1",
        "localhost:4869",
        "LOCALHOST.",
        "[::1]:4869",
        "192.168.1.2:80",
        "relay.example.org",
        "Relay.Example.org:8443",
    ] {
        assert!(asks("/", &[("host", host)]), "{host}");
    }
    for host in [
        "evil.example:4869",
        "localhost.evil.example",
        "127.0.0.1.evil.example:4869",
        "relay.example.org.evil.example",
        "relay.example.org@evil.example",
        "[evil]",
        "",
    ] {
        assert!(!asks("/", &[("host", host)]), "{host}");
        assert!(!asks("/", &[("host", "127.0.0.1:4869"), ("host", host)]), "{host}");
    }
    // The host of the request line counts as well.
    assert!(!asks("http://evil.example/", &[("host", "127.0.0.1:4869")]));
    assert!(asks("http://127.0.0.1:4869/", &[("host", "127.0.0.1:4869")]));
}

#[test]
fn listener_address_headers_and_key_decide_what_a_client_reads() {
    use ListenerKind::{Proxy, Relay, Tls};
    let (here, page) = ("192.168.1.2:4869".parse().ok(), ("origin", "https://client.example"));
    let config = RelayConfig {
        proxy_listen: Vec::from_iter(here),
        ..behind(&[Network::parse("127.0.0.1").unwrap()])
    };
    let (direct, named) = (("host", "127.0.0.1:4869"), ("x-forwarded-for", "203.0.113.7"));
    for (listener, peer, line, address, local, is_proxied) in [
        (Relay, "127.0.0.1", direct, "127.0.0.1", true, false),
        (Relay, "::1", ("host", "LOCALHOST.:1"), "::1", true, false),
        (Relay, "::1", ("host", "[::1]:4869"), "::1", true, false),
        (Relay, "::1", ("host", "192.168.1.2"), "::1", true, false),
        (Relay, "::1", ("host", "100.64.0.1:4869"), "0.0.0.0", false, true),
        (Relay, "::1", ("host", "a.onion"), "0.0.0.0", false, true),
        (Relay, "::1", ("host", "localhost.example"), "0.0.0.0", false, true),
        (Relay, "::1", ("host", ""), "0.0.0.0", false, true),
        (Relay, "::1", named, "::1", false, true),
        (Relay, "127.0.0.1", named, "203.0.113.7", false, true),
        (Relay, "172.17.0.1", direct, "172.17.0.1", false, false),
        (Relay, "172.17.0.1", page, "172.17.0.1", false, false),
        (Tls, "::1", direct, "::1", false, false),
        (Tls, "::1", ("host", "relay.example"), "0.0.0.0", false, true),
        (Proxy, "127.0.0.1", direct, "0.0.0.0", false, true),
        (Proxy, "127.0.0.1", page, "0.0.0.0", false, true),
        (Proxy, "127.0.0.1", named, "203.0.113.7", false, true),
        (Proxy, "::1", named, "0.0.0.0", false, true),
    ] {
        let (case, headers) = (format!("{listener:?} {peer} {line:?}"), headers(&[line]));
        let client = Client::of(
            Accepted { connection: 1, peer: peer.parse().unwrap(), here, listener },
            &headers,
            &config,
        );
        assert_eq!(
            (&*client.address.to_string(), client.local, client.is_proxied),
            (address, local, is_proxied),
            "{case}"
        );
        for (is_open, is_author) in [(true, false), (true, true), (false, false)] {
            let viewer = viewer(&client, "/", &headers, !is_open);
            let is = |relation| Ok::<_, ()>(is_author || matches!(relation, Relation::Writer));
            let reads_draft = viewer.may_read(30_024, Audience::Local(LocalReason::Personal), is);
            assert_eq!(
                (viewer.is_trusted(), reads_draft),
                (local, Ok(local || is_author || !is_open)),
                "{case}"
            );
        }
    }
}
