//! HTTP server on the relay's port: websockets, NIP-11 document, web page, `/health`, management API (NIP-86).

mod document;
pub(super) mod files;
pub(super) mod phone;
mod requester;
mod session_task;
mod tunnels;

use std::{
    borrow::Cow,
    net::IpAddr,
    sync::{Arc, atomic::Ordering},
};

use bytes::Bytes;
use data_encoding::BASE64;
use http_body_util::Full;
use hyper::{
    HeaderMap, Method, Request, Response, StatusCode, Version,
    body::Incoming,
    header::{
        ACCEPT, ACCESS_CONTROL_ALLOW_HEADERS, ACCESS_CONTROL_ALLOW_METHODS,
        ACCESS_CONTROL_ALLOW_ORIGIN, ALLOW, CONNECTION, CONTENT_TYPE, HeaderValue, LOCATION,
        ORIGIN, SEC_WEBSOCKET_ACCEPT, SEC_WEBSOCKET_KEY, SEC_WEBSOCKET_PROTOCOL,
        SEC_WEBSOCKET_VERSION, UPGRADE, VARY,
    },
};
use nostr_gateway_pipeline::{
    ClientApp, LocalReason, RelayHost, Scope, Viewer,
    rights::{self, CloseCause, viewer::ClientHeaders},
};
use nostr_gateway_protocol::{Reason, TopicName};
use nostr_gateway_sys::tasks::Tasks;
use percent_encoding::percent_decode_str;
use tokio::sync::OwnedSemaphorePermit;
use tokio_tungstenite::tungstenite::handshake::derive_accept_key;

use super::{
    HealthCheck, Relay,
    forwarded::{Accepted, Client},
    homepage::{PAGE_PATH, RequestSource},
    management, not_joined,
    session::{self, ClientInfo, Closers},
};
use document::Variant;
use requester::Requester;
use session_task::spawn_session;

pub(super) type Answer = Response<Full<Bytes>>;

/// Answers one request. An upgraded connection continues as a session, which keeps the permit.
pub(super) async fn answer(
    request: Request<Incoming>,
    accepted: Accepted,
    relay: Arc<Relay>,
    permit: Arc<OwnedSemaphorePermit>,
    tasks: &Tasks,
) -> Answer {
    let client = Client::of(accepted, request.headers(), &relay.config);
    if let Some(refusal) = refusal(&client, accepted, &request, &relay) {
        return refusal;
    }
    if is_old_upgrade(&request) {
        return old_http(&relay, accepted.peer);
    }
    if let Some(page) = &relay.page
        && request.uri().path().starts_with(PAGE_PATH)
    {
        let source = RequestSource::of(&client, request.headers(), &relay);
        return page.answer(request, source).await;
    }

    // The path selects all events, or those of a topic.
    let requester = Requester::of(&client, &request, &relay);
    let viewer = relay.viewer_without_keys(&requester.facts);
    let place = match route(request.uri().path(), &viewer, &relay) {
        None => return unknown_path(),
        Some(RelayRoute::Health) => return health(&relay, HealthCheck::of(request.uri())).await,
        Some(RelayRoute::Relay(scope)) => Place { scope, is_unjoined: false },
        Some(RelayRoute::UnknownTopic(name)) => {
            let may_visit =
                viewer.is_trusted() && !requester.facts.is_own_page && is_upgrade(&request);
            let visited = visit(&relay, if may_visit { name.clone() } else { None }).await;
            match place_of_unknown(name, visited, request.headers(), &viewer) {
                Ok(place) => place,
                Err(why) => return with_cors(text(StatusCode::NOT_FOUND, format!("{why}\n"))),
            }
        }
    };

    match *request.method() {
        Method::OPTIONS => with_cors(status(StatusCode::NO_CONTENT)),
        Method::POST if place.scope == Scope::All && is_management(&relay, request.headers()) => {
            with_cors(management::answer(relay, client, accepted.here, request).await)
        }
        Method::GET | Method::HEAD if is_upgrade(&request) => {
            let Place { scope, is_unjoined } = place;
            let session = SessionRequest { client, requester, scope, is_unjoined };
            upgrade(request, session, accepted, relay, permit, tasks)
        }
        Method::GET | Method::HEAD => describe(&request, &place, &client, &viewer, &relay),
        _ => {
            let mut answer = text(StatusCode::METHOD_NOT_ALLOWED, "GET only\n");
            answer.headers_mut().insert(ALLOW, HeaderValue::from_static("GET, HEAD, OPTIONS"));
            answer
        }
    }
}

