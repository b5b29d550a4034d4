//! Decides how outgoing TCP connections are made: directly, or through a SOCKS5 or HTTP proxy, which then also
//! resolves the name.
//!
//! hyper-util parses the URLs and `NO_PROXY`, and does the handshakes. The variables are read here, because it
//! ignores a proxy that it does not understand: the connection would then be direct, and must fail instead.

pub mod environment;

use std::{
    future::{Ready, ready},
    io,
    task::{Context, Poll},
};

use hyper::Uri;
use hyper_util::{
    client::{
        legacy::connect::proxy::{SocksV5, Tunnel},
        proxy::matcher::{Intercept, Matcher},
    },
    rt::TokioIo,
};
use nostr_gateway_protocol::is_onion;
use tokio::net::TcpStream;
use tower_service::Service;
use url::{Host, Url};

use super::RelayClientError;

/// The value of `upstream_proxy.url` that ignores the environment.
const NONE: &str = "none";
/// The variables for `ws://` and for `wss://`; the first that is set applies. The one for the other scheme
/// comes last, so that no relay is reached directly while a proxy is set.
const VARIABLES: [[&str; 3]; 2] =
    [["HTTP_PROXY", "ALL_PROXY", "HTTPS_PROXY"], ["HTTPS_PROXY", "ALL_PROXY", "HTTP_PROXY"]];

/// Which proxy each relay is reached through. The default is none.
#[derive(Default)]
pub struct ProxyRules {
    /// For `ws://` and for `wss://`: the proxy, or why it cannot be used.
    proxies: [Option<Result<Proxy, String>>; 2],
    /// The value of `NO_PROXY`.
    exempt: String,
}

/// A SOCKS5 or HTTP proxy.
pub(super) struct Proxy {
    pub host: Host,
    pub port: u16,
    url: String,
    is_socks: bool,
    intercept: Intercept,
}

impl ProxyRules {
    /// The rules of `upstream_proxy.url` and of this process's environment.
    pub fn from_env(setting: &str) -> Self {
        Self::new(setting, environment::variable)
    }

    /// One proxy, whatever the environment says.
    pub fn only(url: &str) -> Self {
        Self::new(url, |_| None)
    }

    /// The URL of a relay's proxy, with its password; `None` for a direct connection.
    ///
    /// # Errors
    /// When the relay can be reached in neither way.
    pub fn url_for(&self, relay: &Url) -> Result<Option<&str>, RelayClientError> {
        Ok(self.for_relay(relay)?.map(|proxy| proxy.url.as_str()))
    }

    /// Whether a relay is reached through the same host and port as by the `other` rules.
    pub fn agrees_with(&self, other: &Self, relay: &Url) -> bool {
        let [own, other] = [self, other].map(|rules| {
            rules.for_relay(relay).map(|proxy| proxy.map(|proxy| (&proxy.host, proxy.port)))
        });
        own == other
    }

    fn new(setting: &str, variable: impl Fn(&str) -> Option<String>) -> Self {
        let read = |name: &str| {
            let values = [variable(&name.to_ascii_lowercase()), variable(name)];
            values.into_iter().flatten().find(|value| !value.trim().is_empty())
        };
        let exempt = read("NO_PROXY").unwrap_or_default();
        // The matcher applies `*` to names only.
        if setting == NONE || exempt.split(',').any(|entry| entry.trim() == "*") {
            return Self::default();
        }
        let proxies = VARIABLES.map(|names| {
            let (source, text) = if setting.is_empty() {
                names.into_iter().find_map(|name| Some((name, read(name)?)))?
            } else {
                ("upstream_proxy.url", setting.to_owned())
            };
            // The text is not repeated, because it may contain a password.
            let why = || format!("{source} is not the URL of a socks5:// or http:// proxy");
            Some(Proxy::parse(text.trim()).ok_or_else(why))
        });
        Self { proxies, exempt }
    }

