//! HTTP on the port for phones: websockets and the NIP-11 document. The answers are the same for every topic,
//! because the client has not authenticated yet.

use std::sync::Arc;

use hyper::{
    HeaderMap, Method, Request, StatusCode,
    body::Incoming,
    header::{HeaderValue, ORIGIN},
};
use nostr_gateway_pipeline::{
    Scope,
    rights::{self, CloseCause, Listener},
};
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
    session::{self, ClientInfo, Closers},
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
    if relay.rights.snapshot().blocks(address) {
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

    let remote = Client {
        address,
        local: false,
        unnamed: false,
        is_proxied: crate::forwarded::is_forwarded(headers),
    };
    let facts = facts(remote, is_app(headers, &urls), headers, &relay);

    // Only owners and guests get as far as a query, so they are scheduled like clients on this machine.
    let as_local = rights::Client { listener: Listener::Local, ..facts.clone() };
    let is_trusted = relay.viewer_without_keys(&as_local).is_trusted();
    let facts = rights::Client {
        resource: scope.clone().into(),
        queries: Some(
            Client { local: true, ..remote }.for_queries(connection, is_trusted, headers),
        ),
        urls,
        headers: Some(super::client_headers(headers).into()),
        ..facts
    };
    let viewer = relay.rights.connect(facts, tasks.token().child_token());

    let mut closers = Closers::default();
    closers.add(off.cancelled_owned(), CloseCause::PhoneOff);
    let client = ClientInfo {
        connection,
        address,
        viewer,
        scope,
        is_unjoined: false,
        app: remote.app(headers),
        closers,
        rates,
    };
    spawn_session(request, client, relay, tasks, move |stream, client, relay| async move {
        let _permit = permit;
        Box::pin(session::run_for_owner(stream, client, relay)).await;
    });
    answer
}

/// What the rights of a client of this port depend on. With an owner's key, it is like one on this machine.
pub(super) fn facts(
    client: Client,
    is_app: bool,
    headers: &HeaderMap,
    relay: &Relay,
) -> rights::Client {
    let local = Client { local: true, ..client };
    let facts = local.facts(is_app, headers, relay.rights.snapshot().access());
    rights::Client { listener: Listener::Phone, ..facts }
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

/// Whether the client is an app and not a web page. Some websocket libraries
/// send the relay's own address as `Origin`, which no page has, because this port serves none.
fn is_app(headers: &HeaderMap, here: &OwnUrls) -> bool {
    let is_here = |origin: &HeaderValue| {
        origin.to_str().is_ok_and(|origin| here.contains(&origin.replacen("http", "ws", 1)))
    };
    headers.get_all(ORIGIN).iter().all(is_here)
}
