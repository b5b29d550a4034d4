//! Checks that involve more than one key, and warnings.

use std::collections::BTreeSet;

use super::{Config, errors::Problem};
use crate::{
    pipeline::topics::joined::MAX_TOPICS,
    protocol::{TopicName, input, normal_url},
    relay::config::AccessRule,
    secrets::config::StoreChoice,
    upstream::config::{MAX_FOLLOWED, MAX_OWN_RELAYS, MAX_STREAMS, MAX_URLS, UpstreamConfig},
};

impl Config {
    /// Settings that are valid, but probably a mistake or a risk. They are logged at the start.
    pub fn warnings(&self) -> Vec<String> {
        let listeners = self
            .relay
            .listen
            .iter()
            .map(|address| ("relay.listen", address))
            .chain([("admin.listen", &self.admin.listen)]);
        let open = listeners.filter(|(_, address)| !address.ip().is_loopback());
        let mut warnings: Vec<String> = open
            .map(|(key, address)| {
                format!("{key} is {address}: other machines may be able to connect")
            })
            .collect();
        let (relay, access) = (&self.relay, &self.access);
        let rules = [access.read, access.write];
        if let Some(url) = relay.urls().next()
            && rules.contains(&AccessRule::Unstated)
        {
            warnings.push(format!(
                "relay.url is {url:?}, but access.read and access.write are not both set: clients \
                 that use it are refused"
            ));
        }
        let needs_url = !relay.admins.is_empty()
            || rules
                .iter()
                .any(|rule| matches!(rule, AccessRule::Authenticated | AccessRule::List));
        if needs_url
            && relay.urls().next().is_none()
            && relay.listen.iter().any(|address| address.ip().is_unspecified())
        {
            warnings.push(
                "relay.url is empty: clients that use a host name or a forwarded address cannot \
                 authenticate, because they have to name the relay's URL (NIP-42)"
                    .to_owned(),
            );
        }
        let (rates, max) = (&self.rates, relay.max_message_bytes);
        let is_short =
            |rate: u32| (1..max as u64).contains(&(u64::from(rate) * u64::from(rates.burst_s)));
        if is_short(rates.bytes_per_s) || is_short(rates.bytes_per_s_per_ip) {
            warnings.push(format!(
                "the longest messages are always rate-limited: a rate of bytes times rates.burst_s is \
                 less than relay.max_message_bytes ({max})"
            ));
        }
        let tls = &self.tls;
        if tls.listen.is_empty() && (tls.acme || !tls.certificate.as_os_str().is_empty()) {
            warnings.push("[tls] has no effect: tls.listen is empty".to_owned());
        }
        if !tls.listen.is_empty() && !relay.urls().any(|url| url.starts_with("wss://")) {
            warnings.push(
                "relay.url has no wss:// URL: clients of tls.listen may be unable to authenticate (NIP-42)".to_owned(),
            );
        }
        let secrets = &self.secrets;
        if !secrets.key_file.as_os_str().is_empty()
            && matches!(secrets.store, StoreChoice::Keyring | StoreChoice::Memory)
        {
            warnings.push(
                "secrets.key_file has no effect: secrets.store does not use the encrypted file"
                    .to_owned(),
            );
        }
        match (rules.contains(&AccessRule::List), access.pubkeys.is_empty()) {
            (true, true) if relay.admins.is_empty() => warnings.push(
                "access.pubkeys is empty: \"list\" admits only the keys that you add with \
                 `nostr-gateway allow`"
                    .to_owned(),
            ),
            (false, false) => warnings.push(
                "access.pubkeys has no effect: neither access.read nor access.write is \"list\""
                    .to_owned(),
            ),
            _ => {}
        }
        warnings.extend(self.upstream.iter().filter_map(stream_warning));
        warnings.extend(super::slips::of(self));
        warnings
    }
}

/// The warning for a stream whose events enter no topic.
pub fn stream_warning(stream: &UpstreamConfig) -> Option<String> {
    (stream.direction.is_down() && stream.topics.is_empty() && !stream.local).then(|| {
        format!(
            "the events of the stream {} enter no topic, so other gateways do not get them; to share \
             them, give it a topic",
            stream.name
        )
    })
}

