//! Commands about the gateway as a whole.

use std::{path::Path, time::Instant};

use nostr_gateway_files::Usage;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::{
    Audited, Command, CommandError, Context, Entry,
    budgets::{self, BudgetReport, FormerNeighbor, Neighbor},
    entry,
    format::{duration, escaped, fields, joined, plain, size, table},
    lost_files,
    owner::sharing,
    plugin, problem, topic, upstream,
};
use crate::{
    app::{ReloadState, Reloaded, SiteState, SiteStatus},
    gossip::{
        PeerStatus, TopicStatus,
        doctor::{self, CheckResult, CheckStatus, KEYRING},
    },
    owners::SharingStatus,
    page::Role,
    pipeline::{
        StoreError,
        problems::{Problem, ProblemCode},
    },
    plugins::PluginSummary,
    plural::pluralize,
    secrets,
    store::database::damage,
    upstream::StreamReport,
};

pub const ALL: &[Entry] =
    &[entry::<Status>(""), entry::<Peers>(""), entry::<Doctor>(""), entry::<ConfigReload>("")];

/// Counting events may use at most 1/20 of the time, because any web page can request the status.
const COUNTING_PAUSE_FACTOR: u32 = 20;

#[derive(Clone, Serialize, Deserialize)]
pub struct Status {}

#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct GatewayStatus {
    version: String,
    pid: u32,
    uptime_s: u64,
    /// What `/health` reports.
    #[serde(rename = "trouble")]
    pub outage: Option<String>,
    pub problems: Vec<Problem>,
    /// The gateway has just started, and does not know all its problems yet.
    pub is_checking: bool,
    data_dir: String,
    pub relay: String,
    pub relay_url: String,
    tls: Vec<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    proxy_listen: Vec<std::net::SocketAddr>,
    #[serde(skip_serializing_if = "Option::is_none")]
    tls_problem: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    tunnel_warning: Option<String>,
    /// The address of the port for phones, while it is open.
    phone: Option<String>,
    pub admin: Option<String>,
    store: StoreStatus,
    files: Usage,
    budgets: BudgetReport,
    #[serde(flatten)]
    endpoint: Endpoint,
    topics: Vec<TopicStatus>,
    sites: Vec<SiteStatus>,
    upstreams: Vec<StreamReport>,
    config: ReloadState,
    plugins: Vec<PluginSummary>,
    secrets: String,
    /// Added by the command line: it names people, and the admin listener shows the rest to anyone.
    #[serde(skip_serializing)]
    #[schemars(skip)]
    sharing: Option<SharingStatus>,
}

#[derive(Default, Serialize, Deserialize, JsonSchema)]
struct StoreStatus {
    events: u64,
    bytes: u64,
}

#[derive(Default, Serialize, Deserialize, JsonSchema)]
struct Endpoint {
    endpoint: String,
    addresses: Vec<String>,
    iroh_relays: Vec<String>,
}

impl Endpoint {
    fn of(gateway: &Context) -> Result<Self, CommandError> {
        let gossip = gateway.gossip()?;
        Ok(Self {
            endpoint: gossip.endpoint_id().to_string(),
            addresses: gossip.addresses().iter().map(ToString::to_string).collect(),
            iroh_relays: gossip.iroh_relays(),
        })
    }
}

impl Command for Status {
    const NAME: &str = "status";
    type Reply = GatewayStatus;

    async fn run(&self, gateway: &Context) -> Result<GatewayStatus, CommandError> {
        let running = gateway.running()?;
        let counted = async {
            let events = count_events(gateway).await?;
            let files = running.files.usage().await;
            Ok::<_, CommandError>((events, files, BudgetReport::read(gateway, events).await?))
        };
        let (events, files, budgets) = match counted.await {
            // The status must show the problem, even if damage keeps it from counting.
            Err(_) if running.problems.outage().is_some() => Default::default(),
            counted => counted?,
        };
        let phone = running.phone.address().await.map(|address| address.to_string());
        let problems = running.problems.list().await;
        Ok(GatewayStatus {
            version: env!("CARGO_PKG_VERSION").to_owned(),
            pid: std::process::id(),
            is_checking: running.problems.is_checking().await,
            uptime_s: running.started.elapsed().as_secs(),
            outage: running.problems.outage().map(|outage| outage.to_string()),
            data_dir: gateway.data_dir.display().to_string(),
            relay: running.relay.clone(),
            relay_url: running.relay_url.clone(),
            tls: running.tls_urls.clone(),
            proxy_listen: running.proxy_listen.clone(),
            tls_problem: effect_of(&problems, ProblemCode::TlsFailing),
            tunnel_warning: effect_of(&problems, ProblemCode::TunnelDetected),
            problems,
            phone,
            admin: running.admin.clone(),
            store: StoreStatus { events, bytes: gateway.store.bytes() },
            files,
            budgets,
            endpoint: Endpoint::of(gateway)?,
            topics: running.gossip.status(),
            sites: running.sites.status(),
            upstreams: running.streams.status(),
            config: running.reload.state(),
            plugins: super::plugin::summaries(gateway).await?,
            secrets: gateway.secrets()?.location().as_str().to_owned(),
            sharing: None,
        })
    }

