//! Rate limits for clients on other machines: token buckets and counters, per connection and per address.
//! Programs on this machine are not limited.

use std::{
    collections::HashMap,
    net::{IpAddr, Ipv6Addr},
    sync::{
        Arc, OnceLock,
        atomic::{AtomicU32, AtomicU64, Ordering},
    },
};

use nostr_gateway_protocol::{Prefix, Reason};
use nostr_gateway_sys::{clock::unix_now, pacer::Pacer};
use parking_lot::{Mutex, MutexGuard};
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore},
    time::Instant,
};

use super::config::RatesConfig;

/// Refusals per minute after which a connection is closed.
const MAX_REFUSALS_PER_MINUTE: u32 = 100;
/// Addresses without open connections that are remembered.
const MAX_IDLE: usize = 16_384;
/// Seconds after which such an address is removed. By then all its buckets are full again.
const IDLE_TTL_S: u64 = 120;
/// TCP connections per address beyond the limit on websockets, so that clients get an error response.
const EXTRA_SOCKETS: u32 = 16;
/// Unanswered COUNT and NEG-OPEN requests per address. Only one per address reads from the store at a time,
/// because all long queries share a few threads.
const MAX_LONG_QUERIES: u32 = 100;

/// The configured limits, and what each address uses of them.
pub struct RateLimits {
    config: RatesConfig,
    addresses: Mutex<HashMap<IpAddr, Arc<Address>>>,
}

/// A refusal because of a rate limit.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RateLimited {
    pub reason: Reason,
    /// The client was refused too often, so its connection must be closed.
    pub flooding: bool,
}

impl RateLimits {
    pub fn new(config: RatesConfig) -> Self {
        Self { config, addresses: Mutex::default() }
    }

    /// Counts a TCP connection until the result is dropped; `None` if the address has far too many.
    pub fn socket(&self, address: IpAddr) -> Option<CountPermit> {
        let address = self.address(address);
        let max = match self.config.connections_per_ip {
            0 => 0,
            max => max.saturating_add(EXTRA_SOCKETS),
        };
        CountPermit::take(address, Counter::Sockets, 1, max)
    }

    /// Counts a plain HTTP request.
    ///
    /// # Errors
    /// When the address sends too many messages.
    pub fn request(&self, address: IpAddr) -> Result<(), Reason> {
        spend(&self.address(address).messages, 1)
            .then_some(())
            .ok_or_else(|| limited("messages_per_s_per_ip", self.config.messages_per_s_per_ip))
    }

    /// Counts a websocket connection.
    ///
    /// # Errors
    /// When the address has too many.
    pub fn connect(&self, address: IpAddr) -> Result<Arc<ClientRateLimits>, Reason> {
        let max = self.config.connections_per_ip;
        let connection = CountPermit::take(self.address(address), Counter::Connections, 1, max)
            .ok_or_else(|| limited("connections_per_ip", max))?;
        let burst_s = self.config.burst_s;
        Ok(Arc::new(ClientRateLimits {
            config: self.config.clone(),
            messages: per_second(self.config.messages_per_s, burst_s),
            bytes: per_second(self.config.bytes_per_s, burst_s),
            refusals: per_minute(MAX_REFUSALS_PER_MINUTE),
            connection,
        }))
    }

    fn address(&self, address: IpAddr) -> Arc<Address> {
        let key = grouped(address);
        let mut addresses = self.lock();
        if let Some(known) = addresses.get(&key) {
            known.seen.store(unix_now(), Ordering::Relaxed);
            return known.clone();
        }
        if addresses.len() >= MAX_IDLE {
            forget_idle(&mut addresses, unix_now());
        }
        let new = Arc::new(Address::new(&self.config));
        addresses.insert(key, new.clone());
        new
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<IpAddr, Arc<Address>>> {
        self.addresses.lock()
    }
}

/// Removes addresses without open connections: those not seen for a while, or all if there are still too
/// many. `relay.max_connections` limits the others.
fn forget_idle(addresses: &mut HashMap<IpAddr, Arc<Address>>, now: u64) {
    let is_open = |address: &Arc<Address>| Arc::strong_count(address) > 1;
    addresses.retain(|_, address| {
        is_open(address) || now.saturating_sub(address.seen.load(Ordering::Relaxed)) < IDLE_TTL_S
    });
    if addresses.len() >= MAX_IDLE {
        addresses.retain(|_, address| is_open(address));
    }
}

/// Reduces an IPv6 address to its /64, because each customer has at least that many addresses.
pub(super) fn grouped(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V6(address) => {
            let [a, b, c, d, ..] = address.segments();
            Ipv6Addr::new(a, b, c, d, 0, 0, 0, 0).into()
        }
        v4 => v4,
    }
}

