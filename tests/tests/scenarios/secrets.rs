//! Tests where secrets are stored: in an unlocked, locked or missing keyring, in the encrypted file, or in
//! memory. The gateway keeps its identity, or does not start.

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
    time::{Duration, Instant},
};

use nostr_gateway::protocol::private::{admin_key::AdminKey, derive::EpochKeys, invite::Invite};
use nostr_gateway_tests::{Gateway, GatewayBuilder, Keyring, Testnet, http, poll_until};
use serde_json::json;

use crate::{
    DHT_TESTNET, GATEWAY,
    bad_start::refuses_to_start,
    private_topics::{becomes, epoch, invite, notes, publish, reaches_epoch},
};

const SOON: Duration = Duration::from_secs(60);

/// Long enough for gnome-keyring's prompts on a slow machine, and short enough for tests that wait for it.
const TIMEOUT_MS: &str = "3000";

/// A longer timeout for a keyring that works, for a busy machine.
fn patient(builder: &GatewayBuilder) -> GatewayBuilder {
    builder.clone().set("secrets", "timeout_ms", "30000")
}

fn builder(store: &str) -> GatewayBuilder {
    GatewayBuilder::new(GATEWAY, store)
        .topics(&["town"])
        .set("secrets", "store", &format!("{store:?}"))
        .set("secrets", "timeout_ms", TIMEOUT_MS)
        // No session bus, unless a scenario starts one.
        .env("DBUS_SESSION_BUS_ADDRESS", "unix:path=/nonexistent/bus")
        .env("RUST_LOG", "trace,iroh=info,noq=info,mio=info")
}

/// An endpoint key file of an earlier version, and the endpoint id that belongs to it.
struct LeftKey {
    bytes: [u8; 32],
    id: String,
}

impl LeftKey {
    fn write(builder: &GatewayBuilder) -> Self {
        let key = iroh::SecretKey::generate();
        let bytes = key.to_bytes();
        fs::create_dir_all(builder.data_dir()).unwrap();
        let text = format!("{}\n", data_encoding::HEXLOWER.encode(&bytes));
        fs::write(builder.data_dir().join("endpoint.key"), text).unwrap();
        Self { bytes, id: key.public().to_string() }
    }

    fn is_not_in(&self, what: &str, text: &[u8]) {
        self.sought().are_not_in(what, text);
    }

    fn sought(&self) -> Sought {
        let mut sought = Sought::default();
        sought.bytes("the endpoint's key", &self.bytes);
        sought
    }

    /// Checks that the key is not written or shown anywhere.
    async fn is_nowhere(&self, gateway: &Gateway, data_dir: &Path, config: &Path) {
        self.sought().are_nowhere(gateway, data_dir, config).await;
    }
}

/// Secrets that must not be written anywhere, in all likely encodings.
#[derive(Default)]
struct Sought {
    forms: Vec<(String, Vec<u8>)>,
}

impl Sought {
    /// Adds raw bytes, hexadecimal, base64 at any offset in a longer text, and lists of numbers.
    fn bytes(&mut self, name: &str, bytes: &[u8]) {
        assert!(bytes.len() >= 32 && bytes.iter().any(|byte| *byte != bytes[0]), "{name}");
        let mut forms = vec![
            bytes.to_vec(),
            data_encoding::HEXLOWER.encode(bytes).into_bytes(),
            data_encoding::HEXUPPER.encode(bytes).into_bytes(),
            format!("{bytes:?}").trim_matches(['[', ']']).as_bytes().to_vec(),
            bytes.iter().map(u8::to_string).collect::<Vec<_>>().join(",").into_bytes(),
        ];
        for skip in 0..3 {
            let whole = &bytes[skip..skip + (bytes.len() - skip) / 3 * 3];
            forms.push(data_encoding::BASE64.encode(whole).into_bytes());
            forms.push(data_encoding::BASE64URL.encode(whole).into_bytes());
        }
        self.forms.extend(forms.into_iter().map(|form| (name.to_owned(), form)));
    }

    /// Adds part of a printed text.
    fn text(&mut self, name: &str, text: &str) {
        let (start, end) = (text.len() / 3, text.len() / 3 + 32);
        self.forms.push((name.to_owned(), text.as_bytes()[start..end].to_vec()));
        let upper = text[start..end].to_uppercase();
        self.forms.push((name.to_owned(), upper.into_bytes()));
    }