    /// Checks `upstream_proxy.url`.
    pub(crate) fn check_setting(text: &str) -> Result<(), String> {
        let why = if text.contains('@') {
            "`config show` prints this setting, so it must not contain a user or password; leave it \
             empty, and put the URL into the environment variable ALL_PROXY"
        } else if text.is_empty()
            || text == NONE
            || text.contains("://") && Proxy::parse(text).is_some()
        {
            return Ok(());
        } else {
            "not the URL of a proxy; write it like socks5://127.0.0.1:9050 or http://proxy.example.org:3128"
        };
        Err(why.to_owned())
    }

    pub fn is_set(&self) -> bool {
        self.proxies.iter().any(Option::is_some)
    }

    /// The proxy for a relay; `None` for a direct connection.
    pub(super) fn for_relay(&self, url: &Url) -> Result<Option<&Proxy>, RelayClientError> {
        let is_onion = url.domain().is_some_and(is_onion);
        let Some(proxy) = &self.proxies[usize::from(matches!(url.scheme(), "wss" | "https"))]
        else {
            let why = "an .onion name needs the proxy of Tor: set upstream_proxy.url to socks5://127.0.0.1:9050";
            return if is_onion {
                Err(RelayClientError::Unreachable(why.to_owned()))
            } else {
                Ok(None)
            };
        };
        let is_loopback = match url.host() {
            Some(Host::Domain(name)) => name == "localhost",
            Some(Host::Ipv4(address)) => address.is_loopback(),
            Some(Host::Ipv6(address)) => address.to_canonical().is_loopback(),
            None => false,
        };
        let target = target(url)?;
        let not_exempt = Matcher::builder()
            .all("http://proxy.invalid")
            .no(exempt_hosts(&self.exempt, |port| target.port_u16() == Some(port)))
            .build_lossy();
        if is_loopback || !is_onion && not_exempt.intercept(&target).is_none() {
            return Ok(None);
        }
        proxy.as_ref().map(Some).map_err(|why| RelayClientError::Unreachable(why.clone()))
    }
}

/// Rewrites `NO_PROXY` for hyper-util, which knows neither `*.domain` nor `host:port`.
fn exempt_hosts(list: &str, is_port: impl Fn(u16) -> bool) -> String {
    let hosts = list.split([',', ' ', ';']).filter_map(|entry| {
        let with_port =
            entry.rsplit_once(':').filter(|(host, _)| !host.contains(':') || host.ends_with(']'));
        let host = match with_port {
            Some((host, port)) => is_port(port.parse().ok()?).then_some(host)?,
            None => entry,
        };
        Some(host.trim_start_matches("*.").trim_matches(['[', ']'])).filter(|host| !host.is_empty())
    });
    Vec::from_iter(hosts).join(",").to_ascii_lowercase()
}

/// The host and port of a relay, in the form that hyper-util takes.
fn target(url: &Url) -> Result<Uri, RelayClientError> {
    let (host, port) =
        (url.host_str().unwrap_or_default(), url.port_or_known_default().unwrap_or(443));
    let target = format!("http://{host}:{port}").parse::<Uri>();
    target.map_err(|_| RelayClientError::Url(format!("{host} is not a valid host name")))
}

impl Proxy {
    /// Without a scheme it is an HTTP proxy, as for curl.
    fn parse(text: &str) -> Option<Self> {
        let any_host = Uri::from_static("http://relay.invalid");
        let url = match text
            .split_once("://")
            .map(|(scheme, rest)| (scheme.to_ascii_lowercase(), rest))
        {
            Some((scheme, rest)) if scheme == "socks" => format!("socks5://{rest}"),
            Some((scheme, rest)) => format!("{scheme}://{rest}"),
            None => format!("http://{text}"),
        };
        let intercept = Matcher::builder().all(&url).build_lossy().intercept(&any_host)?;
        let uri = intercept.uri();
        let (is_socks, default_port) = match uri.scheme_str()? {
            "socks5" | "socks5h" => (true, 1_080),
            "http" => (false, 80),
            _ => return None,
        };
        let host = uri.host()?;
        // An invalid port must not count as a missing one.
        let port = if uri.authority()?.as_str() == host { default_port } else { uri.port_u16()? };
        let host = Host::parse(host).ok()?;
        Some(Self { host, port, url, is_socks, intercept })
    }