/// A token bucket. A rate of 0 is unlimited.
type Bucket = Mutex<Pacer>;

fn per_second(rate: u32, burst_s: u32) -> Bucket {
    let burst = f64::from(rate) * f64::from(burst_s.max(1));
    Mutex::new(Pacer::new(rate.into(), burst, Instant::now()))
}

fn per_minute(rate: u32) -> Bucket {
    Mutex::new(Pacer::new(f64::from(rate) / 60.0, rate.into(), Instant::now()))
}

fn spend(bucket: &Bucket, tokens: usize) -> bool {
    bucket.lock().try_record(tokens as f64, Instant::now())
}

fn limited(key: &str, max: u32) -> Reason {
    Reason::new(Prefix::RateLimited, format!("limit of {max} reached (rates.{key})"))
}

/// Usage shared by all connections of one address.
struct Address {
    sockets: AtomicU32,
    connections: AtomicU32,
    subscriptions: AtomicU32,
    filters: AtomicU32,
    long_queries: AtomicU32,
    /// Created on first use, because few clients send long queries.
    turn: OnceLock<Arc<Semaphore>>,
    sync_room: OnceLock<Arc<Semaphore>>,
    messages: Bucket,
    bytes: Bucket,
    events: Bucket,
    /// Unix seconds.
    seen: AtomicU64,
}

impl Address {
    fn new(config: &RatesConfig) -> Self {
        Self {
            sockets: AtomicU32::new(0),
            connections: AtomicU32::new(0),
            subscriptions: AtomicU32::new(0),
            filters: AtomicU32::new(0),
            long_queries: AtomicU32::new(0),
            turn: OnceLock::new(),
            sync_room: OnceLock::new(),
            messages: per_second(config.messages_per_s_per_ip, config.burst_s),
            bytes: per_second(config.bytes_per_s_per_ip, config.burst_s),
            events: per_minute(config.events_per_minute_per_ip),
            seen: AtomicU64::new(unix_now()),
        }
    }

    fn counter(&self, counter: Counter) -> &AtomicU32 {
        match counter {
            Counter::Sockets => &self.sockets,
            Counter::Connections => &self.connections,
            Counter::Subscriptions => &self.subscriptions,
            Counter::Filters => &self.filters,
            Counter::LongQueries => &self.long_queries,
        }
    }
}

#[derive(Debug, Clone, Copy)]
enum Counter {
    Sockets,
    Connections,
    Subscriptions,
    Filters,
    LongQueries,
}

/// A number of open connections, subscriptions or the like, counted for an address until dropped.
pub struct CountPermit {
    address: Arc<Address>,
    counter: Counter,
    count: u32,
}

impl CountPermit {
    /// `None` if the total would exceed `max`; 0 is unlimited.
    fn take(address: Arc<Address>, counter: Counter, count: u32, max: u32) -> Option<Self> {
        let add =
            |current: u32| current.checked_add(count).filter(|current| max == 0 || *current <= max);
        let counted = address.counter(counter);
        counted.try_update(Ordering::Relaxed, Ordering::Relaxed, add).ok()?;
        Some(Self { address, counter, count })
    }
}

impl Drop for CountPermit {
    fn drop(&mut self) {
        self.address.counter(self.counter).fetch_sub(self.count, Ordering::Relaxed);
        self.address.seen.store(unix_now(), Ordering::Relaxed);
    }
}

/// A COUNT or NEG-OPEN request that is not answered yet.
pub struct LongQuery(CountPermit);

impl LongQuery {
    /// Waits until no other long query of the address reads from the store.
    pub async fn turn(&self) -> Option<OwnedSemaphorePermit> {
        let turn = self.0.address.turn.get_or_init(|| Arc::new(Semaphore::new(1))).clone();
        turn.acquire_owned().await.ok()
    }
}

/// The rate limits of one connection and its address.
pub struct ClientRateLimits {
    config: RatesConfig,
    messages: Bucket,
    bytes: Bucket,
    refusals: Bucket,
    connection: CountPermit,
}

impl ClientRateLimits {
    /// Counts a message; call this before parsing it.
    ///
    /// # Errors
    /// When it exceeds a limit on messages or bytes.
    pub fn message(&self, bytes: usize) -> Result<(), RateLimited> {
        let (config, address) = (&self.config, &self.connection.address);
        let refused = if !spend(&self.messages, 1) {
            limited("messages_per_s", config.messages_per_s)
        } else if !spend(&self.bytes, bytes) {
            limited("bytes_per_s", config.bytes_per_s)
        } else if !spend(&address.messages, 1) {
            limited("messages_per_s_per_ip", config.messages_per_s_per_ip)
        } else if !spend(&address.bytes, bytes) {
            limited("bytes_per_s_per_ip", config.bytes_per_s_per_ip)
        } else {
            return Ok(());
        };
        Err(self.refused(refused))
    }

