//! HTTP on the port for phones: websockets and the NIP-11 document. The answers are the same for every topic,
//! because the client has not authenticated yet.

use std::sync::Arc;

use hyper::{
    HeaderMap, Method, Request, StatusCode,
    body::Incoming,
    header::{HeaderValue, ORIGIN},
};
use nostr_gateway_pipeline::{Scope, SharedViewer};
use nostr_gateway_protocol::{OwnUrls, TopicName};
use nostr_gateway_sys::tasks::Tasks;
use tokio::sync::OwnedSemaphorePermit;
use tokio_util::sync::CancellationToken;

use super::{
    Accepted, Answer, bad_upgrade, blocked,
    document::{self, Variant},
    greeting, is_old_upgrade, is_upgrade, old_http, spawn_session, status, switching_protocols,
    text, too_many, topic_in, unknown_path, upgrade_key, with_cors,
};
use crate::{
    Relay,
    forwarded::Client,
    session::{self, ClientInfo},
};

/// Answers one request. `off` ends the session of an upgraded connection.
pub(crate) fn answer(
    request: Request<Incoming>,
    Accepted { connection, peer: address, here, .. }: Accepted,
    relay: Arc<Relay>,
    permit: Arc<OwnedSemaphorePermit>,
    off: CancellationToken,
    tasks: &Tasks,
) -> Answer {
    if relay.moderation.blocks(address) {
        return blocked(&relay);
    }
    if let Err(reason) = relay.rates.request(address) {
        return too_many(&relay, "requests", &reason);
    }
    if is_old_upgrade(&request) {
        return old_http(&relay, address);
    }
    let scope = match request.uri().path() {
        "/" | "" => Some(Scope::All),
        path => topic_in(path).and_then(|name| TopicName::new(&name).ok()).map(Scope::Topic),
    };
    let Some(scope) = scope else { return unknown_path() };
    if !is_upgrade(&request) {
        return if request.method() == Method::OPTIONS {
            with_cors(status(StatusCode::NO_CONTENT))
        } else if document::is_requested(request.headers()) {
            document::answer(
                &relay,
                &scope,
                request.headers(),
                Variant { notice: None, owners_only: true, shows_room: true },
            )
        } else {
            text(StatusCode::OK, greeting(&scope))
        };
    }
    let headers = request.headers();
    let answer = match upgrade_key(headers) {
        Ok(key) => switching_protocols(key),
        Err(why) => return bad_upgrade(why),
    };
    let rates = match relay.rates.connect(address) {
        Ok(rates) => Some(rates),
        Err(reason) => return too_many(&relay, "connections", &reason),
    };
    // Not from the `Host` header: another relay that passes the challenge on could choose that.
    let urls = here.iter().fold(OwnUrls::default(), |urls, here| {
        let urls =
            host_names().fold(urls, |urls, name| urls.and(&format!("ws://{name}:{}", here.port())));
        urls.and(&format!(
            "ws://{}",
            std::net::SocketAddr::new(here.ip().to_canonical(), here.port())
        ))
    });
    let is_app = is_app(headers, &urls, &relay);
    let remote = Client {
        address,
        local: false,
        unnamed: false,
        is_proxied: crate::forwarded::is_forwarded(headers),
    };
    // The rights of a local client. The session uses them only after an owner has authenticated.
    let local = Client { local: true, ..remote };
    let queries = local.for_queries(connection, is_app, headers);
    let viewer = SharedViewer::new(queries, local.identity(is_app, headers, false), &relay.private)
        .with_request(urls, super::client_headers(headers));
    let client = ClientInfo {
        connection,
        address,
        viewer,
        scope,
        is_unjoined: false,
        app: remote.app(headers),
        visit: None,
        rates,
    };
    let shutdown = tasks.token().clone();
    spawn_session(request, answer, client, relay, tasks, move |stream, client, relay| async move {
        let _permit = permit;
        Box::pin(session::run_for_owner(stream, client, relay, shutdown, off)).await;
    })
}

/// The names of this machine in a home network.
fn host_names() -> impl Iterator<Item = String> {
    let full = nostr_gateway_sys::host_name::get().unwrap_or_else(|| "localhost".to_owned());
    let short = full.split('.').next().unwrap_or_default();
    ["", ".local", ".lan", ".home.arpa"]
        .map(|domain| format!("{short}{domain}"))
        .into_iter()
        .chain([full])
}

/// Whether the client is an app and not a web page, or a page that counts as one. Some websocket libraries
/// send the relay's own address as `Origin`, which no page has, because this port serves none.
fn is_app(headers: &HeaderMap, here: &OwnUrls, relay: &Relay) -> bool {
    let is_trusted = |origin: &HeaderValue| {
        origin.to_str().is_ok_and(|origin| {
            relay.config.trusted_origins.iter().any(|trusted| trusted == origin)
                || here.contains(&origin.replacen("http", "ws", 1))
        })
    };
    headers.get_all(ORIGIN).iter().all(is_trusted)
}