    /// Asks the proxy, on a new connection to it, to connect to the relay.
    pub async fn tunnel(
        &self,
        stream: TcpStream,
        relay: &Url,
    ) -> Result<TcpStream, RelayClientError> {
        let (uri, stream, target) =
            (self.intercept.uri().clone(), Connected(Some(stream)), target(relay)?);
        let opened = if self.is_socks {
            let mut socks = SocksV5::new(uri, stream);
            if let Some((user, password)) = self.intercept.raw_auth() {
                socks = socks.with_auth(user.to_owned(), password.to_owned());
            }
            socks.call(target).await.map_err(|error| error.to_string())
        } else {
            let mut tunnel = Tunnel::new(uri, stream);
            if let Some(credentials) = self.intercept.basic_auth() {
                tunnel = tunnel.with_auth(credentials.clone());
            }
            tunnel.call(target).await.map_err(|error| error.to_string())
        };
        opened.map(TokioIo::into_inner).map_err(RelayClientError::Unreachable)
    }
}

/// Gives hyper-util a connection that is open already.
struct Connected(Option<TcpStream>);

impl Service<Uri> for Connected {
    type Response = TokioIo<TcpStream>;
    type Error = io::Error;
    type Future = Ready<io::Result<TokioIo<TcpStream>>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, _: Uri) -> Self::Future {
        ready(self.0.take().map(TokioIo::new).ok_or_else(|| io::ErrorKind::NotConnected.into()))
    }
}

#[cfg(test)]
mod tests {
    use tokio::{
        io::{AsyncReadExt, AsyncWriteExt},
        net::TcpListener,
    };

    use super::*;
    use crate::relays::client::{RelayClientOptions, connect::connect};

    fn rules(setting: &str, variables: &[(&str, &str)]) -> ProxyRules {
        ProxyRules::new(setting, |name| {
            variables.iter().find(|(set, _)| *set == name).map(|(_, value)| (*value).to_owned())
        })
    }

    /// The port of the relay's proxy.
    fn port(rules: &ProxyRules, relay: &str) -> Option<u16> {
        rules.for_relay(&relay.parse().unwrap()).unwrap().map(|proxy| proxy.port)
    }

    #[test]
    fn the_setting_precedes_the_variables_and_any_variable_covers_both_schemes() {
        let ports = |setting: &str, variables: &[(&str, &str)]| {
            let rules = rules(setting, variables);
            ["ws://relay.example", "wss://relay.example"].map(|relay| port(&rules, relay))
        };
        let (http, https) = (("http_proxy", "proxy:1"), ("HTTPS_PROXY", "http://proxy:2/"));
        let all = ("ALL_PROXY", "socks5h://me:secret@[::1]");
        assert_eq!(ports("", &[]), [None, None]);
        assert_eq!(ports("", &[http, https, all]), [Some(1), Some(2)]);
        assert_eq!(ports("", &[https, all]), [Some(1_080), Some(2)]);
        assert_eq!(ports("", &[https, ("all_proxy", "")]), [Some(2), Some(2)]);
        assert_eq!(ports("socks5://proxy:3", &[http, https]), [Some(3), Some(3)]);
        assert_eq!(ports("none", &[all]), [None, None]);
    }

    #[test]
    fn only_loopback_and_no_proxy_are_direct() {
        let listed = rules("http://proxy:1", &[("no_proxy", "home.example, 10.0.0.0/8")]);
        for host in ["localhost", "127.0.0.2", "[::1]", "relay.home.example", "10.1.2.3"] {
            assert_eq!(port(&listed, &format!("wss://{host}")), None, "{host}");
        }
        for host in ["localhost.example", "nothome.example", "192.168.1.1", "[2001:db8::1]"] {
            assert_eq!(port(&listed, &format!("wss://{host}")), Some(1), "{host}");
        }
        assert_eq!(port(&rules("http://proxy:1", &[("NO_PROXY", "*")]), "ws://10.1.2.3"), None);
    }