    /// Counts an EVENT, in addition to [`Self::message`].
    ///
    /// # Errors
    /// When the address publishes too many events.
    pub fn event(&self) -> Result<(), RateLimited> {
        let max = self.config.events_per_minute_per_ip;
        if spend(&self.connection.address.events, 1) {
            return Ok(());
        }
        Err(self.refused(limited("events_per_minute_per_ip", max)))
    }

    /// Counts a REQ. Keep the result as long as the subscription is open.
    ///
    /// # Errors
    /// When the address has too many subscriptions or filters.
    pub fn subscribe(&self, filters: usize) -> Result<[CountPermit; 2], RateLimited> {
        let (config, address) = (&self.config, &self.connection.address);
        let take = |counter, count, max| CountPermit::take(address.clone(), counter, count, max);
        let max = config.subscriptions_per_ip;
        let subscription = take(Counter::Subscriptions, 1, max)
            .ok_or_else(|| self.refused(limited("subscriptions_per_ip", max)))?;
        let (count, max) = (u32::try_from(filters).unwrap_or(u32::MAX), config.filters_per_ip);
        let filters = take(Counter::Filters, count, max)
            .ok_or_else(|| self.refused(limited("filters_per_ip", max)))?;
        Ok([subscription, filters])
    }

    /// Counts a COUNT or NEG-OPEN.
    ///
    /// # Errors
    /// When too many of the address are unanswered.
    pub fn long_query(&self) -> Result<LongQuery, RateLimited> {
        let address = self.connection.address.clone();
        let permit = CountPermit::take(address, Counter::LongQueries, 1, MAX_LONG_QUERIES);
        permit.map(LongQuery).ok_or_else(|| {
            let text = format!(
                "at most {MAX_LONG_QUERIES} pending COUNT and NEG-OPEN requests per address"
            );
            self.refused(Reason::new(Prefix::RateLimited, text))
        })
    }

    /// The capacity for reconciliations that all connections of the address share: `size` permits.
    pub fn sync_room(&self, size: usize) -> Arc<Semaphore> {
        let room = &self.connection.address.sync_room;
        room.get_or_init(|| Arc::new(Semaphore::new(size))).clone()
    }