    fn audit(&self, _: Option<&GatewayStatus>) -> Audited {
        None
    }

    fn text(&self, status: &GatewayStatus) -> String {
        let relay = match status.relay_url.as_str() {
            "" => status.relay.clone(),
            url => format!("{}, public URL {url}", status.relay),
        };
        let events = pluralize(status.store.events, "event", "events");
        let mut rows = problem::rows(&status.problems);
        if let Some(outage) = status.outage.as_ref().filter(|_| status.problems.is_empty()) {
            // A gateway of 0.3.0 or earlier has no list.
            rows = vec![("health", format!("problem: {outage}"))];
        }
        rows.extend([
            ("nostr-gateway", status.version.clone()),
            ("running", duration(status.uptime_s)),
            ("relay", relay),
        ]);
        if !status.tls.is_empty() {
            rows.push(("tls", joined(&status.tls)));
        }
        rows.extend(status.phone.as_ref().map(|address| {
            ("phones", format!("on {address}; `nostr-gateway phone status` shows the URL"))
        }));
        rows.push(("store", format!("{events}, {}", size(status.store.bytes))));
        rows.extend(files_line(&status.files).map(|line| ("files", line)));
        rows.extend(status.sharing.iter().flat_map(sharing::status_rows));
        rows.extend(status.sites.iter().flat_map(site_rows));
        let mut parts = vec![fields(14, rows), topic::table_of(&status.topics)];
        parts.extend((!status.upstreams.is_empty()).then(|| upstream::table_of(&status.upstreams)));
        parts.extend((!status.plugins.is_empty()).then(|| plugin::table_of(&status.plugins)));
        parts.push(fields(14, detail_rows(status)));
        parts.extend(status.budgets.tables());
        parts.join("\n")
    }
}

fn effect_of(problems: &[Problem], code: ProblemCode) -> Option<String> {
    problems.iter().find(|problem| problem.code == code).map(|problem| problem.effect.clone())
}

/// What a newcomer does not need: files, endpoints and budgets.
fn detail_rows(status: &GatewayStatus) -> Vec<(&'static str, String)> {
    let mut rows = vec![
        ("data", status.data_dir.clone()),
        ("config", plain(&status.config.file)),
        ("admin", plain(&status.admin)),
    ];
    if !status.proxy_listen.is_empty() {
        rows.push(("for proxies", joined(&status.proxy_listen)));
    }
    rows.extend([
        ("endpoint", status.endpoint.endpoint.clone()),
        ("addresses", joined(&status.endpoint.addresses)),
        ("iroh relays", joined(&status.endpoint.iroh_relays)),
    ]);
    rows.extend(status.budgets.rows());
    rows
}

async fn count_events(gateway: &Context) -> Result<u64, CommandError> {
    let mut last = gateway.running()?.counted.lock().await;
    if let Some((events, at, duration)) = *last
        && at.elapsed() < duration * COUNTING_PAUSE_FACTOR
    {
        return Ok(events);
    }
    let started_at = Instant::now();
    let events = gateway.store.count_events().await?;
    *last = Some((events, Instant::now(), started_at.elapsed()));
    Ok(events)
}

fn files_line(files: &Usage) -> Option<String> {
    let own = format!("{} of {}", size(files.upload_bytes), size(files.max_upload_bytes));
    let others = format!("{} of {}", size(files.fetched_bytes), size(files.max_fetched_bytes));
    let here = format!("{} own ({own}), {} fetched ({others})", files.uploads, files.fetched);
    match files.missing {
        0 if files.uploads + files.fetched == 0 => None,
        0 => Some(here),
        missing => Some(format!("{here}, {missing} missing (`topic sync` says why)")),
    }
}

