//! Resolves the names of iroh relays and pkarr relays.

use std::{
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
    time::Duration,
};

use futures_util::future::BoxFuture;
use iroh::dns::{BoxIter, DnsError, DnsResolver, Resolver, TxtRecordData};
use nostr_gateway_protocol::is_onion;

/// The inner resolver needs a timeout. This one is never reached, because all callers have shorter ones.
const TIMEOUT: Duration = Duration::from_secs(60);

type Lookup<T> = BoxFuture<'static, Result<BoxIter<T>, DnsError>>;

/// Asks only the system's name servers, and never for `.onion` names, which peers and invites may contain.
/// iroh's default also tells the names to Cloudflare, Google and Quad9.
pub fn system_resolver() -> DnsResolver {
    DnsResolver::custom(WithoutOnions::new())
}

#[derive(Debug)]
struct WithoutOnions(DnsResolver);

impl WithoutOnions {
    fn new() -> Self {
        Self(DnsResolver::builder().with_system_defaults().disable_fallback().build())
    }

    fn look_up<T: Send + 'static, F>(
        &self,
        host: String,
        ask: fn(DnsResolver, String) -> F,
    ) -> Lookup<T>
    where
        F: Future<Output = Result<Vec<T>, DnsError>> + Send + 'static,
    {
        let system = self.0.clone();
        Box::pin(async move {
            let found = if is_onion(&host) { Vec::new() } else { ask(system, host).await? };
            Ok(Box::new(found.into_iter()) as BoxIter<T>)
        })
    }
}

impl Resolver for WithoutOnions {
    fn lookup_ipv4(&self, host: String) -> Lookup<Ipv4Addr> {
        self.look_up(host, |system, host| async move {
            let v4 = |ip| if let IpAddr::V4(ip) = ip { Some(ip) } else { None };
            Ok(system.lookup_ipv4(host, TIMEOUT).await?.filter_map(v4).collect())
        })
    }

    fn lookup_ipv6(&self, host: String) -> Lookup<Ipv6Addr> {
        self.look_up(host, |system, host| async move {
            let v6 = |ip| if let IpAddr::V6(ip) = ip { Some(ip) } else { None };
            Ok(system.lookup_ipv6(host, TIMEOUT).await?.filter_map(v6).collect())
        })
    }

    fn lookup_txt(&self, host: String) -> Lookup<TxtRecordData> {
        self.look_up(host, |system, host| async move {
            Ok(system.lookup_txt(host, TIMEOUT).await?.collect())
        })
    }

    fn clear_cache(&self) {
        self.0.clear_cache();
    }

    fn reset(&self) -> Box<dyn Resolver> {
        Box::new(Self::new())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn onion_names_have_no_address_and_others_do() {
        for (host, count) in [("a.onion", 0), ("localhost", 1)] {
            assert_eq!(system_resolver().lookup_ipv4(host, TIMEOUT).await.unwrap().count(), count);
        }
    }
}