    /// Adds the secret of an epoch and all keys derived from it.
    fn epoch(&mut self, invite: &Invite) {
        let keys = EpochKeys::derive(&invite.topic, invite.epoch, &invite.secret);
        for (what, bytes) in [
            ("secret", invite.secret.expose()),
            ("discovery secret", &*keys.discovery_secret),
            ("encryption key", &*keys.encryption),
            ("nonce key", &*keys.nonce),
            ("proof key", &*keys.proof),
        ] {
            self.bytes(&format!("the {what} of epoch {}", invite.epoch), bytes);
        }
        self.bytes("the topic's key", invite.topic_key.expose());
        self.bytes("an invite's key", &invite.key.to_bytes());
    }

    fn find(&self, text: &[u8]) -> Option<&str> {
        // Checks the first two bytes first, because files have millions of bytes and hardly any match.
        let mut begins = vec![false; 1 << 16];
        let start = |form: &[u8]| usize::from(u16::from_be_bytes([form[0], form[1]]));
        self.forms.iter().for_each(|(_, form)| begins[start(form)] = true);
        (0..text.len().saturating_sub(1)).filter(|at| begins[start(&text[*at..])]).find_map(|at| {
            let found = self.forms.iter().find(|(_, form)| text[at..].starts_with(form));
            found.map(|(name, _)| name.as_str())
        })
    }

    fn are_not_in(&self, what: &str, text: &[u8]) {
        if let Some(name) = self.find(text) {
            panic!("{name} stands in {what}");
        }
    }

    /// Checks that no secret is written or shown anywhere.
    async fn are_nowhere(&self, gateway: &Gateway, data_dir: &Path, config: &Path) {
        for (what, text) in written(gateway, data_dir, config).await {
            self.are_not_in(&what, &text);
        }
    }
}

/// Everything that a gateway has written to files and shows in its outputs, with the location of each.
async fn written(gateway: &Gateway, data_dir: &Path, config: &Path) -> Vec<(String, Vec<u8>)> {
    let mut written = Vec::new();
    for file in files(data_dir) {
        // A write-ahead log may be deleted at any time.
        if let Ok(bytes) = fs::read(&file) {
            written.push((file.display().to_string(), bytes));
        }
    }
    written.push(("the log".to_owned(), gateway.log().join("\n").into_bytes()));
    for path in ["/metrics", "/status", "/health", "/peers", "/topics", "/plugins"] {
        let answer = http::get(&gateway.admin, path).await;
        written.push((path.to_owned(), answer.body.into_bytes()));
    }
    let mut show = Command::new(GATEWAY.as_str());
    show.env_remove("NOSTR_GATEWAY_BINARY");
    show.arg("--config").arg(config).arg("--data-dir").arg(data_dir).args(["config", "show"]);
    let show = show.output().unwrap();
    assert!(show.status.success(), "{show:?}");
    written.push(("config show".to_owned(), show.stdout));
    written
}

/// All files under a directory.
fn files(directory: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path());
    // The control socket is neither a directory nor a file.
    let found = entries.filter(|path| path.is_dir() || path.is_file());
    found.flat_map(|path| if path.is_dir() { files(&path) } else { vec![path] }).collect()
}

/// The existing files that belong to the secret store.
fn secret_files(builder: &GatewayBuilder) -> Vec<&'static str> {
    let all = ["endpoint.key", "keyring.json", "secrets.age", "secrets.key"];
    all.into_iter().filter(|name| builder.data_dir().join(name).exists()).collect()
}