    #[test]
    fn common_spellings_are_understood() {
        let exempt = ("NO_PROXY", "*.Home.example nas:7777,[fd00::1]:81, fd00::2,.onion");
        let listed = rules("", &[("all_proxy", "socks://proxy:1/"), exempt]);
        for host in ["a.home.example", "nas:7777", "[fd00::1]:81", "[fd00::2]"] {
            assert_eq!(port(&listed, &format!("ws://{host}")), None, "{host}");
        }
        for host in ["nas", "[fd00::1]", "a.onion"] {
            assert_eq!(port(&listed, &format!("ws://{host}")), Some(1), "{host}");
        }
    }

    #[test]
    fn onion_names_are_never_direct() {
        for rules in [rules("", &[]), rules("socks5://proxy", &[("NO_PROXY", "*")])] {
            for relay in ["ws://a.onion", "wss://b.A.ONION.:1"] {
                assert!(
                    rules
                        .for_relay(&relay.parse().unwrap())
                        .err()
                        .unwrap()
                        .to_string()
                        .contains("proxy of Tor")
                );
            }
        }
    }

    #[test]
    fn an_unusable_proxy_allows_no_direct_connection() {
        for text in ["socks4://proxy:1", "https://me:secret@proxy", "socks5://proxy:99999", "a b"] {
            let rules = rules("", &[("ALL_PROXY", text)]);
            let error = rules.for_relay(&"wss://relay.example".parse().unwrap()).err().unwrap();
            assert_eq!(
                error.to_string(),
                "ALL_PROXY is not the URL of a socks5:// or http:// proxy"
            );
            assert_eq!(port(&rules, "ws://127.0.0.1"), None);
            assert!(ProxyRules::check_setting(text).is_err(), "{text}");
        }
    }

    /// Connects to a hidden service through a proxy that expects each request, and gives the answer beside it.
    async fn connect_through(scheme_and_user: &str, dialog: &[(&[u8], &[u8])]) -> Option<String> {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let proxy = format!("{scheme_and_user}{}", listener.local_addr().unwrap());
        let mut options =
            RelayClientOptions::new(1).with_proxy(rules("", &[("ALL_PROXY", proxy.as_str())]));
        options.only_global = true;
        let serving = async {
            let (mut stream, _) = listener.accept().await.unwrap();
            for (request, answer) in dialog {
                let mut received = vec![0; request.len()];
                stream.read_exact(&mut received).await.unwrap();
                assert_eq!(received.as_slice(), *request);
                stream.write_all(answer).await.unwrap();
            }
        };
        let relay: Url = "ws://abc.onion".parse().unwrap();
        let (connected, ()) = tokio::join!(connect(&relay, &options), serving);
        connected.err().map(|error| error.to_string())
    }

    #[tokio::test]
    async fn names_are_passed_to_the_proxy() {
        let socks: [(&[u8], &[u8]); 2] = [
            (b"\x05\x01\x00", b"\x05\x00"),
            (b"\x05\x01\x00\x03\x09abc.onion\x00\x50", b"\x05\x00\x00\x01\0\0\0\0\0\0"),
        ];
        assert_eq!(connect_through("socks5://", &socks).await, None);
        let request: &[u8] = b"CONNECT abc.onion:80 HTTP/1.1\r\nHost: abc.onion:80\r\n\
                               Proxy-Authorization: Basic YTpi\r\n\r\n";
        let accepted: &[u8] = b"HTTP/1.1 200 OK\r\n\r\n";
        assert_eq!(connect_through("http://a:b@", &[(request, accepted)]).await, None);
        let refused: &[u8] = b"HTTP/1.1 407 No\r\n\r\n";
        let error = connect_through("http://a:b@", &[(request, refused)]).await.unwrap();
        assert!(error.starts_with("proxy 127.0.0.1:") && error.ends_with("required"), "{error}");
    }

    #[tokio::test]
    async fn private_addresses_from_lists_are_not_passed_to_the_proxy() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let proxy = format!("socks5://{}", listener.local_addr().unwrap());
        let mut options = RelayClientOptions::new(1).with_proxy(rules(&proxy, &[]));
        options.only_global = true;
        let error = connect(&"ws://10.1.2.3".parse().unwrap(), &options).await.err();
        assert_eq!(error, Some(RelayClientError::PrivateAddress("10.1.2.3".to_owned())));
    }
}
