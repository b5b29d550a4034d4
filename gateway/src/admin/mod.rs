//! Interfaces for the operator: a read-only HTTP listener for metrics, state and health, and the control
//! socket for commands.

pub mod config;
mod connections;
pub mod http;
pub mod socket;
mod write_timeout;

use std::{sync::Arc, time::Duration};

use hyper::{Method, Request, StatusCode, Uri, body::Incoming, header::HOST};
use serde_json::Value;

pub use config::AdminConfig;

use crate::{
    audit::Actor,
    commands::{
        AnyCommand, CommandError, Gateway, Reply, budgets,
        plugin::PluginList,
        status::{Peers, Status},
        topic::TopicList,
        upstream::UpstreamList,
        url_tokens,
    },
    metrics::Metrics,
    problems::Problems,
    relay::{HealthCheck, RelaySockets},
    tasks::Tasks,
};
use connections::Connections;
use http::Answer;
use write_timeout::TimeoutStream;

/// What the listeners need to answer requests.
pub struct Admin {
    /// `admin.hosts`.
    pub hosts: Vec<String>,
    pub metrics: Arc<Metrics>,
    /// Updates the metrics that are not counted as they change.
    pub measure: Box<dyn Fn() + Send + Sync>,
    pub gateway: Arc<Gateway>,
    pub problems: Arc<Problems>,
}

/// At this limit, a new connection closes the longest idle one, so that `/health` stays available.
const MAX_CONNECTIONS: usize = 32;
/// Time limit for preparing a response, and then for the client not reading it.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(30);
/// If the store is busy or fails, the gauges that need it keep their values, and the other metrics are served.
const STORE_TIMEOUT: Duration = Duration::from_secs(2);

impl Admin {
    /// Serves the TCP listener until the token of `tasks` is cancelled.
    pub async fn run(self: Arc<Self>, socket: RelaySockets, tasks: Tasks) {
        let connections = Connections::new(MAX_CONNECTIONS);
        for id in 0.. {
            let accepted = tokio::select! {
                () = tasks.token().cancelled() => return,
                accepted = socket.accept() => accepted,
            };
            let stream = match accepted {
                Ok((stream, _)) => stream,
                Err(error) => {
                    tracing::warn!(%error, "cannot accept an admin connection");
                    tokio::time::sleep(Duration::from_millis(100)).await;
                    continue;
                }
            };
            let (admin, connection) = (self.clone(), connections.accept(id));
            let serving = async move {
                let (admin, connection) = (&admin, &connection);
                let answer = move |request| async move {
                    let _request = connection.request();
                    let answer = tokio::time::timeout(
                        ANSWER_TIMEOUT,
                        admin.clone().handle_read_only(request),
                    );
                    answer.await.unwrap_or_else(|_| {
                        http::refused(&CommandError::failed("the command timed out"))
                    })
                };
                tokio::select! {
                    served = http::serve(TimeoutStream::new(stream, ANSWER_TIMEOUT), answer) => {
                        if let Err(error) = served {
                            tracing::debug!(%error, "an admin request failed");
                        }
                    }
                    () = connection.closed() => tracing::debug!("closed an idle admin connection"),
                }
            };
            let token = tasks.token().clone();
            tasks.spawn("admin", async move {
                token.run_until_cancelled(serving).await;
            });
        }
    }

    /// Answers a request on the TCP listener, which is read-only.
    async fn handle_read_only(self: Arc<Self>, request: Request<Incoming>) -> Answer {
        if !is_addressed_directly(&request, &self.hosts) {
            let why = "access the admin listener by IP address or as localhost, or add this host \
                       name to admin.hosts\n";
            return http::text(StatusCode::FORBIDDEN, why);
        }
        if request.method() != Method::GET && request.method() != Method::HEAD {
            return http::text(StatusCode::METHOD_NOT_ALLOWED, "GET only\n");
        }
        let path = request.uri().path();
        if let Some(command) = readable(path) {
            return http::reply(self.read(command).await.map_or_else(Reply::Refused, Reply::Done));
        }
        match path {
            "/metrics" => {
                let budgets = budgets::measure(&self.gateway, &self.metrics);
                let problems = async { self.metrics.set_problems(&self.problems.list().await) };
                let measured = futures_util::future::join(budgets, problems);
                let _ = tokio::time::timeout(STORE_TIMEOUT, measured).await;
                (self.measure)();
                self.metrics.system.measure_process();
                self.metrics.healthy.set(self.problems.outage().is_none().into());
                let kind = "application/openmetrics-text; version=1.0.0; charset=utf-8";
                http::whole(StatusCode::OK, kind, self.metrics.render())
            }
            "/health" => match self.problems.admin_health(HealthCheck::of(request.uri())).await {
                None => http::text(StatusCode::OK, "ok\n"),
                Some(mut why) => {
                    let streams = self.gateway.configured_streams().unwrap_or_default();
                    url_tokens::remove_from_text(&mut why, &streams);
                    http::text(StatusCode::SERVICE_UNAVAILABLE, why)
                }
            },
            "/" => http::text(
                StatusCode::OK,
                "/metrics\n/status\n/topics\n/peers\n/upstreams\n/plugins\n/health\n",
            ),
            _ => http::text(StatusCode::NOT_FOUND, "not found\n"),
        }
    }

    /// Runs a command for the TCP listener, which anyone on this machine can reach.
    async fn read(&self, command: Box<dyn AnyCommand>) -> Result<Value, CommandError> {
        // A stream may be removed or added while the command runs.
        let mut streams = self.gateway.configured_streams()?;
        let reply = command.execute(self.gateway.clone(), Actor::Operator).await;
        let mut value = reply.finish(drop).await?;
        streams.extend(self.gateway.configured_streams()?);

        url_tokens::remove(&mut value, &streams);
        Ok(value)
    }

    async fn execute(&self, command: Box<dyn AnyCommand>) -> Answer {
        http::reply(command.execute(self.gateway.clone(), Actor::Operator).await)
    }
}

/// The command for a GET request. Web pages can send such requests, so these commands change nothing, take no
/// arguments, and name no people.
fn readable(path: &str) -> Option<Box<dyn AnyCommand>> {
    Some(match path {
        "/status" => Box::new(Status {}),
        "/peers" => Box::new(Peers {}),
        "/topics" => Box::new(TopicList {}),
        "/upstreams" => Box::new(UpstreamList {}),
        "/plugins" => Box::new(PluginList {}),
        _ => return None,
    })
}

/// Whether the `Host` header has an IP address, localhost or one of `names`. With DNS rebinding, a web page
/// could let its own domain point to this machine and read the responses, but it cannot do so with these.
fn is_addressed_directly(request: &Request<Incoming>, names: &[String]) -> bool {
    let host = request.headers().get(HOST).and_then(|host| host.to_str().ok());
    host.and_then(|host| host.parse::<Uri>().ok()).is_some_and(|host| {
        let name = host.host().unwrap_or_default().trim_matches(['[', ']']);
        let mut known = names.iter().map(String::as_str).chain(["localhost"]);
        known.any(|known| name.eq_ignore_ascii_case(known))
            || name.parse::<std::net::IpAddr>().is_ok()
    })
}

#[cfg(test)]
mod tests {
    #[test]
    fn get_requests_cannot_change_anything() {
        for path in ["/", "/control", "/topics/join", "/topic_join", "/refused", "/banned"] {
            assert!(super::readable(path).is_none(), "{path}");
        }
    }
}