pub(super) fn across(config: &Config) -> Vec<Problem> {
    let mut problems = Vec::new();
    listeners(config, &mut problems);
    tls(config, &mut problems);
    access(config, &mut problems);
    sizes(config, &mut problems);
    topics(config, &mut problems);
    routes(config, &mut problems);
    upstreams(config, &mut problems);
    retention(config, &mut problems);
    problems
}

fn listeners(config: &Config, problems: &mut Vec<Problem>) {
    if config.relay.listen.is_empty() {
        problems.push(Problem::new("relay.listen", "needs at least one address"));
    }
    let admin = config.admin.listen;
    for address in config.relay.proxy_listen.iter().filter(|address| address.port() != 0) {
        if *address == admin || config.relay.listen.contains(address) {
            problems.push(Problem::new(
                "relay.proxy_listen",
                format!("{address} is taken by relay.listen or admin.listen; use another port"),
            ));
        }
    }
    for relay in config.relay.listen.iter() {
        let same_ip = relay.ip() == admin.ip()
            || (relay.is_ipv4() == admin.is_ipv4()
                && (relay.ip().is_unspecified() || admin.ip().is_unspecified()));
        if relay.port() != 0 && relay.port() == admin.port() && same_ip {
            let text = format!("{admin} is taken by relay.listen ({relay}); use another port");
            problems.push(Problem::new("admin.listen", text).with("relay.listen"));
        }
    }
}

/// Checks that the certificate has exactly one source.
fn tls(config: &Config, problems: &mut Vec<Problem>) {
    let tls = &config.tls;
    if tls.listen.is_empty() {
        return;
    }
    let files = [&tls.certificate, &tls.key].map(|file| !file.as_os_str().is_empty());
    if !tls.acme && files.contains(&false) {
        let text = "needs a certificate: set tls.certificate and tls.key, or tls.acme = true";
        problems.push(Problem::new("tls.listen", text));
    } else if tls.acme && files.contains(&true) {
        let text = "use either this, or tls.certificate and tls.key";
        problems.push(Problem::new("tls.acme", text));
    } else if tls.acme && crate::relay::acme_domains(&config.relay).is_empty() {
        let text = "needs a host name in relay.url, like \"wss://relay.example.org\"";
        problems.push(Problem::new("tls.acme", text).with("relay.url"));
    }
}

/// Prevents running an open relay by accident.
fn access(config: &Config, problems: &mut Vec<Problem>) {
    let (relay, access) = (&config.relay, &config.access);
    let (key, value) = if let Some(address) = relay.open_address() {
        ("relay.listen", address.to_string())
    } else if let Some(address) =
        config.tls.listen.iter().find(|address| !address.ip().to_canonical().is_loopback())
    {
        ("tls.listen", address.to_string())
    } else if let Some(address) = relay.proxy_listen.first() {
        ("relay.proxy_listen", address.to_string())
    } else if let Some(proxy) = relay.trusted_proxies.first() {
        ("relay.trusted_proxies", proxy.to_string())
    } else {
        return;
    };
    let rules = [("access.read", access.read), ("access.write", access.write)];
    let missing: Vec<&'static str> = rules
        .iter()
        .filter(|(_, rule)| *rule == AccessRule::Unstated)
        .map(|(key, _)| *key)
        .collect();
    let Some(first) = missing.first() else { return };
    let text = format!(
        "{value} lets other machines connect, so {} must be set: \"open\" (everybody), \
         \"authenticated\" (clients that authenticate with any key, NIP-42) or \"list\" (the keys \
         in access.pubkeys); in a container, set NOSTR_GATEWAY_ACCESS__READ and \
         NOSTR_GATEWAY_ACCESS__WRITE",
        missing.join(" and ")
    );
    problems.push(Problem::new(key, text).with(first));
}

