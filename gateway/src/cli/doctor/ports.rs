//! Checks whether the TCP ports are free or used by the running gateway.

use std::net::{SocketAddr, TcpListener};

use super::Examined;
use crate::{
    commands::status::GatewayStatus,
    config::Loaded,
    gossip::doctor::{CheckResult, CheckStatus},
    pipeline::problems::ProblemCode,
};

pub(super) fn check(loaded: &Loaded, gateway: &Examined) -> Vec<CheckResult> {
    let config = &loaded.config;
    // A running gateway has opened all of them.
    let checked = if matches!(gateway, Examined::Stopped) { usize::MAX } else { 1 };
    let relay = config.relay.listen.iter().take(checked).map(|address| {
        port(
            "relay port",
            |status| Some(&status.relay),
            "relay.listen",
            *address,
            CheckStatus::Failed,
            gateway,
        )
    });
    // Without the admin port, the relay still works.
    let admin = port(
        "admin port",
        |status| status.admin.as_ref(),
        "admin.listen",
        config.admin.listen,
        CheckStatus::Warning,
        gateway,
    );
    let proxies = config.relay.proxy_listen.iter().filter(|_| matches!(gateway, Examined::Stopped));
    let proxies = proxies.map(|address| {
        port("proxy port", |_| None, "relay.proxy_listen", *address, CheckStatus::Failed, gateway)
    });
    relay.chain(proxies).chain([admin]).collect()
}

fn port(
    what: &str,
    url: fn(&GatewayStatus) -> Option<&String>,
    setting: &str,
    address: SocketAddr,
    taken: CheckStatus,
    gateway: &Examined,
) -> CheckResult {
    match gateway {
        Examined::Running(status) => {
            let mut missing = status
                .problems
                .iter()
                .filter(|problem| problem.code == ProblemCode::AddressMissing);
            return match url(status) {
                Some(url) if missing.any(|problem| url.ends_with(&problem.subject)) => {
                    CheckResult::new(
                        what,
                        taken,
                        format!("the gateway waits for the address of {url}"),
                    )
                }
                Some(url) => {
                    CheckResult::new(what, CheckStatus::Ok, format!("the gateway listens on {url}"))
                }
                None => CheckResult::new(what, taken, "the gateway did not open it").advise(
                    format!("see its log; choose another address in {setting} and restart it"),
                ),
            };
        }
        Examined::Unknown => return Examined::unknown(what),
        Examined::Stopped => {}
    }
    match TcpListener::bind(address) {
        Ok(_) => CheckResult::new(what, CheckStatus::Ok, format!("{address} is free")),
        Err(error) => CheckResult::new(what, taken, format!("{address}: {error}"))
            .advise(format!("stop the other program, or choose another address in {setting}")),
    }
}
