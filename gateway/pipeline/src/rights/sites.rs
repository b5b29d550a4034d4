//! Requests of web sites to use topics that they cannot use yet. The operator sees them in `status`.

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use nostr_gateway_protocol::TopicName;
use parking_lot::Mutex;

/// Requests for private topics, and as many for others, so that guessed names cannot displace the former.
const MAX_REQUESTS: usize = 10;
/// A request is forgotten this long after the site last made it.
const REQUEST_TTL: Duration = Duration::from_secs(3_600);
const MAX_SITE_BYTES: usize = 300;

/// Whether a text is an origin as browsers send it (RFC 6454), and safe to print and to paste into a shell.
/// `null` is none: all sandboxed pages and local files share it.
pub fn is_site(text: &str) -> bool {
    let is_plain = |part: &str, more: &str| {
        !part.is_empty()
            && part
                .chars()
                .all(|c| c.is_ascii_lowercase() || c.is_ascii_digit() || more.contains(c))
    };
    text.len() <= MAX_SITE_BYTES
        && text
            .split_once("://")
            .is_some_and(|(scheme, host)| is_plain(scheme, "+-.") && is_plain(host, "-._:[]"))
}

#[derive(Debug, Clone)]
pub struct SiteRequest {
    pub site: Arc<str>,
    pub topic: TopicName,
    is_private: bool,
    at: Instant,
}

/// Cheap to clone; all clones share one list.
#[derive(Debug, Clone, Default)]
pub struct SiteRequests(Arc<Mutex<Vec<SiteRequest>>>);

impl SiteRequests {
    /// Records a request. If the list is full, the oldest one of the site with the most gives way.
    pub fn record(&self, site: &str, topic: &TopicName, is_private: bool) {
        self.remove(site, topic);
        let mut requests = self.0.lock();
        let (site, topic, at) = (site.into(), topic.clone(), Instant::now());
        requests.push(SiteRequest { site, topic, is_private, at });
        let alike = || requests.iter().enumerate().filter(|(_, r)| r.is_private == is_private);
        let of_site = |site: &str| alike().filter(|(_, request)| *request.site == *site).count();
        if alike().count() > MAX_REQUESTS
            && let Some((oldest, _)) = alike().rev().max_by_key(|(_, r)| of_site(&r.site))
        {
            requests.remove(oldest);
        }
    }

    /// Returns whether there was such a request.
    pub fn remove(&self, site: &str, topic: &TopicName) -> bool {
        let mut requests = self.0.lock();
        let before = requests.len();
        requests.retain(|request| *request.site != *site || request.topic != *topic);
        requests.len() < before
    }

    /// The current requests, oldest first.
    pub fn all(&self) -> Vec<SiteRequest> {
        let mut requests = self.0.lock();
        requests.retain(|request| request.at.elapsed() < REQUEST_TTL);
        requests.clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_site_cannot_displace_the_requests_of_others() {
        let requests = SiteRequests::default();
        let topic = |name: &str| TopicName::new(name).unwrap();
        requests.record("https://good.example", &topic("family"), true);
        for n in 0..100 {
            requests.record("https://evil.example", &topic(&format!("guess {n}")), n % 2 == 0);
            requests.record(&format!("https://{n}.evil.example"), &topic("guess"), false);
        }
        let all = requests.all();
        assert_eq!((all.len(), &*all[0].site), (2 * MAX_REQUESTS, "https://good.example"));
    }

    #[test]
    fn only_plain_origins_are_sites() {
        for site in ["https://a.example", "http://[::1]:5173", "tauri://localhost"] {
            assert!(is_site(site), "{site}");
        }
        for text in
            ["null", "", "https://", "a.example", "https://a/b", "https://$(x)", "https://a'"]
        {
            assert!(!is_site(text), "{text}");
        }
    }
}