fn sizes(config: &Config, problems: &mut Vec<Problem>) {
    let (message, event) = (config.relay.max_message_bytes, config.limits.max_event_bytes);
    // The default was 1 MiB in 0.1.0, and rates that fit that must still load.
    let is_default = message == Config::default().relay.max_message_bytes;
    let min_burst = if is_default { 1 << 20 } else { message };
    if message < event {
        let text = format!(
            "{message} is less than limits.max_event_bytes ({event}), so the largest events could \
             not be sent"
        );
        problems.push(Problem::new("relay.max_message_bytes", text).with("limits.max_event_bytes"));
    }
    for (key, rate) in [
        ("rates.bytes_per_s", config.rates.bytes_per_s),
        ("rates.bytes_per_s_per_ip", config.rates.bytes_per_s_per_ip),
    ] {
        let burst = u64::from(rate) * u64::from(config.rates.burst_s);
        if rate != 0 && burst < min_burst as u64 {
            let text = format!(
                "{rate} times rates.burst_s is {burst}, less than relay.max_message_bytes \
                 ({message}), so the longest messages could never be sent"
            );
            problems.push(Problem::new(key, text).with("relay.max_message_bytes"));
        }
    }
    let (default, max) = (config.relay.default_limit, config.relay.max_limit);
    if default > max {
        let text = format!("{default} is more than relay.max_limit ({max})");
        problems.push(Problem::new("relay.default_limit", text).with("relay.max_limit"));
    }
}

fn topics(config: &Config, problems: &mut Vec<Problem>) {
    let join = &config.topics.join;
    if join.len() > MAX_TOPICS {
        let text = format!("{} topics are too many; at most {MAX_TOPICS}", join.len());
        problems.push(Problem::new("topics.join", text));
    }
    let mut seen = BTreeSet::new();
    for (index, topic) in join.iter().enumerate() {
        if !seen.insert(topic) {
            let text = format!("{:?} is listed twice", topic.as_str());
            problems.push(Problem::new(format!("topics.join[{index}]"), text));
        }
    }
    let mut private = BTreeSet::new();
    for (index, topic) in config.private_topic.iter().enumerate() {
        if seen.contains(&topic.name) || !private.insert(&topic.name) {
            let text = format!("{:?} is the name of another topic too", topic.name.as_str());
            problems.push(Problem::new(format!("private_topic[{index}].name"), text));
        }
    }
    let mut budgeted = BTreeSet::new();
    for (index, name) in config.topic_budget.iter().map(|budget| &budget.name).enumerate() {
        let why = if private.contains(name) {
            "is a private topic, and those have no budget"
        } else if !budgeted.insert(name) {
            "is listed twice"
        } else {
            continue;
        };
        let text = format!("{:?} {why}", name.as_str());
        problems.push(Problem::new(format!("topic_budget[{index}].name"), text));
    }
    let mut joined = |key: String, names: &[TopicName]| {
        let known = |name: &TopicName| seen.contains(name) || private.contains(name);
        for (index, name) in names.iter().enumerate().filter(|(_, name)| !known(name)) {
            let text = format!("{:?} is not in topics.join", name.as_str());
            problems.push(Problem::new(format!("{key}[{index}]"), text).with("topics.join"));
        }
    };
    // Streams may also use topics that commands have joined. They wait while one is missing.
    joined("topics.default".to_owned(), &config.topics.default);
    for (index, route) in config.route.iter().enumerate() {
        joined(format!("route[{index}].topics"), &route.topics);
    }
}

fn routes(config: &Config, problems: &mut Vec<Problem>) {
    for (index, route) in config.route.iter().enumerate() {
        if let Err(text) = input::check_times(&route.filter) {
            problems.push(Problem::new(format!("route[{index}].filter"), text));
        }
        if route.topics.is_empty() {
            let text = "empty; name at least one topic";
            problems.push(Problem::new(format!("route[{index}].topics"), text));
        }
    }
}

fn retention(config: &Config, problems: &mut Vec<Problem>) {
    for (index, rule) in config.retention.iter().enumerate() {
        if rule.max_age_s == 0 && rule.max_events == 0 && rule.max_bytes == 0 {
            let text = "no limit; set max_age_s, max_events or max_bytes";
            problems.push(Problem::new(format!("retention[{index}]"), text));
        }
    }
}

