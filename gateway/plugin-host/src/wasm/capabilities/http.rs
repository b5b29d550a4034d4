//! Capability `http`: which requests a job may send, and how many.

use std::{collections::HashMap, sync::Arc, time::Duration};

use nostr_gateway_pipeline::traits::plugins::http::{
    Addresses, HttpError, HttpRequest, HttpResponse, parse_url,
};
use nostr_gateway_sys::clock;
use parking_lot::Mutex;
use url::Url;
use wasmtime::component::HasSelf;

use super::{Capability, Host, Shared, wasi};
use crate::wasm::bindings::nostr_gateway::plugin::http::{self, Error, Request, Response};

impl Capability {
    pub const HTTP: Self = Self {
        name: "http",
        needs_grant: true,
        is_pure: false,
        host: None,
        link: Some(|interface| {
            http::add_to_linker_instance::<_, HasSelf<Host>>(interface, |host| host)
        }),
    };
}

const MAX_BYTES: usize = 1 << 20;
const TIMEOUT: Duration = Duration::from_secs(10);
/// The mean time between requests to a domain. It is long, because strangers can choose the domain with their events.
const INTERVAL: Duration = Duration::from_secs(1);
/// The same for a host that a grant names.
const NAMED_INTERVAL: Duration = Duration::from_millis(50);
/// A burst may have as many requests as the rate allows in this time.
const BURST: Duration = Duration::from_secs(20);

/// Normalizes the `HOST` or `HOST:PORT` of a grant; `None` if it is neither.
pub(super) fn normal_host(text: &str) -> Option<String> {
    if text.contains(['/', '\\', '?', '#', '*', ',', '"']) {
        return None;
    }
    let url = parse_url(&format!("http://{text}")).ok()?;
    // The parser drops the default port, and a grant without a port would also cover 443.
    if text.ends_with(":80") {
        return Some(format!("{}:80", url.host()?));
    }
    Some(url.authority().to_owned())
}

/// Returns the addresses that a URL may lead to, and the interval for its domain.
fn permit(granted: &[Capability], url: &Url) -> Result<(Addresses, Duration), HttpError> {
    let is_named = is_granted_for(&Capability::HTTP, granted, url);
    if !is_named && !granted.contains(&Capability::HTTP) {
        return Err(HttpError::Denied(format!("http:{} is not granted", url.authority())));
    }
    // A granted IP address or local name may be private. A domain needs a further grant for that, because its owner
    // could point it at this network.
    let is_domain = url.domain().is_some_and(|name| name.contains('.'));
    let may_be_private =
        (is_named && !is_domain) || is_granted_for(&Capability::PRIVATE_ADDRESS, granted, url);
    let addresses = if may_be_private { Addresses::Any } else { Addresses::Public };
    Ok((addresses, if is_named { NAMED_INTERVAL } else { INTERVAL }))
}

/// Whether a capability is granted with the host of this URL.
fn is_granted_for(capability: &Capability, granted: &[Capability], url: &Url) -> bool {
    let host = url.host_str().unwrap_or_default();
    let with_port = format!("{host}:{}", url.port_or_known_default().unwrap_or_default());
    let grants = granted.iter().filter(|grant| grant.name == capability.name);
    let mut hosts = grants.filter_map(|grant| grant.host.as_deref());
    hosts.any(|named| named == url.authority() || named == with_port)
}

impl Shared {
    /// Whether a grant or a setting names this host. Strangers choose the others, and must not be able to put
    /// advice into the list of problems.
    fn is_named_by_operator(&self, host: &str) -> bool {
        let is_in_setting = |json: &String| {
            let mut texts = json.split('"').flat_map(|text| text.split('/'));
            texts.any(|text| text.eq_ignore_ascii_case(host))
        };
        let is_in_grant = |grant: &Capability| {
            grant.host.as_deref().is_some_and(|named| {
                [host, &format!("{host}:443"), &format!("{host}:80")].contains(&named)
            })
        };
        self.granted.iter().any(is_in_grant) || self.config.values().any(is_in_setting)
    }
}

/// The name under which requests to a URL share a rate. Subdomains share one, and so do the addresses of an
/// IPv6 /64, because their owner gets any number of them for free.
fn domain(url: &Url) -> String {
    match url.host() {
        Some(url::Host::Domain(name)) => registered_domain(name.trim_end_matches('.')).to_owned(),
        Some(url::Host::Ipv6(address)) => match address.to_ipv4_mapped() {
            Some(v4) => v4.to_string(),
            None => format!("{:x?}", &address.segments()[..4]),
        },
        _ => url.host_str().unwrap_or_default().to_owned(),
    }
}

/// The end of a host name that was bought from a registry, like `example.co.uk`.
///
/// The public suffix list also has the suffixes of hosting companies, like `github.io`. These count as one domain,
/// because their subdomains lead to the same servers.
fn registered_domain(name: &str) -> &str {
    let is_of_registry = |ending: &str| {
        let suffix = psl::suffix(ending.as_bytes());
        suffix.is_some_and(|suffix| suffix == ending && suffix.typ() != Some(psl::Type::Private))
    };
    let mut domain = name;
    while let Some((_, parent)) = domain.split_once('.')
        && !is_of_registry(parent)
    {
        domain = parent;
    }
    domain
}

/// For each domain, the time up to which all plugins together have used its rate.
#[derive(Default)]
pub struct DomainRates(Mutex<HashMap<String, Duration>>);