fn site_rows(SiteStatus { origin, topic, state }: &SiteStatus) -> Vec<(&'static str, String)> {
    let (shown, name) = (escaped(topic.as_str()), topic.quoted());
    let (what, command) = match state {
        SiteState::Allowed => (format!("may use {shown}"), None),
        SiteState::Requested => (
            format!("wants to use {shown}"),
            Some(format!("to let it in: nostr-gateway topic allow {name} {origin}")),
        ),
        SiteState::NotJoined => (
            format!("asks for {shown}, which is not joined"),
            Some(format!("if it is public: nostr-gateway topic join {name}")),
        ),
    };
    // A web page chooses the name. One that looks like a flag, or hides what it is, gets no command.
    let command = command.filter(|_| topic.as_str() == shown && !shown.starts_with('-'));
    let mut rows = vec![("web site", format!("{origin} {what}"))];
    rows.extend(command.map(|command| ("", command)));
    rows
}

#[derive(Clone, Serialize, Deserialize)]
pub struct Peers {}

#[derive(Serialize, Deserialize, JsonSchema)]
pub struct PeerList {
    #[serde(flatten)]
    local: Endpoint,
    peers: Vec<Neighbor>,
    #[serde(default)]
    former_peers: Vec<FormerNeighbor>,
}

impl Command for Peers {
    const NAME: &str = "peers";
    type Reply = PeerList;

    async fn run(&self, gateway: &Context) -> Result<PeerList, CommandError> {
        let (peers, former_peers) = budgets::neighbors(gateway, None).await?;
        Ok(PeerList { local: Endpoint::of(gateway)?, peers, former_peers })
    }

    fn audit(&self, _: Option<&PeerList>) -> Audited {
        None
    }

    /// The admin listener tells the same to every local program.
    fn page_role(&self) -> Option<Role> {
        Some(Role::Local)
    }

    fn text(&self, PeerList { local, peers, former_peers }: &PeerList) -> String {
        let rows = [
            ("endpoint", local.endpoint.clone()),
            ("addresses", joined(&local.addresses)),
            ("iroh relays", joined(&local.iroh_relays)),
        ];
        format!("{}\n{}", fields(12, rows), peer_tables(peers, former_peers))
    }
}

pub(super) fn peer_tables(peers: &[Neighbor], former: &[FormerNeighbor]) -> String {
    let mut parts = vec![connection_table(peers)];
    parts.extend(budgets::delivery_tables(peers, former));
    parts.join("\n")
}

fn connection_table(peers: &[Neighbor]) -> String {
    let row = |peer: &Neighbor| {
        let PeerStatus { id, topics, path } = &peer.status;
        let topics = topics.iter().map(|(name, found_by)| format!("{name} ({})", plain(found_by)));
        vec![
            id.clone(),
            plain(path.as_ref().map(|path| &path.path)),
            plain(path.as_ref().map(|path| &path.address)),
            plain(path.as_ref().map(|path| format!("{:.1} ms", path.rtt_ms))),
            joined(topics),
        ]
    };
    if peers.is_empty() {
        return "no neighbors\n".to_owned();
    }
    let names = ["NEIGHBOR", "PATH", "ADDRESS", "ROUND TRIP", "TOPICS (FOUND BY)"];
    table(&names, &Vec::from_iter(peers.iter().map(row)))
}

/// The checks of `doctor` that need the running gateway.
#[derive(Clone, Serialize, Deserialize)]
pub struct Doctor {}

#[derive(Serialize, Deserialize)]
pub struct Checked {
    pub checks: Vec<CheckResult>,
    /// The servers that the gateway may contact.
    pub servers: Option<Vec<String>>,
}

impl Command for Doctor {
    const NAME: &str = "doctor";
    type Reply = Checked;

