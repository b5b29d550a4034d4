//! Commands about the port on which owners' phones connect.

use clap::Args;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::{
    Audited, Command, CommandError, Context, Entry, arguments, entry, key_or_peer::check_not_secret,
};
use crate::{
    app::PhoneState,
    page::Role,
    pipeline::rights::{Right, RightState},
    protocol::PublicKey,
};

pub const ALL: &[Entry] =
    &[entry::<PhoneOn>("[`key`]"), entry::<PhoneOff>(""), entry::<PhoneStatus>("")];

const ADVICE: &str = "Add this relay in an app that accepts ws:// and authenticates (NIP-42), such as \
    Amethyst or Damus.\nNos, Nostrord, Chachi, Flotilla and web clients need wss://; see [tls] in the \
    configuration.\nThe apps of all owners can now read and write every private topic; guests only their own.\n\
    Warning: ws:// is not encrypted. Others on this network can read and change the \
    traffic, including private topics. Use `nostr-gateway phone off` in networks that you do not trust.";

#[derive(Serialize, Deserialize, JsonSchema)]
pub struct PhoneReport {
    #[serde(flatten)]
    pub state: PhoneState,
    /// The npubs that are served.
    owners: Vec<String>,
    /// The other owners, which a restore has brought back.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    unconfirmed: Vec<String>,
}

impl PhoneReport {
    async fn read(gateway: &Context) -> Result<Self, CommandError> {
        let state = gateway.running()?.phone.state().await;
        let mut report = Self { state, owners: Vec::new(), unconfirmed: Vec::new() };
        for held in gateway.rights().all() {
            match held {
                (Right::Owner(key), RightState::Active) => report.owners.push(key.npub()),
                (Right::Owner(key), RightState::Unconfirmed) => report.unconfirmed.push(key.npub()),
                _ => {}
            }
        }
        Ok(report)
    }

    fn text(&self) -> String {
        let PhoneState { on, urls, problem } = &self.state;
        match (urls.split_first(), problem) {
            _ if !on => "phones cannot connect; `nostr-gateway phone on` lets them\n".to_owned(),
            (Some((first, others)), _) => {
                let others = String::from_iter(others.iter().map(|url| format!("or {url}\n")));
                let owners = match self.owners.as_slice() {
                    [] if self.unconfirmed.is_empty() => {
                        "no key, because there is no owner".to_owned()
                    }
                    [] => "no key".to_owned(),
                    owners => owners.join(", "),
                };
                let mut text = format!("{first}\n{others}serves {owners}\n");
                for key in &self.unconfirmed {
                    text += &format!(
                        "{key} is unconfirmed since the restore; `nostr-gateway phone on {key}` serves it\n"
                    );
                }
                text
            }
            (None, problem) => {
                format!(
                    "on, but phones cannot connect: {}\n",
                    problem.as_deref().unwrap_or_default()
                )
            }
        }
    }

    fn advice(&self) -> Option<String> {
        (!self.state.urls.is_empty()).then(|| ADVICE.to_owned())
    }
}

fn failed(error: anyhow::Error) -> CommandError {
    CommandError::failed(format!("{error:#}"))
}

#[derive(Clone, Args, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PhoneOn {
    /// The public key that the phone uses, which becomes an owner; not needed if it is one already
    #[arg(value_name = "NPUB", value_parser = arguments::KEY)]
    key: Option<PublicKey>,
}

impl Command for PhoneOn {
    const NAME: &str = "phone_on";
    type Reply = PhoneReport;

    async fn run(&self, gateway: &Context) -> Result<PhoneReport, CommandError> {
        let running = gateway.running()?;
        if let Some(key) = self.key {
            check_not_secret(gateway, key).await?;
            running.owners.add(key).await?;
        } else if gateway.store.owners().all().is_empty() {
            let why =
                "only owners are served, and there is none; use `nostr-gateway phone on NPUB`";
            return Err(CommandError::refused(why));
        }
        running.phone.on().await.map_err(failed)?;
        PhoneReport::read(gateway).await
    }

    fn audit(&self, _: Option<&PhoneReport>) -> Audited {
        Some((Self::NAME, json!(self)))
    }

    fn page_role(&self) -> Option<Role> {
        Some(Role::Operator)
    }

    fn text(&self, report: &PhoneReport) -> String {
        report.text()
    }

    fn advice(&self, report: &PhoneReport) -> Option<String> {
        report.advice()
    }
}

#[derive(Clone, Serialize, Deserialize)]
pub struct PhoneOff {}

impl Command for PhoneOff {
    const NAME: &str = "phone_off";
    type Reply = PhoneReport;

    async fn run(&self, gateway: &Context) -> Result<PhoneReport, CommandError> {
        gateway.running()?.phone.off().await.map_err(failed)?;
        PhoneReport::read(gateway).await
    }

    fn audit(&self, _: Option<&PhoneReport>) -> Audited {
        Some((Self::NAME, json!({})))
    }

    fn page_role(&self) -> Option<Role> {
        Some(Role::Operator)
    }

    fn text(&self, _: &PhoneReport) -> String {
        "phones can no longer connect; their keys stay owners\n".to_owned()
    }
}

#[derive(Clone, Serialize, Deserialize)]
pub struct PhoneStatus {}

impl Command for PhoneStatus {
    const NAME: &str = "phone_status";
    type Reply = PhoneReport;

    async fn run(&self, gateway: &Context) -> Result<PhoneReport, CommandError> {
        PhoneReport::read(gateway).await
    }

    fn audit(&self, _: Option<&PhoneReport>) -> Audited {
        None
    }

    fn page_role(&self) -> Option<Role> {
        Some(Role::Operator)
    }

    fn text(&self, report: &PhoneReport) -> String {
        report.text()
    }

    fn advice(&self, report: &PhoneReport) -> Option<String> {
        report.advice()
    }
}