fn upstreams(config: &Config, problems: &mut Vec<Problem>) {
    if config.upstream.len() > MAX_STREAMS {
        let text = format!("{} streams are too many; at most {MAX_STREAMS}", config.upstream.len());
        problems.push(Problem::new("upstream", text));
    }
    let mut names = BTreeSet::new();
    for (index, upstream) in config.upstream.iter().enumerate() {
        let mut report = |key: &str, text: String| {
            problems.push(Problem::new(format!("upstream[{index}].{key}"), text));
        };
        if !names.insert(&upstream.name) {
            report("name", format!("{:?} is the name of another stream too", upstream.name));
        }
        relays(config, upstream, &mut report);
        if upstream.filter.matches_nothing() {
            report("filter", "no event matches it".to_owned());
        }
        if upstream.filter.limit.is_some() {
            let text = "not allowed in a stream's filter; remove it and use history instead";
            report("filter.limit", text.to_owned());
        }
        if let Some([]) = upstream.plugins.as_deref() {
            report(
                "plugins",
                "empty; leave it out for all plugins, or name at least one".to_owned(),
            );
        }
        if upstream.local && (upstream.direction.is_up() || !upstream.topics.is_empty()) {
            report("local", "only for a stream that is \"down\" and has no topics".to_owned());
        }
        if upstream.direction.is_up() {
            check_publishing(config, upstream, &mut report);
        }
    }
}

/// Checks the relays of a stream.
fn relays(config: &Config, upstream: &UpstreamConfig, report: &mut impl FnMut(&str, String)) {
    let (urls, follow) = (&upstream.urls, &upstream.follow);
    match (urls.is_empty(), follow.is_empty()) {
        (true, true) => {
            let text = "missing; name relays in urls, or public keys in follow";
            report("urls", text.to_owned());
        }
        (false, false) => {
            let text = "a stream has either urls or follow; make two streams of it";
            report("follow", text.to_owned());
        }
        (false, true) if urls.len() > MAX_URLS => {
            report("urls", format!("{} relays are too many; at most {MAX_URLS}", urls.len()));
        }
        (true, false) if follow.len() > MAX_FOLLOWED => {
            report("follow", format!("{} keys are too many; at most {MAX_FOLLOWED}", follow.len()));
        }
        (true, false) if upstream.direction.is_up() => {
            let text = "must be \"down\" for a stream with follow";
            report("direction", text.to_owned());
        }
        _ => {}
    }
    let own = crate::relay::own_urls(&config.relay, &config.relay.listen);
    let lists =
        [("urls", urls), ("discover", &upstream.discover), ("fallback", &upstream.fallback)];
    for (name, urls) in lists {
        if name != "urls" && !urls.is_empty() && follow.is_empty() {
            report(name, "only for streams with follow; name relays in urls".to_owned());
        }
        if name != "urls" && urls.len() > MAX_OWN_RELAYS {
            report(name, format!("{} relays are too many; at most {MAX_OWN_RELAYS}", urls.len()));
        }
        let mut seen = BTreeSet::new();
        for (index, url) in urls.iter().enumerate() {
            let key = format!("{name}[{index}]");
            if own.contains(url) {
                report(&key, format!("{url:?} is this gateway itself"));
            } else if !seen.insert(normal_url(url)) {
                report(&key, format!("{url:?} is listed twice"));
            }
        }
    }
}

/// Checks a stream that sends events to relays.
fn check_publishing(
    config: &Config,
    upstream: &UpstreamConfig,
    report: &mut impl FnMut(&str, String),
) {
    for (index, topic) in upstream.topics.iter().enumerate() {
        if config.private_topic.iter().any(|private| private.name == *topic) {
            let text = format!(
                "{:?} is a private topic, which is never sent to relays; remove it, or set \
                 direction to \"down\"",
                topic.as_str()
            );
            report(&format!("topics[{index}]"), text);
        }
    }
    if let Err(text) = input::check_times(&upstream.filter) {
        report("filter", text);
    }
    if upstream.filter.search.is_some() {
        let text = "search works only with direction \"down\"";
        report("filter.search", text.to_owned());
    }
}