impl DomainRates {
    fn take(&self, domain: String, interval: Duration, now: Duration) -> Result<(), HttpError> {
        let mut used = self.0.lock();
        // Drops the times that have passed, and those that lie far ahead because the clock was set back.
        used.retain(|_, until| (now..now + 2 * BURST).contains(until));
        let until = *used.get(&domain).unwrap_or(&now) + interval;
        if until > now + BURST {
            return Err(HttpError::RateLimited(format!("too many requests to {domain}")));
        }
        used.insert(domain, until);
        Ok(())
    }
}

impl http::Host for Host {
    fn send(&mut self, request: Request) -> wasmtime::Result<Result<Response, Error>> {
        if self.job.as_ref().is_none_or(|job| job.token.is_cancelled()) {
            return Ok(Err(Error::Denied("HTTP works only in a job or the timer".to_owned())));
        }
        let Request { method, url, headers, body, follow_redirects } = request;
        let shared = Arc::clone(&self.shared);
        let host = parse_url(&url).map(|url| url.authority().to_owned()).unwrap_or_default();
        let sending = async {
            let get = HttpRequest::get(parse_url(&url)?, MAX_BYTES, TIMEOUT);
            let request =
                HttpRequest { method, headers, body, follows_redirects: follow_redirects, ..get };
            let permit = |url: &Url| {
                let (addresses, interval) = permit(&shared.granted, url)?;
                shared.http_rates.take(domain(url), interval, clock::since_epoch())?;
                Ok(addresses)
            };
            request.send(&*shared.http, permit).await
        };
        Ok(match wasi::wait(self.interruption(), sending)? {
            Ok(HttpResponse { status, headers, body }) => {
                shared.private_hosts.lock().remove(&host);
                Ok(Response { status, headers, body })
            }
            Err(HttpError::PrivateAddress(host)) => {
                if shared.is_named_by_operator(&host) {
                    shared.private_hosts.lock().insert(host.clone());
                }
                Err(Error::Denied(HttpError::PrivateAddress(host).to_string()))
            }
            Err(HttpError::Denied(why)) => Err(Error::Denied(why)),
            Err(HttpError::RateLimited(why)) => {
                if let Some(job) = &mut self.job {
                    job.is_rate_limited = true;
                }
                Err(Error::RateLimited(why))
            }
            Err(HttpError::Failed(why)) => Err(Error::Failed(why)),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_named_address_or_local_name_may_be_private() {
        use Addresses::{Any, Public};
        for (grant, url, wanted) in [
            ("http", "http://127.0.0.1/", Some(Public)),
            ("http", "http://localhost:4869/", Some(Public)),
            ("http:Example.org", "https://example.org/a", Some(Public)),
            ("http:example.org:443", "https://example.org/", Some(Public)),
            ("http:example.org:443", "http://example.org/", None),
            ("http:example.org", "https://example.org:8443/", None),
            ("http:example.org", "https://a.example.org/", None),
            ("http:example.org", "https://example.org.example.net/", None),
            ("http:127.0.0.1:81", "http://0x7f.1:81/", Some(Any)),
            ("http:127.0.0.1:81", "http://127.0.0.1:82/", None),
            ("http:[::1]:81", "http://[::1]:81/", Some(Any)),
            ("http:wallet:5000", "http://wallet:5000/", Some(Any)),
            ("kv", "https://example.org/", None),
            ("http,private-address:example.org", "https://example.org/", Some(Any)),
            ("http,private-address:example.org", "https://example.org:81/", Some(Public)),
            ("http,private-address:example.org", "https://a.example.org/", Some(Public)),
            ("private-address:example.org", "https://example.org/", None),
        ] {
            let granted = Vec::from_iter(grant.split(',').filter_map(Capability::parse));
            let permitted = permit(&granted, &url.parse().unwrap());
            assert_eq!(permitted.ok().map(|(addresses, _)| addresses), wanted, "{grant} {url}");
        }
        for grant in [
            "http:",
            "http://example.org",
            "http:*.example.org",
            "http:a@example.org",
            "kv:a",
            "private-address",
        ] {
            assert_eq!(Capability::parse(grant), None);
        }
    }

    #[test]
    fn each_registered_domain_has_its_own_rate() {
        for (host, expected) in [
            ("a.b.example.org", "example.org"),
            ("a.example.co.uk", "example.co.uk"),
            ("a.example.me.uk", "example.me.uk"),
            ("a.example.edu.au", "example.edu.au"),
            ("a.example.kent.sch.uk", "example.kent.sch.uk"),
            ("a.b.net.de", "net.de"),
            ("a.github.io", "github.io"),
            ("a.b.test", "b.test"),
            ("localhost", "localhost"),
        ] {
            assert_eq!(registered_domain(host), expected);
        }
    }

    #[test]
    fn subdomains_and_ports_share_a_rate() {
        let rates = DomainRates::default();
        let sent = |name: &str, at| {
            let urls = (0..50).map(|n| format!("https://a{n}.{name}:{}/", 1 + n).parse().unwrap());
            urls.filter(|url| rates.take(domain(url), INTERVAL, Duration::from_secs(at)).is_ok())
                .count()
        };
        assert_eq!(
            [sent("example.org", 0), sent("b.example.org.", 0), sent("example.org", 3)],
            [20, 0, 3]
        );
        assert_eq!([sent("one.co.uk", 3), sent("two.co.uk", 3)], [20, 20]);
    }

    #[test]
    fn a_granted_host_is_normalized_and_keeps_its_port() {
        for (text, expected) in [
            ("Example.ORG:80", Some("example.org:80")),
            ("example.org:8080", Some("example.org:8080")),
            ("[2001:DB8:0::1]:80", Some("[2001:db8::1]:80")),
            ("example.org:65536", None),
            ("example.org/path", None),
            ("example.org?query", None),
            ("example.org,example.net", None),
        ] {
            assert_eq!(normal_host(text).as_deref(), expected, "{text}");
        }
    }
}
