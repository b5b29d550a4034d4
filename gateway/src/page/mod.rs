//! The web page on the relay's port. Its files are in `static/`; `docs/reference/page.md` says who may do what.
//!
//! The page reads events over the relay's websocket like any client. Everything else is a POST, because
//! browsers name the origin of those.

mod assets;
mod commands;
mod overview;
mod rates;
mod responses;
mod session_file;
mod sessions;
mod tools;

use std::{
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use futures_util::{FutureExt, future::BoxFuture};
use http_body_util::{BodyExt, Limited};
use hyper::{
    HeaderMap, Method, Request, StatusCode,
    body::Incoming,
    header::{HeaderValue, SET_COOKIE},
};
pub use rates::RateHistory;
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use serde_json::{Value, json};
pub use sessions::{Sessions, TOKEN_LIFETIME};

use crate::{
    app::Reload,
    commands::Gateway,
    relay::{Homepage, PAGE_PATH, RequestSource},
    tasks,
};
pub use overview::ClientCount;
use responses::{Answer, Failure};

const MAX_BODY_BYTES: usize = 16 << 10;
/// The commands of a session carry settings of plugins, like a list of some thousand keys.
const MAX_COMMAND_BYTES: usize = 512 << 10;
const BODY_TIMEOUT: Duration = Duration::from_secs(10);

/// What a request may do. Each role includes those before it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Role {
    /// Learns nothing that a client of the relay could not.
    Visitor,
    /// A browser on this machine. It may read what any local program may.
    Local,
    /// Has a session.
    Operator,
}

/// The server's side of the page.
pub struct Page {
    pub gateway: Arc<Gateway>,
    pub sessions: Arc<Sessions>,
    pub rates: Arc<RateHistory>,
    pub reload: Arc<Reload>,
    pub clients: ClientCount,
}

/// The URL at which a browser on this machine finds the page of a listener.
pub fn url(mut listener: SocketAddr) -> String {
    match listener.ip() {
        IpAddr::V4(Ipv4Addr::UNSPECIFIED) => listener.set_ip(Ipv4Addr::LOCALHOST.into()),
        IpAddr::V6(Ipv6Addr::UNSPECIFIED) => listener.set_ip(Ipv6Addr::LOCALHOST.into()),
        _ => {}
    }
    format!("http://{listener}/")
}

impl Homepage for Page {
    fn document(&self) -> Answer {
        assets::document(self.reload.in_effect().relay.page_pictures)
    }

    fn answer(&self, request: Request<Incoming>, source: RequestSource) -> BoxFuture<'_, Answer> {
        self.route(request, source).map(|answer| answer.unwrap_or_else(Failure::answer)).boxed()
    }

    fn trust(&self, headers: &HeaderMap, source: RequestSource) -> Option<BoxFuture<'static, ()>> {
        let ended = match source {
            RequestSource::Foreign => return None,
            RequestSource::LocalPage => std::future::pending().boxed(),
            RequestSource::RemotePage => self.sessions.find(headers)?.ended().boxed(),
        };
        Some(self.clients.without(ended))
    }

    fn subprotocol(&self, headers: &HeaderMap) -> Option<HeaderValue> {
        sessions::subprotocol(headers).cloned()
    }
}

impl Page {
    fn role(&self, headers: &HeaderMap, source: RequestSource) -> Option<Role> {
        match source {
            RequestSource::Foreign => None,
            _ if self.sessions.find(headers).is_some() => Some(Role::Operator),
            RequestSource::LocalPage => Some(Role::Local),
            RequestSource::RemotePage => Some(Role::Visitor),
        }
    }

    async fn route(
        &self,
        request: Request<Incoming>,
        source: RequestSource,
    ) -> Result<Answer, Failure> {
        let (head, body) = request.into_parts();
        let name = head.uri.path().strip_prefix(PAGE_PATH).unwrap_or_default();
        match head.method {
            Method::GET | Method::HEAD => {
                return assets::file(name, &head.headers).ok_or_else(Failure::not_found);
            }
            Method::POST => {}
            _ => return Err(Failure::new(StatusCode::METHOD_NOT_ALLOWED, "GET or POST only")),
        }
        let role = self.role(&head.headers, source).ok_or_else(|| {
            let why = "this request does not come from the gateway's own page; if you use a host \
                       name or a proxy, set relay.url";
            Failure::new(StatusCode::FORBIDDEN, why)
        })?;
        let is_long = role == Role::Operator && name == "command";
        let body = read(body, if is_long { MAX_COMMAND_BYTES } else { MAX_BODY_BYTES }).await?;
        let value = match name {
            "sign-in" => return self.sign_in(head.headers, &body).await,
            "sign-out" => self.sign_out(head.headers).await?,
            "overview" => self.overview(role).await?,
            "rates" => {
                role.require(Role::Local)?;
                self.rates.json()
            }
            "command" => commands::run(&self.gateway, role, parse(&body)?).await?,
            "backup" => commands::backup(&self.gateway, role).await?,
            "qr" => tools::qr_code(&parse::<Text>(&body)?.text, role > Role::Visitor)?,
            "test-note" => tools::test_note()?,
            _ => return Err(Failure::not_found()),
        };
        Ok(responses::json(StatusCode::OK, &value))
    }

    async fn sign_in(&self, headers: HeaderMap, body: &[u8]) -> Result<Answer, Failure> {
        let token = parse::<Text>(body)?.text;
        let sessions = self.sessions.clone();
        let opened = tasks::blocking(move || sessions.open(&token, &headers)).await;
        let session = opened.map_err(Failure::internal)?.ok_or_else(|| {
            let why = "this link was already used or has expired; run `nostr-gateway open` again";
            Failure::new(StatusCode::FORBIDDEN, why)
        })?;
        tracing::info!("a browser signed in to the web page");
        let mut answer = responses::json(StatusCode::OK, &json!({ "key": session.key }));
        answer.headers_mut().insert(SET_COOKIE, session.cookie);
        Ok(answer)
    }

    async fn sign_out(&self, headers: HeaderMap) -> Result<Value, Failure> {
        let sessions = self.sessions.clone();
        let closed = tasks::blocking(move || sessions.close(&headers)).await;
        closed.map_err(Failure::internal)?.map_err(|error| {
            Failure::internal(format!("the session would return with the next start: {error}"))
        })?;
        Ok(json!({}))
    }
}

impl Role {
    fn require(self, needed: Self) -> Result<(), Failure> {
        let why = "sign in first: run `nostr-gateway open` on the gateway's machine";
        if self >= needed { Ok(()) } else { Err(Failure::new(StatusCode::FORBIDDEN, why)) }
    }
}

#[derive(Deserialize)]
struct Text {
    text: String,
}

async fn read(body: Incoming, max_bytes: usize) -> Result<Bytes, Failure> {
    match tokio::time::timeout(BODY_TIMEOUT, Limited::new(body, max_bytes).collect()).await {
        Ok(Ok(body)) => Ok(body.to_bytes()),
        Ok(Err(_)) => {
            let why = format!("the request is incomplete or longer than {max_bytes} bytes");
            Err(Failure::new(StatusCode::PAYLOAD_TOO_LARGE, why))
        }
        Err(_) => Err(Failure::new(StatusCode::REQUEST_TIMEOUT, "the request took too long")),
    }
}

fn parse<T: DeserializeOwned>(body: &[u8]) -> Result<T, Failure> {
    // Read in two steps, so that the message has no line and column: users see it beside a form.
    let value = serde_json::from_slice::<Value>(body).and_then(serde_json::from_value);
    value.map_err(|error| Failure::new(StatusCode::BAD_REQUEST, error))
}
