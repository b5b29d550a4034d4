//! Finds gateways on the local network by mDNS. All topics share the result, because mDNS does not tell which
//! topics a gateway has joined.
//!
//! The library joins the multicast groups once, so it is started again after each change of the network. Its
//! query interval is fixed, too: one instance queries rarely, and a second one often for a short while. The
//! first hears the answers to both.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use futures_util::{StreamExt, stream::BoxStream};
use iroh::{
    EndpointId,
    address_lookup::{AddressLookup, EndpointData, Error, Item},
};
use iroh_mdns_address_lookup::{DiscoveryEvent, MdnsAddressLookup};
use nostr_gateway_sys::tasks::Tasks;
use parking_lot::Mutex;
use tokio::{sync::watch, time::sleep};

use crate::net::stack::StackHandle;

/// A larger network has enough neighbors among these.
const MAX_SEEN: usize = 256;
/// Interval of queries, over all gateways of the local network together.
const QUERY_INTERVAL: Duration = Duration::from_secs(20);
/// The same after a start or a change, so that there are neighbors within a second, and for how long.
const FIRST_QUERY_INTERVAL: Duration = Duration::from_millis(500);
const FIRST_QUERIES_DURATION: Duration = Duration::from_secs(20);
/// Delay before another attempt to open the sockets.
const RETRY_DELAY: Duration = Duration::from_secs(30);

/// The gateways that are on the local network at the moment, or why mDNS does not run.
pub type LocalPeers = watch::Receiver<Result<BTreeSet<EndpointId>, String>>;

type SeenPeers = watch::Sender<Result<BTreeSet<EndpointId>, String>>;

/// An endpoint's mDNS lookup. iroh cannot remove a lookup, so this one forwards to the current instance.
#[derive(Debug, Default, Clone)]
struct Restartable(Arc<Mutex<(Option<MdnsAddressLookup>, Option<EndpointData>)>>);

impl Restartable {
    fn replace(&self, lookup: Option<MdnsAddressLookup>) {
        let (current, addresses) = &mut *self.0.lock();
        *current = lookup;
        if let (Some(current), Some(addresses)) = (current, addresses) {
            current.publish(addresses);
        }
    }
}

impl AddressLookup for Restartable {
    fn publish(&self, data: &EndpointData) {
        let (current, addresses) = &mut *self.0.lock();
        current.iter().for_each(|current| current.publish(data));
        *addresses = Some(data.clone());
    }

    fn resolve(&self, peer: EndpointId) -> Option<BoxStream<'static, Result<Item, Error>>> {
        self.0.lock().0.as_ref()?.resolve(peer)
    }
}

/// Follows the mDNS announcements until shutdown.
pub fn start(stack: Arc<StackHandle>, service: &str, tasks: &Tasks) -> LocalPeers {
    let (seen, peers) = watch::channel(Ok(BTreeSet::new()));
    let (service, token) = (service.to_owned(), tasks.token().clone());
    tasks.spawn("mdns", async move {
        let (id, lookup) = (stack.endpoint().id(), Restartable::default());
        let mut changes = stack.network_changes();
        if let Ok(lookups) = stack.endpoint().address_lookup() {
            lookups.add(lookup.clone());
        }
        loop {
            tokio::select! {
                () = token.cancelled() => return,
                () = listen(id, &service, &lookup, &seen) => {}
                _ = changes.changed() => {}
            }
            lookup.replace(None);
        }
    });
    peers
}

/// Starts mDNS and records its announcements. Returns when it is time to try again after a failure.
async fn listen(id: EndpointId, service: &str, lookup: &Restartable, seen: &SeenPeers) {
    let builder =
        |interval| MdnsAddressLookup::builder().service_name(service).discovery_cadence(interval);
    match builder(QUERY_INTERVAL).build(id) {
        Ok(mdns) => {
            // This instance would not report when the gateways leave that an earlier one saw.
            drop(seen.send_replace(Ok(BTreeSet::new())));
            let mut events = mdns.subscribe().await;
            lookup.replace(Some(mdns));
            let first_queries = async {
                let _querying = builder(FIRST_QUERY_INTERVAL).advertise(false).build(id);
                sleep(FIRST_QUERIES_DURATION).await;
            };
            let listening = async {
                while let Some(event) = events.next().await {
                    record_event(seen, event);
                }
            };
            tokio::join!(first_queries, listening);
        }
        Err(error) => {
            if seen.send_replace(Err(error.to_string())).is_ok() {
                tracing::warn!(%error, "mDNS not available yet; retrying");
            }
        }
    }
    sleep(RETRY_DELAY).await;
}

fn record_event(seen: &SeenPeers, event: DiscoveryEvent) {
    seen.send_modify(|peers| match (peers, event) {
        (Ok(peers), DiscoveryEvent::Discovered { endpoint_info, .. }) if peers.len() < MAX_SEEN => {
            peers.insert(endpoint_info.endpoint_id);
        }
        (Ok(peers), DiscoveryEvent::Expired { endpoint_id }) => drop(peers.remove(&endpoint_id)),
        _ => {}
    });
}