/// The events that a URL stands for.
struct Place {
    scope: Scope,
    /// It names a topic that is not joined, or that the client may not know of.
    is_unjoined: bool,
}

/// Decides what a client gets at the URL of an unknown topic, given the result of [`visit`].
///
/// # Errors
/// With the text for "not found".
fn place_of_unknown(
    name: Option<TopicName>,
    visited: Result<Scope, Option<String>>,
    headers: &HeaderMap,
    viewer: &Viewer,
) -> Result<Place, String> {
    match (visited, name) {
        (Ok(scope), _) => Ok(Place { scope, is_unjoined: false }),
        // Browsers do not tell a page why a websocket failed, so it gets one that refuses everything.
        (Err(_), Some(name)) if headers.contains_key(ORIGIN) => {
            Ok(Place { scope: Scope::Topic(name), is_unjoined: true })
        }
        (Err(Some(why)), _) => Err(why),
        (Err(None), Some(name)) => Err(not_joined(&name, viewer)),
        (Err(None), None) => Err("this is not a valid topic name".to_owned()),
    }
}

/// Answers a GET that is no upgrade, as its `Accept` asks: with the NIP-11 document, the web page, or a line of text.
fn describe(
    request: &Request<Incoming>,
    place: &Place,
    client: &Client,
    viewer: &Viewer,
    relay: &Relay,
) -> Answer {
    let Place { scope, is_unjoined } = place;
    let headers = request.headers();
    let notice = match scope {
        Scope::Topic(name) if *is_unjoined => Some(not_joined(name, viewer)),
        Scope::All
            if client.app(headers).host == RelayHost::Localhost
                && relay.root.is_localhost_a_cache() =>
        {
            Some(format!("notes stay on this machine: {}", LocalReason::Localhost.text()))
        }
        _ => None,
    };

    let mut answer = if document::is_requested(headers) {
        let shows_room = document::shows_room(relay, scope, client, viewer);
        let variant = Variant { notice, owners_only: false, shows_room };
        document::answer(relay, scope, headers, variant)
    } else if *is_unjoined && let Some(notice) = notice {
        with_cors(text(StatusCode::NOT_FOUND, format!("{notice}\n")))
    } else if let Some(page) = &relay.page
        && has_token(headers, ACCEPT, "text/html")
    {
        if *scope == Scope::All { page.document() } else { to_topic_view(request.uri().path()) }
    } else {
        text(StatusCode::OK, greeting(scope))
    };
    answer.headers_mut().insert(VARY, HeaderValue::from_static("Accept, User-Agent"));
    answer
}

/// The answer for a client that may not use this relay now.
fn refusal(
    client: &Client,
    accepted: Accepted,
    request: &Request<Incoming>,
    relay: &Relay,
) -> Option<Answer> {
    if let Some(refusal) = tunnels::check(client, accepted, request, relay) {
        return Some(refusal);
    }
    if client.unnamed && !relay.silent_proxy.swap(true, Ordering::Relaxed) {
        tracing::warn!(
            proxy = %client.address,
            "a proxy of relay.trusted_proxies does not name its clients in X-Forwarded-For: all \
             connections from its address share the limits of one untrusted client"
        );
    }
    if relay.rights.snapshot().blocks(client.address) {
        return Some(blocked(relay));
    }
    if !client.local
        && let Err(reason) = relay.rates.request(client.address)
    {
        return Some(too_many(relay, "requests", &reason));
    }
    None
}