    fn refused(&self, reason: Reason) -> RateLimited {
        RateLimited { reason, flooding: !spend(&self.refusals, 1) }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    fn ip(text: &str) -> IpAddr {
        text.parse().unwrap()
    }

    fn none() -> RatesConfig {
        RatesConfig {
            connections_per_ip: 0,
            subscriptions_per_ip: 0,
            filters_per_ip: 0,
            messages_per_s: 0,
            bytes_per_s: 0,
            messages_per_s_per_ip: 0,
            bytes_per_s_per_ip: 0,
            events_per_minute_per_ip: 0,
            burst_s: 1,
        }
    }

    /// How many messages in a row are accepted.
    fn ephemerals(client: &ClientRateLimits, bytes: usize) -> usize {
        (0..10_000).take_while(|_| client.message(bytes).is_ok()).count()
    }

    #[test]
    fn zero_is_unlimited() {
        let rates = RateLimits::new(none());
        let client = rates.connect(ip("203.0.113.7")).unwrap();
        assert_eq!(ephemerals(&client, 1 << 20), 10_000);
        let permits: Vec<_> = (0..5_000).map(|_| client.subscribe(50).unwrap()).collect();
        assert_eq!(permits.len(), 5_000);
        assert!((0..5_000).all(|_| client.event().is_ok()));
        assert!((0..5_000).all(|_| rates.request(ip("203.0.113.7")).is_ok()));
    }

    #[test]
    fn messages_beyond_the_burst_are_refused() {
        let rates = RateLimits::new(RatesConfig { messages_per_s: 1, burst_s: 20, ..none() });
        let client = rates.connect(ip("203.0.113.7")).unwrap();
        assert_eq!(ephemerals(&client, 10), 20);
        let limited = client.message(10).unwrap_err();
        let text = "rate-limited: limit of 1 reached (rates.messages_per_s)";
        assert_eq!(limited.reason.to_string(), text);
        // Each connection has its own bucket.
        assert_eq!(ephemerals(&rates.connect(ip("203.0.113.7")).unwrap(), 10), 20);

        let rates = RateLimits::new(RatesConfig { bytes_per_s: 1_000, burst_s: 5, ..none() });
        let client = rates.connect(ip("203.0.113.7")).unwrap();
        assert_eq!(ephemerals(&client, 1_000), 5);
        assert!(client.message(5_001).is_err(), "more than the bucket ever holds");
    }

    #[test]
    fn connections_of_one_address_share_its_limits() {
        let config = RatesConfig { messages_per_s_per_ip: 1, burst_s: 20, ..none() };
        let rates = RateLimits::new(config);
        let (one, two) =
            (rates.connect(ip("2001:db8::1")).unwrap(), rates.connect(ip("2001:db8::2")).unwrap());
        assert_eq!(ephemerals(&one, 1) + ephemerals(&two, 1), 20, "one /64 is one address");
        assert!(rates.request(ip("2001:db8::3")).is_err());
        assert_eq!(ephemerals(&rates.connect(ip("2001:db8:0:1::1")).unwrap(), 1), 20);

        let rates = RateLimits::new(RatesConfig { events_per_minute_per_ip: 3, ..none() });
        let client = rates.connect(ip("203.0.113.7")).unwrap();
        assert_eq!((0..10).filter(|_| client.event().is_ok()).count(), 3);
        // Reconnecting does not refill the bucket.
        drop(client);
        assert!(rates.connect(ip("203.0.113.7")).unwrap().event().is_err());
    }

    #[test]
    fn open_connections_and_subscriptions_are_counted() {
        let config = RatesConfig {
            connections_per_ip: 2,
            subscriptions_per_ip: 3,
            filters_per_ip: 10,
            ..none()
        };
        let rates = RateLimits::new(config);
        let address = ip("203.0.113.7");
        let one = rates.connect(address).unwrap();
        let two = rates.connect(address).unwrap();
        let third = rates.connect(address).err().unwrap().to_string();
        assert_eq!(third, "rate-limited: limit of 2 reached (rates.connections_per_ip)");
        assert!(rates.connect(ip("203.0.113.8")).is_ok());

        let a = one.subscribe(8).unwrap();
        assert!(two.subscribe(3).is_err(), "eleven filters");
        let _b = two.subscribe(1).unwrap();
        let _c = two.subscribe(1).unwrap();
        assert!(one.subscribe(0).is_err(), "a fourth subscription");
        drop(a);
        assert!(one.subscribe(8).is_ok());
        drop(two);
        assert!(rates.connect(address).is_ok());

        let sockets: Vec<_> = (0..100).map_while(|_| rates.socket(address)).collect();
        assert_eq!(sockets.len(), 2 + EXTRA_SOCKETS as usize);
    }

    #[tokio::test]
    async fn one_long_query_per_address_runs_at_a_time() {
        let rates = RateLimits::new(none());
        let (one, two) =
            (rates.connect(ip("2001:db8::1")).unwrap(), rates.connect(ip("2001:db8::2")).unwrap());
        let (a, b) = (one.long_query().unwrap(), two.long_query().unwrap());
        let turn = a.turn().await;
        assert!(b.turn().now_or_never().is_none(), "one /64 is one address");
        let elsewhere = rates.connect(ip("203.0.113.7")).unwrap().long_query().unwrap();
        assert!(elsewhere.turn().now_or_never().is_some());
        drop(turn);
        assert!(b.turn().now_or_never().is_some());

        let pending: Vec<_> = (2..MAX_LONG_QUERIES).map(|_| one.long_query().unwrap()).collect();
        let refused = two.long_query().err().unwrap().reason.to_string();
        assert!(refused.starts_with("rate-limited: "), "{refused}");
        drop(pending);
        assert!(two.long_query().is_ok());
    }

    #[test]
    fn only_persistent_excess_is_flooding() {
        let rates = RateLimits::new(RatesConfig { messages_per_s: 1, ..none() });
        let client = rates.connect(ip("203.0.113.7")).unwrap();
        client.message(1).unwrap();
        let flooding = (1..).find(|_| client.message(1).is_err_and(|limited| limited.flooding));
        assert!(flooding.unwrap() > MAX_REFUSALS_PER_MINUTE);
        let other = rates.connect(ip("203.0.113.7")).unwrap();
        other.message(1).unwrap();
        assert!(!other.message(1).unwrap_err().flooding);
    }

    #[test]
    fn idle_addresses_are_removed_and_open_ones_kept() {
        let rates = RateLimits::new(RatesConfig { events_per_minute_per_ip: 1, ..none() });
        let open = rates.connect(ip("203.0.113.7")).unwrap();
        open.event().unwrap();
        for n in 0..3 * MAX_IDLE as u32 {
            let address = std::net::Ipv4Addr::from(0x0a00_0000 + n);
            rates.request(address.into()).unwrap();
            assert!(rates.lock().len() <= MAX_IDLE + 1);
        }
        assert!(rates.connect(ip("203.0.113.7")).unwrap().event().is_err());
    }
}
