//! HTTP API with which operators manage the relay (NIP-86): bans, permissions, name and description.

mod auth;
#[cfg(any(test, fuzz_checks))]
pub mod fuzz;
mod methods;
mod params;

use std::{net::SocketAddr, sync::Arc, time::Duration};

use bytes::Bytes;
use http_body_util::{BodyExt, Full, Limited};
use hyper::{
    Request, Response, StatusCode,
    body::Incoming,
    header::{AUTHORIZATION, CONTENT_TYPE, HeaderValue, WWW_AUTHENTICATE},
};
use nostr_gateway_pipeline::{
    audit::Actor,
    rights::{Right, RightState},
};
use nostr_gateway_protocol::{PublicKey, VerifiedEvent};
use nostr_gateway_sys::{clock::unix_now, tasks};
use serde_json::{Value, json};
use url::Url;

use super::{Relay, RuleEditor, forwarded::Client};
use auth::{Replays, SignedRequest};

/// Content type of requests and responses.
pub(super) const RPC: &str = "application/nostr+json+rpc";
/// Maximum size of a request, in bytes.
const MAX_BODY: usize = 64 * 1024;
/// How long a client may take to send the request.
const BODY_TIMEOUT: Duration = Duration::from_secs(10);

/// The admins, and what the API needs to carry out their requests.
pub struct Management {
    rule_editor: Arc<RuleEditor>,
    replays: Replays,
    /// Unix seconds. Older signatures are refused, because they may have been used before the restart.
    started: u64,
    /// The same moment on the monotonic clock, in case the other one was ahead then.
    started_at: std::time::Instant,
}

impl Management {
    /// `None` if there are no admins.
    pub fn new(rule_editor: Arc<RuleEditor>) -> Option<Self> {
        let has_admins = rule_editor.snapshot().has_admins();
        has_admins.then(|| Self {
            rule_editor,
            replays: Replays::default(),
            started: unix_now(),
            started_at: std::time::Instant::now(),
        })
    }
}

/// Answers a management request to the relay's root URL.
pub(super) async fn answer(
    relay: Arc<Relay>,
    client: Client,
    here: Option<SocketAddr>,
    request: Request<Incoming>,
) -> Response<Full<Bytes>> {
    let Some(management) = &relay.management else {
        return failure(StatusCode::NOT_FOUND, "the management API is disabled (relay.admins)");
    };
    let own = client.urls(here, request.headers(), &relay.config).union(&relay.own_urls);
    let query = request.uri().query().map(str::to_owned);
    let authorization = request.headers().get(AUTHORIZATION).cloned();
    let body = Limited::new(request.into_body(), MAX_BODY).collect();
    let body = match tokio::time::timeout(BODY_TIMEOUT, body).await {
        Ok(Ok(body)) => body.to_bytes(),
        Ok(Err(_)) => {
            let text = format!("request larger than {MAX_BODY} bytes");
            return failure(StatusCode::PAYLOAD_TOO_LARGE, &text);
        }
        Err(_) => return failure(StatusCode::REQUEST_TIMEOUT, "the request timed out"),
    };
    let urls: Vec<_> = relay.config.urls().filter_map(|url| Url::parse(url).ok()).collect();
    let paths = &Vec::from_iter(urls.iter().map(Url::path));
    let signed_request = SignedRequest { query: query.as_deref(), paths, body: &body, own: &own };
    let admin = match management.admin(authorization.as_ref(), &signed_request).await {
        Ok(admin) => admin,
        Err((code, why)) => return failure(code, &why),
    };
    let call: methods::Call = match serde_json::from_slice(&body) {
        Ok(call) => call,
        Err(_) => {
            let why = "a request is {\"method\": \"…\", \"params\": […]} in JSON";
            return failure(StatusCode::BAD_REQUEST, why);
        }
    };
    let (rule_editor, actor) = (&*management.rule_editor, Actor::Admin(admin));
    let caller = methods::AdminRequest { rule_editor, actor, address: client.address };
    let result = caller.call(&call).await;
    match &result {
        Ok(_) if call.changes() => {
            tracing::info!(%admin, method = call.method(), "relay rules changed");
        }
        Ok(_) => {}
        Err(why) => tracing::info!(%admin, method = call.method(), why, "request refused"),
    }
    match result {
        Ok(result) => json(StatusCode::OK, &json!({ "result": result })),
        Err(why) => failure(StatusCode::OK, &why),
    }
}

impl Management {
    /// Checks that an admin signed this request (NIP-98). Returns the admin's key.
    async fn admin(
        &self,
        authorization: Option<&HeaderValue>,
        signed_request: &SignedRequest<'_>,
    ) -> Result<PublicKey, (StatusCode, String)> {
        let unauthorized = |why: &str| (StatusCode::UNAUTHORIZED, why.to_owned());
        let event = auth::event(authorization).map_err(unauthorized)?;
        let now = unix_now();
        auth::check(&event, signed_request, now).map_err(unauthorized)?;
        // Rounded down, so that this is the earlier time only if the clock was set back.
        let started = now.saturating_sub(self.started_at.elapsed().as_secs());
        if event.created_at < self.started.min(started) {
            return Err(unauthorized("the event was signed before this relay started; sign again"));
        }
        let verified = tasks::blocking(move || VerifiedEvent::verify(event)).await;
        let event = match verified {
            Ok(Ok(event)) => event,
            Ok(Err(error)) => return Err(unauthorized(&error.to_string())),
            Err(_) => return Err(unauthorized("the signature could not be checked")),
        };
        let refusal = match self.rule_editor.snapshot().state(&Right::Admin(event.pubkey)) {
            Some(RightState::Active) => None,
            Some(RightState::Unconfirmed) => {
                Some("the gateway was restored; its operator must run `access confirm`")
            }
            Some(RightState::Banned) => Some("this key is banned"),
            None => Some("this key is not an admin of this relay (relay.admins)"),
        };
        if let Some(why) = refusal {
            return Err((StatusCode::FORBIDDEN, why.to_owned()));
        }
        // Only events of admins are remembered, so other clients cannot fill the memory.
        self.replays.remember(event.id, event.created_at, now).map_err(unauthorized)?;
        Ok(event.pubkey)
    }
}

fn failure(code: StatusCode, why: &str) -> Response<Full<Bytes>> {
    json(code, &json!({ "result": null, "error": why }))
}

fn json(code: StatusCode, body: &Value) -> Response<Full<Bytes>> {
    let mut answer = Response::new(Full::new(Bytes::from(body.to_string())));
    *answer.status_mut() = code;
    let headers = answer.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static(RPC));
    if code == StatusCode::UNAUTHORIZED {
        headers.insert(WWW_AUTHENTICATE, HeaderValue::from_static("Nostr"));
    }
    answer
}