/// Leads a browser from the URL of a topic to the page. The target is relative, for proxies that add a path.
fn to_topic_view(path: &str) -> Answer {
    let up = if path.ends_with('/') { "../../" } else { "../" };
    let name = path.trim_end_matches('/').rsplit('/').next().unwrap_or_default();
    let mut answer = status(StatusCode::SEE_OTHER);
    let target = HeaderValue::from_str(&format!("{up}#/topics/{name}"));
    answer.headers_mut().insert(LOCATION, target.unwrap_or(HeaderValue::from_static(up)));
    answer
}

/// What is known about a client that asks for a websocket.
struct SessionRequest {
    client: Client,
    requester: Requester,
    scope: Scope,
    /// The scope is a topic that this gateway has not joined.
    is_unjoined: bool,
}

fn upgrade(
    request: Request<Incoming>,
    SessionRequest { client, requester, scope, is_unjoined }: SessionRequest,
    Accepted { connection, here, .. }: Accepted,
    relay: Arc<Relay>,
    permit: Arc<OwnedSemaphorePermit>,
    tasks: &Tasks,
) -> Answer {
    let mut answer = match upgrade_key(request.headers()) {
        Ok(key) => switching_protocols(key),
        Err(why) => return bad_upgrade(why),
    };

    let Requester { facts, page_session } = requester;
    let trusted = relay.viewer_without_keys(&facts).is_trusted();
    let subprotocol = relay.page.as_ref().and_then(|page| page.subprotocol(request.headers()));
    answer.headers_mut().extend(subprotocol.map(|name| (SEC_WEBSOCKET_PROTOCOL, name)));

    // Other web pages are limited like remote clients, even on this machine.
    let rates = if client.local && trusted {
        None
    } else {
        match relay.rates.connect(client.address) {
            Ok(rates) => Some(rates),
            Err(reason) => return too_many(&relay, "connections", &reason),
        }
    };

    let app = ClientApp { is_own_page: facts.is_own_page, ..client.app(request.headers()) };
    let facts = rights::Client {
        resource: scope.clone().into(),
        queries: Some(client.for_queries(connection, trusted, request.headers())),
        urls: client.urls(here, request.headers(), &relay.config),
        headers: Some(client_headers(request.headers()).into()),
        ..facts
    };
    let viewer = relay.rights.connect(facts, tasks.token().child_token());

    let visit = match &scope {
        Scope::Topic(name) if !is_unjoined && !relay.private.contains(name) => match relay
            .topics
            .enter(name)
        {
            Some(visit) => Some(visit),
            None => return text(StatusCode::NOT_FOUND, "this gateway has just left the topic\n"),
        },
        _ => None,
    };
    if let (Scope::Topic(name), None, Some(site)) = (&scope, &visit, viewer.load().site())
        && !viewer.load().may_read_topic(name)
    {
        relay.site_requests.record(site, name, relay.private.contains(name));
    }

    let mut closers = Closers::default();
    if let Some(visit) = visit {
        closers.add_visit(visit);
    }
    if let Some(signed_out) = page_session {
        closers.add(signed_out, CloseCause::SignedOut);
    }

    let address = client.address;
    let client =
        ClientInfo { connection, address, viewer, scope, is_unjoined, app, closers, rates };
    spawn_session(request, client, relay, tasks, move |stream, client, relay| {
        session::run(stream, client, relay, permit)
    });
    answer
}

fn switching_protocols(key: &HeaderValue) -> Answer {
    let mut answer = status(StatusCode::SWITCHING_PROTOCOLS);
    let headers = answer.headers_mut();
    headers.insert(CONNECTION, HeaderValue::from_static("Upgrade"));
    headers.insert(UPGRADE, HeaderValue::from_static("websocket"));
    if let Ok(accept) = HeaderValue::from_str(&derive_accept_key(key.as_bytes())) {
        headers.insert(SEC_WEBSOCKET_ACCEPT, accept);
    }
    answer
}

