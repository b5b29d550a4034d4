//! What the page asks for every few seconds.

use std::sync::Arc;

use futures_util::{FutureExt, future::BoxFuture};
use serde_json::{Value, json};

use super::{Page, Role, commands, responses::Failure};
use crate::{
    clock::unix_now,
    commands::url_tokens,
    commands::{topic::public_defaults, upstream::is_for_page},
    metrics::Metrics,
    protocol::normal_url,
    upstream::UpstreamConfig,
};

/// Counts the connections of clients, without those that the page itself has opened.
pub struct ClientCount {
    metrics: Arc<Metrics>,
    /// Each connection of the page holds a clone.
    own: Arc<()>,
}

impl ClientCount {
    pub fn new(metrics: Arc<Metrics>) -> Self {
        Self { metrics, own: Arc::default() }
    }

    /// Leaves a connection out for as long as it keeps the returned future.
    pub(super) fn without(&self, ended: BoxFuture<'static, ()>) -> BoxFuture<'static, ()> {
        let guard = self.own.clone();
        ended.map(move |()| drop(guard)).boxed()
    }

    fn get(&self) -> usize {
        let all = usize::try_from(self.metrics.connections.get()).unwrap_or_default();
        all.saturating_sub(Arc::strong_count(&self.own) - 1)
    }
}

impl Page {
    pub(super) async fn overview(&self, role: Role) -> Result<Value, Failure> {
        if role == Role::Visitor {
            return Ok(json!({ "role": role, "now": unix_now() }));
        }

        let private = &self.gateway.private;
        let rooms = private.names().into_iter().filter_map(|name| {
            Some(json!({ "topic": name, "id": private.room(&name)?.id.to_string() }))
        });
        let rooms = Vec::from_iter(rooms);

        let config = self.reload.in_effect();
        let mut overview = json!({
            "role": role,
            "now": unix_now(),
            "status": commands::status(&self.gateway).await?,
            "withdrawals": self.gateway.store.withdrawals(),
            "pictures": config.relay.page_pictures,
            "has_owner": !self.gateway.store.owners().all().is_empty(),
            "has_outbox": config.outbox.enabled,
            "default_topics": public_defaults(&config.topics),
            "clients": self.clients.get(),
            "rooms": rooms,
            "streams": Vec::from_iter(config.upstream.iter().map(|stream| describe(stream, role))),
        });

        if role != Role::Operator {
            url_tokens::remove(&mut overview, &config.upstream);
        }
        Ok(overview)
    }
}

/// What the status does not say about a stream. A filter can name people, so it needs a session.
fn describe(stream: &UpstreamConfig, role: Role) -> Value {
    json!({
        "name": stream.name,
        "relays": Vec::from_iter(stream.urls.iter().filter_map(|url| normal_url(url))),
        "topics": stream.topics,
        "direction": stream.direction,
        "history": stream.history,
        "filter": (role == Role::Operator).then_some(&stream.filter),
        "is_timeline": stream.is_timeline(),
        "is_editable": is_for_page(stream),
    })
}
