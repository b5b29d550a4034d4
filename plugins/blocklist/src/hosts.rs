//! Finds listed hosts, and their subdomains, among those that an event names.

use std::net::Ipv4Addr;

use nostr_gateway_plugin::text::Readable;

/// A set of lowercase hosts. Sorted, because that takes the least memory.
#[derive(Default)]
pub struct Hosts(Vec<String>);

impl Hosts {
    pub fn new(mut hosts: Vec<String>) -> Self {
        hosts.sort_unstable();
        Self(hosts)
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn len(&self) -> usize {
        self.0.len()
    }

    /// Returns whether a link leads to one of them, or the text names one without a scheme.
    pub fn are_in(&self, Readable { text, links }: &Readable) -> bool {
        // Chinese and Japanese follow a name without a space.
        let written = text.split(|letter: char| !(letter.is_ascii() && is_in_host(letter)));
        let written = written.chain(text.split(|letter| !is_in_host(letter)));
        let mut names = links.iter().map(|link| host_of(link)).chain(written);
        names.any(|name| name.contains('.') && self.covers(&name.to_lowercase()))
    }

    fn covers(&self, host: &str) -> bool {
        let host = host.trim_matches(['.', '-', '_']);
        let mut domains = std::iter::successors(Some(host), |name| Some(name.split_once('.')?.1));
        domains.any(|name| self.0.binary_search_by(|listed| listed.as_str().cmp(name)).is_ok())
    }
}

fn host_of(link: &str) -> &str {
    let rest = link.split_once("://").map_or(link, |(_, rest)| rest);
    let authority = rest.split(['/', '\\', '?', '#']).next().unwrap_or_default();
    let host = authority.rsplit('@').next().unwrap_or_default();
    host.split(|letter| !is_in_host(letter)).next().unwrap_or_default()
}

fn is_in_host(letter: char) -> bool {
    letter.is_alphanumeric() || matches!(letter, '.' | '-' | '_')
}

/// Returns whether a text is an IPv4 address or a domain. Spellings like `s.o.b` are neither.
pub fn is_host(text: &str) -> bool {
    let is_ending = |ending: &str| {
        ending.starts_with("xn--") || ending.len() >= 2 && ending.chars().all(char::is_alphabetic)
    };
    let is_domain = text.chars().all(is_in_host)
        && text.split('.').all(|label| !label.is_empty())
        && text.rsplit_once('.').is_some_and(|(_, ending)| is_ending(ending));
    is_domain || text.parse::<Ipv4Addr>().is_ok()
}