fn bad_upgrade(why: &'static str) -> Answer {
    let mut answer = text(StatusCode::BAD_REQUEST, why);
    answer.headers_mut().insert(SEC_WEBSOCKET_VERSION, HeaderValue::from_static("13"));
    answer
}

/// The answer to a request without TLS on the port of `tls.listen`.
pub(super) fn needs_tls() -> Answer {
    text(StatusCode::BAD_REQUEST, "this port needs TLS; use wss:// or https://\n")
}

enum RelayRoute {
    Relay(Scope),
    /// The name, if it is a valid one.
    UnknownTopic(Option<TopicName>),
    Health,
}

/// Maps a path to what it serves. By NIP-01, paths may only exist where they change behaviour.
///
/// Untrusted clients, such as foreign web pages, must not learn which private topics exist here. Topics
/// with readers are the exception: readers must connect before they can authenticate (NIP-42).
fn route(path: &str, viewer: &Viewer, relay: &Relay) -> Option<RelayRoute> {
    match path {
        "/" | "" => Some(RelayRoute::Relay(Scope::All)),
        "/health" => Some(RelayRoute::Health),
        _ if let Some(id) = path.strip_prefix("/room/") => {
            let name = viewer.topic_of_room(id.trim_end_matches('/'))?.clone();
            Some(RelayRoute::Relay(Scope::Topic(name)))
        }
        _ => {
            let name = topic_in(path)?;
            let is_here = |name: &TopicName| {
                if relay.private.contains(name) {
                    relay.rights.snapshot().has_readers(name) || viewer.may_read_topic(name)
                } else {
                    relay.topics.contains(name.as_str())
                }
            };
            match TopicName::new(&name) {
                Ok(name) if is_here(&name) => Some(RelayRoute::Relay(Scope::Topic(name))),
                name => Some(RelayRoute::UnknownTopic(name.ok())),
            }
        }
    }
}

/// The decoded name in a path like `/topic/cats`.
fn topic_in(path: &str) -> Option<Cow<'_, str>> {
    let name = path.strip_prefix("/topic/")?;
    // NDK appends a slash to every relay URL. A slash in a topic name is percent-encoded.
    let name = name.strip_suffix('/').unwrap_or(name);
    if name.is_empty() || name.contains('/') {
        return None;
    }
    percent_decode_str(name).decode_utf8().ok()
}

/// Whether the request asks for a websocket upgrade.
fn is_upgrade(request: &Request<Incoming>) -> bool {
    request.method() == Method::GET && has_token(request.headers(), UPGRADE, "websocket")
}

/// Whether the request asks for a websocket with HTTP/1.0, which has no upgrades.
fn is_old_upgrade(request: &Request<Incoming>) -> bool {
    // A proxy without any websocket settings drops `Upgrade`, but not the key.
    request.version() < Version::HTTP_11
        && (is_upgrade(request) || request.headers().contains_key(SEC_WEBSOCKET_KEY))
}

/// Joins the topic whose URL a client opens. Only for local programs and pages in `relay.trusted_origins`:
/// any other web page could make this gateway join topics of its choice. Fails with a reason if it was tried.
async fn visit(relay: &Relay, topic: Option<TopicName>) -> Result<Scope, Option<String>> {
    let (Some(name), Some(visit_handler)) = (topic, &relay.visit_handler) else {
        return Err(None);
    };
    match visit_handler.clone().visit(name.clone()).await {
        Ok(()) => Ok(Scope::Topic(name)),
        Err(why) => Err(Some(why)),
    }
}

/// Validates the upgrade headers (RFC 6455 §4.2.1) and returns the key.
fn upgrade_key(headers: &HeaderMap) -> Result<&HeaderValue, &'static str> {
    if !has_token(headers, CONNECTION, "upgrade") {
        return Err("the Connection header must contain Upgrade\n");
    }
    if headers.get(SEC_WEBSOCKET_VERSION).is_none_or(|version| version != "13") {
        return Err("this relay supports only version 13 of the websocket protocol\n");
    }
    headers
        .get(SEC_WEBSOCKET_KEY)
        .filter(|key| BASE64.decode(key.as_bytes()).is_ok_and(|nonce| nonce.len() == 16))
        .ok_or("the Sec-WebSocket-Key header is not 16 bytes in base64\n")
}

