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
    Identity, Role, Viewer, WayOut,
    files::{FileClient, FileRights, hash_in},
};
use nostr_gateway_protocol::{PublicKey, TopicName};
use url::Url;

use super::{Answer, is_trusted, page_trust, refusal, with_cors};
use crate::{
    Action, Relay,
    forwarded::{Accepted, Client, ListenerKind},
};

type Streamed = Response<UnsyncBoxBody<Bytes, io::Error>>;
pub type FileServer =
    Box<dyn Fn(Request<Incoming>, FileClient) -> BoxFuture<'static, Streamed> + Send + Sync>;

pub(crate) fn streamed(answer: Answer) -> Streamed {
    answer.map(|body| body.map_err(io::Error::other).boxed_unsync())
}

/// Also true for the paths of Blossom that are not offered, so that a browser's preflight passes, and it sees the 404.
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
    let is_phone = accepted.listener == ListenerKind::Phone;
    let is_own_page = !is_phone && page_trust(&client, &request, &relay).is_some();
    let trusted = is_own_page || is_trusted(&client, &request, &relay);
    let identity = client.identity(trusted, request.headers(), relay.access.has_visitors());
    let host =
        request.headers().get(HOST).and_then(|host| host.to_str().ok()).unwrap_or("127.0.0.1");
    let base_url = match relay.config.urls().next().filter(|_| client.is_proxied) {
        Some(url) => url.replacen("ws", "http", 1).trim_end_matches('/').to_owned(),
        None if accepted.listener == ListenerKind::Tls => format!("https://{host}"),
        None => format!("http://{host}"),
    };
    let (own_urls, shared) = (relay.own_urls.clone(), relay.clone());
    let rights = Box::new(move |key: Option<PublicKey>| {
        // That port serves only owners and guests. Under access rules, the own page is a signed-in one.
        let is_owner = is_phone && key.is_some_and(|key| shared.serves_phone_of(&key));
        let identity = if is_owner && identity.role == Role::Remote {
            Role::Program.into()
        } else {
            identity.clone()
        };
        rights(
            &shared,
            identity,
            key,
            if is_phone { Some(is_owner) } else { is_own_page.then_some(true) },
        )
    });
    (relay.files)(request, FileClient { rights, is_own_page, link_topics, own_urls, base_url })
        .await
}

/// The topics in which the secret of a link counts. Links escape, so it counts only on this machine, and not for
/// a site that names itself and is not allowed. A site must name itself to read the answer (CORS).
fn link_topics(client: &Client, headers: &HeaderMap, relay: &Relay) -> BTreeSet<TopicName> {
    if !client.local {
        return BTreeSet::new();
    }
    let site = headers.get(ORIGIN).cloned().or_else(|| referring_site(headers));
    relay.private.allowing_site(site.as_ref().map(|site| site.to_str().unwrap_or_default()))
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
    (is_browser && !headers.contains_key("sec-fetch-site"))
        .then_some(HeaderValue::from_static("null"))
}

/// The same rights as those to the notes of private topics. `access` overrides the access rules.
fn rights(
    relay: &Relay,
    identity: Identity,
    key: Option<PublicKey>,
    access: Option<bool>,
) -> FileRights {
    let key = key.filter(|key| !relay.moderation.rules().banned_pubkeys.contains_key(key));
    let viewer = Viewer::new(identity, key.into_iter().collect(), &relay.private);

    let is_allowed =
        |action| access.unwrap_or_else(|| relay.access.refusal(&viewer, action).is_none());
    let topics = |action| {
        let is_guest = |topic| key.is_some_and(|key| relay.private.is_guest(topic, &key));
        BTreeSet::from_iter(
            viewer
                .private_topics()
                .iter()
                .filter(|topic| is_allowed(action) || is_guest(topic))
                .cloned(),
        )
    };
    let is_owner = key.is_some_and(|key| relay.owners.contains(&key));
    // Every client may write to replicas.
    let is_member =
        topics(Action::Write).iter().any(|topic| relay.private.way_out(topic) != WayOut::Replicas);
    FileRights {
        topics: topics(Action::Read),
        is_trusted: viewer.is_trusted() && is_allowed(Action::Read),
        may_upload: key.is_some()
            && (is_owner || is_member || viewer.is_trusted() && is_allowed(Action::Write)),
        is_owner,
    }
}
