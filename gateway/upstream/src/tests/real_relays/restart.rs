//! Restarts a gateway: nothing of its streams and relays remains but the store.

use std::sync::Arc;

use nostr_gateway_pipeline::JoinedTopics;
use nostr_gateway_sys::tasks::Tasks;

use crate::{
    EgressPolicy, Relays, StartStreams, StreamSetup, Streams,
    tests::{
        Gateway,
        gateway::{NoPlugins, topic},
    },
};

/// Restarts the gateway in the topic `town`, without streams.
pub async fn restart(gateway: &mut Gateway) {
    gateway.apply(&[]).await;
    let old = gateway.setup.clone();
    old.relays.stop().await;
    let egress = Arc::new(EgressPolicy::new(Arc::new(NoPlugins), |_, _| ()));
    gateway.setup = Arc::new(StreamSetup {
        relays: Relays::new(old.store.clone(), egress.clone()),
        ingest: old.ingest.clone(),
        intake: old.intake.clone(),
        options: old.options.clone(),
        reader: old.reader.clone(),
        sending: old.sending.clone(),
        store: old.store.clone(),
        follows: old.follows.clone(),
        own_urls: old.own_urls.clone(),
        secrets: old.secrets.clone(),
        key_turn: Default::default(),
        private: old.private.clone(),
        metrics: old.metrics.clone(),
    });
    gateway.streams = Streams::new(StartStreams {
        setup: gateway.setup.clone(),
        store: old.store.clone(),
        egress,
        scopes: Default::default(),
        joined: JoinedTopics::new(vec![topic("town")]),
        private: old.private.clone(),
        metrics: old.metrics.clone(),
        tasks: Tasks::new(),
    });
}