fn has_token(headers: &HeaderMap, name: hyper::header::HeaderName, token: &str) -> bool {
    headers
        .get_all(name)
        .iter()
        .filter_map(|value| value.to_str().ok())
        .flat_map(|value| value.split(','))
        .filter_map(|value| value.split(';').next())
        .any(|part| part.trim().eq_ignore_ascii_case(token))
}

/// Whether a POST is a management request, and the API is enabled.
fn is_management(relay: &Relay, headers: &HeaderMap) -> bool {
    relay.management.is_some() && has_token(headers, CONTENT_TYPE, management::RPC)
}

/// Allows web pages to use NIP-11 and NIP-86. `*` does not include `Authorization` (Fetch standard).
/// Blossom clients in browsers must be able to read this answer, too (BUD-01).
fn unknown_path() -> Answer {
    with_cors(text(StatusCode::NOT_FOUND, "no relay at this path\n"))
}

fn with_cors(mut answer: Answer) -> Answer {
    let headers = answer.headers_mut();
    headers.insert(ACCESS_CONTROL_ALLOW_ORIGIN, HeaderValue::from_static("*"));
    headers.insert(
        ACCESS_CONTROL_ALLOW_HEADERS,
        HeaderValue::from_static("*, Accept, Authorization, Content-Type"),
    );
    let methods = HeaderValue::from_static("GET, HEAD, OPTIONS, POST");
    headers.insert(ACCESS_CONTROL_ALLOW_METHODS, methods);
    answer
}

async fn health(relay: &Relay, check: HealthCheck) -> Answer {
    match (relay.health)(check).await {
        None => text(StatusCode::OK, "ok\n"),
        Some(why) => text(StatusCode::SERVICE_UNAVAILABLE, why),
    }
}

fn greeting(scope: &Scope) -> &'static str {
    match scope {
        Scope::All => "This is a Nostr relay. Point a Nostr client at this address, with ws://.\n",
        Scope::Topic(_) => {
            "This is one topic of a Nostr relay. Point a Nostr client at this address, with ws://.\n"
        }
    }
}

fn status(status: StatusCode) -> Answer {
    let mut answer = Response::new(Full::default());
    *answer.status_mut() = status;
    answer
}

fn old_http(relay: &Relay, peer: IpAddr) -> Answer {
    const WHY: &str =
        "websockets need HTTP/1.1, not HTTP/1.0; in nginx, set proxy_http_version 1.1";
    if relay.old_http_warning.is_due() {
        tracing::warn!(%peer, "{WHY}");
    }
    let mut answer = text(StatusCode::UPGRADE_REQUIRED, format!("{WHY}\n"));
    answer.headers_mut().insert(UPGRADE, HeaderValue::from_static("HTTP/1.1"));
    answer
}

fn blocked(relay: &Relay) -> Answer {
    relay.count_limited("blocked");
    text(StatusCode::FORBIDDEN, "your address is blocked\n")
}

fn too_many(relay: &Relay, cause: &'static str, reason: &Reason) -> Answer {
    relay.count_limited(cause);
    text(StatusCode::TOO_MANY_REQUESTS, format!("{reason}\n"))
}

fn text(code: StatusCode, body: impl Into<Bytes>) -> Answer {
    let mut answer = Response::new(Full::new(body.into()));
    *answer.status_mut() = code;
    let content_type = HeaderValue::from_static("text/plain; charset=utf-8");
    answer.headers_mut().insert(CONTENT_TYPE, content_type);
    answer
}

fn client_headers(headers: &hyper::HeaderMap) -> ClientHeaders {
    let text = |name| {
        let text = String::from_utf8_lossy(headers.get(name)?.as_bytes());
        Some(text[..text.floor_char_boundary(256)].to_owned())
    };
    ClientHeaders { origin: text("origin"), user_agent: text("user-agent") }
}