async fn rests_in(gateway: &Gateway, place: &str) {
    assert_eq!(gateway.status().await["secrets"], place);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs D-Bus and gnome-keyring"]
async fn the_identity_is_stored_in_the_desktop_keyring() {
    let keyring = Keyring::create();
    let (builder, other) = (builder("auto"), builder("auto"));
    let left = LeftKey::write(&builder);
    {
        let session = keyring.unlocked().await;
        let mut gateway = session.for_gateway(patient(&builder)).start().await;
        assert_eq!(gateway.endpoint, left.id, "the key of the earlier version must be kept");
        rests_in(&gateway, "keyring").await;
        assert_eq!(secret_files(&builder), ["keyring.json"]);
        left.is_nowhere(&gateway, &builder.data_dir(), &builder.config_file()).await;
        left.is_not_in("the keyring's files", &keyring.files());
        gateway.sigkill().await;
        let mut gateway = gateway.restart().await;
        assert_eq!(gateway.endpoint, left.id);

        // Two gateways can share one keyring.
        let other = session.for_gateway(patient(&other)).start().await;
        rests_in(&other, "keyring").await;
        assert_ne!(other.endpoint, left.id);
        gateway.interrupt().await;
    }

    // If the keyring is locked after the next login, the gateway must not start with another identity.
    {
        let session = keyring.locked().await;
        for store in ["auto", "keyring", "file"] {
            let began = Instant::now();
            let builder = session.for_gateway(builder.clone());
            let builder = builder.set("secrets", "store", &format!("{store:?}"));
            refuses_to_start(&builder, 1, &["keyring.json", "nlock"]).await;
            assert!(began.elapsed() < Duration::from_secs(15), "{:?}", began.elapsed());
            assert_eq!(secret_files(&builder), ["keyring.json"]);
        }
    }
    // Same if the keyring is missing or never answers.
    refuses_to_start(&builder, 1, &["keyring.json", "nlock"]).await;
    {
        let session = keyring.with_service_that_hangs().await;
        let builder = session.for_gateway(builder.clone());
        refuses_to_start(&builder, 1, &["keyring.json", "3000 ms", "secrets.timeout_ms"]).await;
    }

    // With the keyring unlocked again, the identity is the same. It can then be moved to the file.
    let session = keyring.unlocked().await;
    let mut gateway = session.for_gateway(patient(&builder)).start().await;
    assert_eq!(gateway.endpoint, left.id);
    gateway.interrupt().await;
    let in_file = session.for_gateway(patient(&builder)).set("secrets", "store", r#""file""#);
    let gateway = in_file.start().await;
    assert_eq!(gateway.endpoint, left.id);
    rests_in(&gateway, "file").await;
    assert_eq!(secret_files(&builder), ["secrets.age", "secrets.key"]);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs D-Bus and gnome-keyring"]
async fn a_first_start_without_a_usable_keyring_uses_the_file() {
    let keyring = Keyring::create();
    for (which, session) in [
        ("locked", keyring.locked().await),
        ("no service", keyring.without_service().await),
        ("hangs", keyring.with_service_that_hangs().await),
    ] {
        let began = Instant::now();
        let builder = session.for_gateway(builder("auto"));
        let mut gateway = builder.clone().start().await;
        assert!(began.elapsed() < Duration::from_secs(15), "{which}: {:?}", began.elapsed());
        rests_in(&gateway, "file").await;
        assert_eq!(secret_files(&builder), ["secrets.age", "secrets.key"], "{which}");
        gateway.interrupt().await;
        let warnings = |line: &&String| line.contains("WARN") && line.contains("the keyring");
        assert_eq!(gateway.log().iter().filter(warnings).count(), 1, "{which}: one line says why");

        // The file stays in use, and the keyring is not tried again.
        let id = gateway.endpoint.clone();
        let gateway = gateway.restart().await;
        assert_eq!(gateway.endpoint, id, "{which}");
        assert_eq!(gateway.log().iter().filter(warnings).count(), 0, "{which}");

        let wanted = session.for_gateway(self::builder("keyring"));
        refuses_to_start(&wanted, 1, &["secrets.store", "\"file\""]).await;
        assert!(secret_files(&wanted).is_empty(), "{which}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_start_without_a_session_bus_uses_the_file() {
    let builder = builder("auto");
    let left = LeftKey::write(&builder);
    let mut gateway = builder.clone().start().await;
    assert_eq!(gateway.endpoint, left.id);
    rests_in(&gateway, "file").await;
    assert_eq!(secret_files(&builder), ["secrets.age", "secrets.key"]);
    let says =
        |line: &str| line.contains("secrets.key") && line.contains("Anyone who can read both");
    gateway.log_line(SOON, says).await;
    assert_eq!(gateway.log().iter().filter(|line| says(line)).count(), 1);
    left.is_nowhere(&gateway, &builder.data_dir(), &builder.config_file()).await;
    gateway.sigkill().await;
    let mut gateway = gateway.restart().await;
    assert_eq!(gateway.endpoint, left.id);
    assert!(!gateway.log().iter().any(|line| says(line)), "the warning must appear only once");
    gateway.interrupt().await;

    // If its key is missing, the file is kept and the gateway does not start.
    let (key, aside) = (builder.data_dir().join("secrets.key"), builder.data_dir().join("aside"));
    fs::rename(&key, &aside).unwrap();
    refuses_to_start(&builder, 1, &["secrets.age", "secrets.key_file"]).await;
    fs::rename(&aside, &key).unwrap();
    let gateway = gateway.restart().await;
    assert_eq!(gateway.endpoint, left.id);
}

#[tokio::test(flavor = "multi_thread")]
async fn backup_and_doctor_notice_secrets_that_the_next_start_cannot_open() {
    let mut gateway = builder("file").start().await;
    let (data_dir, backups) = (gateway.data_dir(), tempfile::tempdir().unwrap());
    let fault = async |name: &str| {
        let file = backups.path().join(name);
        let written = gateway.command(&["backup", file.to_str().unwrap(), "--json"]).await.json();
        written["secrets_fault"].as_str().unwrap_or_default().to_owned()
    };
    assert_eq!(fault("sound").await, "");

    let mut sealed = fs::read(data_dir.join("secrets.age")).unwrap();
    *sealed.last_mut().unwrap() ^= 1;
    fs::write(data_dir.join("secrets.age"), sealed).unwrap();
    assert!(fault("damaged").await.contains("damaged"));
    // Its trial writes the file again.
    gateway.command(&["doctor"]).await;
    assert_eq!(fault("written again").await, "");

    let (key, aside) = (data_dir.join("secrets.key"), backups.path().join("key"));
    fs::rename(&key, &aside).unwrap();
    assert!(fault("without key").await.contains("its key is missing"));
    let checked = gateway.command(&["doctor"]).await;
    assert!(checked.stdout.contains("put the key back"), "{}", checked.stdout);

    fs::rename(&aside, &key).unwrap();
    let endpoint = gateway.endpoint.clone();
    gateway.interrupt().await;
    assert_eq!(gateway.restart().await.endpoint, endpoint);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_passphrase_decrypts_the_file_and_is_never_shown() {
    let builder = builder("auto");
    fs::create_dir_all(builder.data_dir()).unwrap();
    let key_file = builder.data_dir().parent().unwrap().join("passphrase");
    fs::write(&key_file, "a marked passphrase\n").unwrap();
    // Deriving a key from a passphrase takes a core one second, and the machine may be busy.
    let builder = builder.set("secrets", "key_file", &format!("{key_file:?}")).set(
        "secrets",
        "timeout_ms",
        "120000",
    );
    let mut gateway = builder.clone().start().await;
    rests_in(&gateway, "file").await;
    assert_eq!(secret_files(&builder), ["secrets.age"]);
    assert!(!gateway.log().iter().any(|line| line.contains("a marked passphrase")));
    for file in files(&builder.data_dir()) {
        let text = String::from_utf8_lossy(&fs::read(&file).unwrap()).into_owned();
        assert!(!text.contains("a marked passphrase"), "{}", file.display());
    }
    gateway.interrupt().await;

    fs::write(&key_file, "another marked passphrase").unwrap();
    let mut child = builder.spawn();
    child.exit(2 * SOON).await;
    assert!(!child.stderr().iter().any(|line| line.contains("marked")), "{:#?}", child.stderr());
    refuses_to_start(&builder, 1, &["secrets.age", "another passphrase"]).await;
    fs::write(&key_file, "a marked passphrase").unwrap();
    let id = gateway.endpoint.clone();
    let mut gateway = gateway.restart().await;
    assert_eq!(gateway.endpoint, id);
    gateway.interrupt().await;

    // A key instead of a path is rejected, and not repeated in the message.
    let slip = builder.set("secrets", "key_file", r#""AGE-SECRET-KEY-1MARKED""#);
    let mut child = slip.spawn();
    assert_eq!(child.exit(2 * SOON).await.code(), Some(2));
    assert!(!child.stderr().iter().any(|line| line.contains("1MARKED")), "{:#?}", child.stderr());
}

#[tokio::test(flavor = "multi_thread")]
async fn the_memory_store_creates_a_new_identity_at_each_start() {
    let builder = builder("memory");
    let mut gateway = builder.clone().start().await;
    rests_in(&gateway, "memory").await;
    assert!(secret_files(&builder).is_empty());
    gateway.log_line(SOON, |line| line.contains("this endpoint id lasts until")).await;
    gateway.interrupt().await;
    let first = gateway.endpoint.clone();
    let gateway = gateway.restart().await;
    assert_ne!(gateway.endpoint, first);
}

/// A private topic with a lost secret is not joined, but stays listed with the reason.
#[tokio::test(flavor = "multi_thread")]
async fn a_topic_with_a_lost_secret_reports_the_failure() {
    let state = r#"nostr_gateway_topic_state{topic="den",state="failed""#;
    let mut gateway = builder("memory").topics(&[]).start().await;
    gateway.command(&["topic", "create", "den", "--private"]).await.assert_success();
    assert_eq!(gateway.metric(state).await, 0);
    gateway.interrupt().await;
    let mut gateway = gateway.restart().await;
    let why = "its secret is no longer in the secret store";
    let topic = gateway.topic_status("den").await;
    assert_eq!((&topic["state"], &topic["reason"]), (&json!("failed"), &json!(why)), "{topic}");
    assert_eq!((&topic["private"], &topic["neighbors"]), (&json!(true), &json!([])), "{topic}");
    assert_eq!(gateway.metric(state).await, 1);
    for command in [&["topic", "list"][..], &["topic", "show", "den"], &["status"]] {
        let output = gateway.command(command).await;
        assert!(output.stdout.contains(&format!("failed: {why}")), "{output:?}");
    }
    // Leaving is the only possible command.
    for command in [&["topic", "sync", "den"][..], &["topic", "invite", "den"]] {
        gateway.command(command).await.assert_fails(1, &["not in the topic"]);
    }
    gateway.command(&["topic", "leave", "den", "--forget-admin-key"]).await.assert_success();
    let topics = gateway.status().await["topics"].clone();
    assert_eq!(topics, json!([]));
    assert_eq!(gateway.try_metric(state).await, None);
    gateway.interrupt().await;
    assert_eq!(gateway.restart().await.status().await["topics"], json!([]));
}

/// Joins a gateway by an invite and waits until a member admits it.
async fn joins(gateway: &Gateway, invite: &str) {
    gateway.command(&["topic", "join", invite]).await.assert_success();
    poll_until("a member lets it in", SOON, async || (epoch(gateway).await > 0).then_some(()))
        .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn secrets_of_a_private_topic_are_never_written_in_clear() {
    let dht = Testnet::on_loopback(DHT_TESTNET).await;
    let builders = [(); 2].map(|()| builder("file").dht(&dht));
    let keys = builders.each_ref().map(LeftKey::write);
    let [a, b] = builders.clone();
    let (a, b) = (a.start().await, b.start().await);
    a.command(&["topic", "create", "den", "--private"]).await.assert_success();
    let first = invite(&a, false).await;
    joins(&b, &first).await;
    let mut all = notes(3, "before");
    publish(&a, &all).await;
    becomes(&b, &all).await;
    // An unused invite, and a mistyped one.
    let unused = invite(&a, true).await;
    let mistyped =
        format!("{}{}", &first[..first.len() - 1], if first.ends_with('q') { 'p' } else { 'q' });
    b.command(&["topic", "join", &mistyped]).await.assert_fails(2, &["mistyped"]);
    a.command(&["topic", "rotate", "den", "--grace", "1s"]).await.assert_success();
    reaches_epoch(&b, 2).await;
    let second = invite(&a, false).await;
    let exported = a.command(&["topic", "export-admin", "den"]).await.stdout.trim().to_owned();
    b.command(&["topic", "import-admin", &exported]).await.assert_success();
    let more = notes(3, "after");
    publish(&b, &more).await;
    all.extend(more);
    becomes(&a, &all).await;

    let mut sought = Sought::default();
    for text in [&first, &unused, &second] {
        sought.epoch(&Invite::parse(text).unwrap());
        sought.text("an invite", text);
    }
    sought.text("a mistyped invite", &mistyped);
    let admin = AdminKey::parse(&exported).unwrap();
    sought.bytes("the admin's key", &admin.key.to_bytes());
    sought.text("the admin's key, as printed", &exported);
    for key in &keys {
        sought.bytes("the endpoint's key", &key.bytes);
    }
    // Public values are found by the same search, which shows that it looks in the right places.
    let (mut open, mut roster) = (Sought::default(), Sought::default());
    open.text("an endpoint id", &a.endpoint);
    roster.bytes("the admin's public key", &admin.topic().admin);
    let mut gateways = [(a, &builders[0]), (b, &builders[1])];
    for (gateway, builder) in &gateways {
        let (data_dir, config) = (builder.data_dir(), builder.config_file());
        let written = written(gateway, &data_dir, &config).await;
        let has = |sought: &Sought, what: &str| {
            let mut places = written.iter().filter(|(place, _)| place.contains(what));
            places.any(|(_, text)| sought.find(text).is_some())
        };
        for what in ["the log", "/status", "/peers"] {
            assert!(has(&open, what), "{what}");
        }
        assert!(has(&roster, "gateway.db"), "the roster is in the database");
        assert!(written.iter().any(|(place, _)| place.ends_with("search.db")));
        assert!(
            gateway.log().iter().any(|line| line.contains("TRACE")),
            "the log must include traces"
        );
        for (place, text) in &written {
            sought.are_not_in(place, text);
        }
    }
    // Checks again after a clean shutdown and a restart.
    for (gateway, _) in &mut gateways {
        assert!(gateway.interrupt().await.success());
    }
    for (gateway, builder) in gateways {
        let gateway = gateway.restart().await;
        assert_eq!(epoch(&gateway).await, 2);
        sought.are_nowhere(&gateway, &builder.data_dir(), &builder.config_file()).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs D-Bus and gnome-keyring"]
async fn the_keyring_holds_the_secrets_of_a_private_topic() {
    let keyring = Keyring::create();
    let dht = Testnet::on_loopback(DHT_TESTNET).await;
    let session = keyring.unlocked().await;
    let builders = [(); 2]
        .map(|()| session.for_gateway(patient(&builder("keyring").dht(&dht))))
        .map(|builder| builder.env("RUST_LOG", "debug"));
    let [a, b] = builders.clone();
    let (mut a, mut b) = (a.start().await, b.start().await);
    let entries = || session.entries("nostr-gateway");
    assert_eq!(entries(), 2, "the identities");
    a.command(&["topic", "create", "den", "--private"]).await.assert_success();
    joins(&b, &invite(&a, false).await).await;
    assert_eq!(entries(), 4);
    let mut all = notes(3, "before");
    publish(&a, &all).await;
    becomes(&b, &all).await;
    a.command(&["topic", "rotate", "den", "--grace", "0s"]).await.assert_success();
    reaches_epoch(&b, 2).await;

    // Both are killed, so only their disks and the keyring are left.
    a.sigkill().await;
    b.sigkill().await;
    let (a, b) = (a.restart().await, b.restart().await);
    for gateway in [&a, &b] {
        rests_in(gateway, "keyring").await;
        assert_eq!(epoch(gateway).await, 2);
        becomes(gateway, &all).await;
    }
    let more = notes(2, "after the crash");
    publish(&b, &more).await;
    all.extend(more);
    becomes(&a, &all).await;
    for builder in &builders {
        assert_eq!(secret_files(builder), ["keyring.json"]);
    }
    let index = |builder: &GatewayBuilder| {
        fs::read_to_string(builder.data_dir().join("keyring.json")).unwrap()
    };
    let mut sought = Sought::default();
    sought.epoch(&Invite::parse(&invite(&a, true).await).unwrap());
    for (gateway, builder) in [(&a, &builders[0]), (&b, &builders[1])] {
        assert!(index(builder).contains("topic/"));
        sought.are_nowhere(gateway, &builder.data_dir(), &builder.config_file()).await;
    }
    sought.are_not_in("the keyring's files", &keyring.files());

    // Leaving a topic deletes its entry.
    b.command(&["topic", "leave", "den"]).await.assert_success();
    assert_eq!(entries(), 3);
    a.command(&["topic", "leave", "den", "--forget-admin-key"]).await.assert_success();
    assert_eq!(entries(), 2, "the identities are left");
    for builder in &builders {
        assert!(!index(builder).contains("topic/"), "{}", index(builder));
    }
}
