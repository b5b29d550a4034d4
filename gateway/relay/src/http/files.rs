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

use super::{Answer, refusal, rights::RequestRights, with_cors};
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
    let rights = RequestRights::of(&client, accepted.listener, &request, &relay);
    let is_own_page = rights.is_own_page();
    let requester = Requester {
        relay: relay.clone(),
        identity: rights.identity,
        is_phone: accepted.listener == ListenerKind::Phone,
        is_own_page,
    };
    let client = FileClient {
        rights: Box::new(move |key| requester.rights_with(key)),
        is_own_page,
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
    if is_browser && !headers.contains_key("sec-fetch-site") {
        // The origin of a page that cannot be named, which is never trusted.
        return Some(HeaderValue::from_static("null"));
    }
    None
}

/// The client of one request. Its key is known only when the crate `files` has verified its token.
struct Requester {
    relay: Arc<Relay>,
    identity: Identity,
    /// It uses the port for phones.
    is_phone: bool,
    is_own_page: bool,
}

impl Requester {
    /// The rights that a websocket with this key would have to the notes of private topics.
    fn rights_with(&self, key: Option<PublicKey>) -> FileRights {
        let relay = &self.relay;
        let is_owners_phone = self.is_phone && key.is_some_and(|key| relay.serves_phone_of(&key));
        let identity = if is_owners_phone && self.identity.role == Role::Remote {
            Role::Program.into()
        } else {
            self.identity.clone()
        };
        let key = key.filter(|key| !relay.moderation.rules().banned_pubkeys.contains_key(key));
        let viewer = Viewer::new(identity, key.into_iter().collect(), &relay.private);
        let is_allowed = |action| {
            if self.is_phone {
                // That port serves only owners and guests, whatever the access rules are.
                is_owners_phone
            } else {
                // The gateway's own page needs no check: if there are access rules, it has already signed in.
                self.is_own_page || relay.access.refusal(&viewer, action).is_none()
            }
        };
        let may_read = is_allowed(Action::Read);
        let may_write = is_allowed(Action::Write);

        let mut topics = BTreeSet::new();
        let mut is_member = false;
        for topic in viewer.private_topics().iter() {
            let is_guest = key.is_some_and(|key| relay.private.is_guest(topic, &key));
            if may_read || is_guest {
                topics.insert(topic.clone());
            }
            // Every client may write to a topic of replicas, so write access to such a topic gives no right to upload.
            if (may_write || is_guest) && relay.private.way_out(topic) != WayOut::Replicas {
                is_member = true;
            }
        }
        let is_owner = key.is_some_and(|key| relay.owners.contains(&key));
        let is_trusted_writer = viewer.is_trusted() && may_write;
        FileRights {
            topics,
            is_trusted: viewer.is_trusted() && may_read,
            may_upload: key.is_some() && (is_owner || is_member || is_trusted_writer),
            is_owner,
        }
    }
}