    async fn run(&self, gateway: &Context) -> Result<Checked, CommandError> {
        let (running, store) = (gateway.running()?, gateway.secrets()?);
        let network = running.gossip.check(&running.endpoint, &running.discovery);
        // The keyring may have been locked since the start.
        let (mut checks, secrets, (database, failure)) =
            tokio::join!(network, secrets::probe_open(store), check_database(&gateway.data_dir));
        checks.push(database);
        checks.extend(lost_files::check(gateway.lost_files().await));
        if let Some(failure) = &failure {
            gateway.store.note_failure(failure);
        }
        let place = store.location().as_str();
        checks.push(match (secrets, running.secrets.fault().await) {
            (Ok(()), Some(fault)) => CheckResult::new(KEYRING, CheckStatus::Failed, fault).advise(
                "put the key back before the gateway stops. If it is lost, run `backup --with-key` now, and restore that",
            ),
            (Ok(()), None) => {
                let found = format!("secrets are stored in: {place}; write, read and delete work");
                CheckResult::new(KEYRING, CheckStatus::Ok, found)
            }
            (Err(error), _) => CheckResult::new(KEYRING, CheckStatus::Failed, error.to_string()).advise(
                "the gateway keeps running with the secrets it has loaded, but cannot save new \
                 ones: unlock the keyring or start its service, or repair the file named above",
            ),
        });
        let problems = running.problems.list().await;
        checks.extend(released_checks(&problems, running.has_tls));
        Ok(Checked { checks, servers: Some(doctor::servers(&running.endpoint)) })
    }

    fn audit(&self, _: Option<&Checked>) -> Audited {
        None
    }
}

/// The problems that are also checks, on which the JSON and the exit code of `doctor` depend.
fn released_checks(problems: &[Problem], has_tls: bool) -> Vec<CheckResult> {
    let mut checks = Vec::new();
    if let Some(effect) = effect_of(problems, ProblemCode::TlsFailing) {
        checks.push(CheckResult::new("TLS", CheckStatus::Failed, effect));
    } else if has_tls && effect_of(problems, ProblemCode::AddressMissing).is_none() {
        let found = "the port is open, and has a certificate";
        checks.push(CheckResult::new("TLS", CheckStatus::Ok, found));
    }
    if let Some(effect) = effect_of(problems, ProblemCode::TunnelDetected) {
        checks.push(CheckResult::new("tunnel", CheckStatus::Warning, effect));
    }
    let no_room = [ProblemCode::DiskLow, ProblemCode::DiskFull];
    if let Some(effect) = no_room.into_iter().find_map(|code| effect_of(problems, code)) {
        let check = CheckResult::new("room for peers", CheckStatus::Warning, effect);
        checks.push(check.advise("free disk space; the gateway then continues by itself"));
    }
    checks
}

/// Looks for damage in the database. Also returns the failure, for the health of a running gateway.
pub async fn check_database(data_dir: &Path) -> (CheckResult, Option<StoreError>) {
    let result = |verdict, found: &str| CheckResult::new("database", verdict, found);
    if !data_dir.join("gateway.db").exists() {
        return (result(CheckStatus::NotChecked, "there is none yet"), None);
    }
    match damage::check(data_dir).await {
        Ok(_) if let Some(found) = damage::log_finding(data_dir) => {
            (result(CheckStatus::Warning, &found), None)
        }
        Ok(true) => (result(CheckStatus::Ok, "no damage found"), None),
        Ok(false) => {
            let found = "too large to read in time; `nostr-gateway backup` checks all of it";
            (result(CheckStatus::NotChecked, found), None)
        }
        Err(error) if error.is_damage() => {
            (result(CheckStatus::Failed, &error.to_string()), Some(error))
        }
        // The check of the data directory reports missing permissions.
        Err(error) => (result(CheckStatus::NotChecked, &error.to_string()), None),
    }
}

#[derive(Clone, Serialize, Deserialize)]
pub struct ConfigReload {}

impl Command for ConfigReload {
    const NAME: &str = "config_reload";
    type Reply = Reloaded;

    async fn run(&self, gateway: &Context) -> Result<Reloaded, CommandError> {
        let reloaded = gateway.running()?.reload.reload().await;
        reloaded.map_err(|errors| CommandError::refused(errors.join("\n")))
    }

    fn audit(&self, reply: Option<&Reloaded>) -> Audited {
        let mut details = reply.map_or(json!({}), |reply| json!(reply));
        details.as_object_mut()?.remove("notes");
        Some((Self::NAME, details))
    }

    fn advice(&self, reply: &Reloaded) -> Option<String> {
        if reply.notes.is_empty() { None } else { Some(reply.notes.join("\n")) }
    }

    fn text(&self, Reloaded { file, applied, needs_restart, .. }: &Reloaded) -> String {
        let lists = [
            ("new streams", &applied.added),
            ("changed streams", &applied.changed),
            ("removed streams", &applied.removed),
            ("restart required for", needs_restart),
        ];
        let lists = lists.iter().filter(|(_, names)| !names.is_empty());
        let lists = lists.map(|(what, names)| format!("{what}: {}\n", joined(*names)));
        format!("read {}\n{}", plain(file), String::from_iter(lists))
    }
}
