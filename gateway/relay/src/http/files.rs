//! Finds out what the client of a request about files may do. The crate `files` answers it.

use std::{collections::BTreeSet, io, sync::Arc};

use futures_util::future::BoxFuture;
use http_body_util::{BodyExt, combinators::UnsyncBoxBody};
use hyper::{
    HeaderMap, Request, Response,
    body::{Bytes, Incoming},
    header::{HOST, HeaderValue, ORIGIN, REFERER, USER_AGENT},
};
use nostr_gateway_pipeline::{
    rights::{self, Resource, file_rights},
    traits::files::{FileClient, hash_in},
};
use nostr_gateway_protocol::TopicName;
use url::Url;

use super::{Answer, phone, refusal, requester::Requester, with_cors};
use crate::{
    Relay,
    forwarded::{Accepted, Client, ListenerKind},
};

type Streamed = Response<UnsyncBoxBody<Bytes, io::Error>>;
pub type FileServer =
    Box<dyn Fn(Request<Incoming>, FileClient) -> BoxFuture<'static, Streamed> + Send + Sync>;

pub(crate) fn streamed(answer: Answer) -> Streamed {
    answer.map(|body| body.map_err(io::Error::other).boxed_unsync())
}

/// Whether the path is a Blossom endpoint. Includes endpoints that the gateway does not offer, so that a browser's
/// preflight passes, and the web client sees the 404.
pub(crate) fn is_about_files(request: &Request<Incoming>) -> bool {
    let Some(name) = request.uri().path().strip_prefix('/') else { return false };
    matches!(name, "upload" | "mirror" | "media" | "report")
        || name.starts_with("list/")
        || hash_in(name).is_some()
}

pub(crate) async fn answer(
    mut request: Request<Incoming>,
    accepted: Accepted,
    relay: Arc<Relay>,
) -> Streamed {
    let client = Client::of(accepted, request.headers(), &relay.config);
    if let Some(refusal) = refusal(&client, accepted, &request, &relay) {
        return streamed(with_cors(refusal));
    }
    let link_topics = link_topics(&client, request.headers(), &relay);
    if let Some(origin) = implied_origin(request.headers()) {
        request.headers_mut().entry(ORIGIN).or_insert(origin);
    }

    let facts = if accepted.listener == ListenerKind::Phone {
        let is_app = !request.headers().contains_key(ORIGIN);
        phone::facts(client, is_app, request.headers(), &relay)
    } else {
        Requester::of(&client, &request, &relay).facts
    };
    let facts = Arc::new(rights::Client { resource: Resource::Files, ..facts });

    // The key is known only when the crate `files` has verified the token.
    let rights = relay.rights.clone();
    let client = FileClient {
        is_own_page: facts.is_own_page,
        rights: Box::new(move |key| file_rights(&rights.snapshot(), facts.clone(), key)),
        link_topics,
        own_urls: relay.own_urls.clone(),
        base_url: base_url(&client, accepted.listener, request.headers(), &relay),
    };
    (relay.files)(request, client).await
}

/// The URL under which the client reaches this gateway, for the links to its uploads.
fn base_url(client: &Client, listener: ListenerKind, headers: &HeaderMap, relay: &Relay) -> String {
    // A proxy may add TLS or a path, which only `relay.url` tells.
    if client.is_proxied
        && let Some(url) = relay.config.urls().next()
    {
        return url.replacen("ws", "http", 1).trim_end_matches('/').to_owned();
    }
    let scheme = if listener == ListenerKind::Tls { "https" } else { "http" };
    let host = headers.get(HOST).and_then(|host| host.to_str().ok()).unwrap_or("127.0.0.1");
    format!("{scheme}://{host}")
}

/// The topics in which the secret in a link lets this client read the file.
///
/// People pass links on, so a secret works only on this machine. If `Origin` or `Referer` names a site, the topic must
/// also allow that site. A site that sends neither header can show the picture, but cannot read its bytes (CORS).
fn link_topics(client: &Client, headers: &HeaderMap, relay: &Relay) -> BTreeSet<TopicName> {
    if !client.local {
        return BTreeSet::new();
    }
    let site = headers.get(ORIGIN).cloned().or_else(|| referring_site(headers));
    relay
        .rights
        .snapshot()
        .topics_of_site(site.as_ref().map(|site| site.to_str().unwrap_or_default()))
}

fn referring_site(headers: &HeaderMap) -> Option<HeaderValue> {
    let page = Url::parse(headers.get(REFERER)?.to_str().ok()?).ok()?;
    page.origin().ascii_serialization().try_into().ok()
}

/// The page behind a browser's request without `Origin`, such as that of an `<img>`.
fn implied_origin(headers: &HeaderMap) -> Option<HeaderValue> {
    if let Some(site) = referring_site(headers) {
        return Some(site);
    }
    // Browsers send no Fetch Metadata to addresses like 0.0.0.0, and a page can suppress `Referer`.
    let is_browser =
        headers.get(USER_AGENT).is_some_and(|agent| agent.as_bytes().starts_with(b"Mozilla/"));
    if is_browser && !headers.contains_key("sec-fetch-site") {
        // The origin of a page that cannot be named, which is never trusted.
        return Some(HeaderValue::from_static("null"));
    }
    None
}
