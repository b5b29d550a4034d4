//! A desktop session without a screen: a D-Bus session bus with gnome-keyring as the Secret Service, both
//! with a temporary home directory.

use std::{
    fs,
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
    process::Command,
    time::Duration,
};

use tempfile::TempDir;

use crate::{Child, GatewayBuilder};

const START: Duration = Duration::from_secs(60);

const PASSWORD: &str = "the password of nobody";

/// The home directory with the keyring's files, which persists between sessions.
pub struct Keyring {
    home: TempDir,
}

/// A session bus. Dropping it ends all programs on it.
pub struct SessionBus {
    address: String,
    _runtime: TempDir,
    _bus: Child,
    _daemon: Option<Child>,
}

impl Keyring {
    /// Creates an empty home directory. Sessions need D-Bus and gnome-keyring.
    pub fn create() -> Self {
        Self { home: TempDir::with_prefix("nostr-gateway-keyring-").unwrap() }
    }

    /// Starts a session with an unlocked keyring, which is created on first use.
    pub async fn unlocked(&self) -> SessionBus {
        let mut bus = self.bus("").await;
        let mut daemon = self.daemon(&bus, &["--unlock"]);
        daemon.end_input(PASSWORD).await;
        bus.wait_for_service().await;
        bus._daemon = Some(daemon);
        bus
    }

    /// Starts a session as after a login without a password: the keyring is locked, its prompts unanswered.
    pub async fn locked(&self) -> SessionBus {
        let mut bus = self.bus("").await;
        let daemon = self.daemon(&bus, &[]);
        bus.wait_for_service().await;
        bus._daemon = Some(daemon);
        bus
    }

    /// Starts a session bus without a keyring.
    pub async fn without_service(&self) -> SessionBus {
        self.bus("").await
    }

    /// Starts a session bus whose Secret Service never answers.
    pub async fn with_service_that_hangs(&self) -> SessionBus {
        self.bus("org.freedesktop.secrets").await
    }

    /// All files of the keyring, as bytes.
    pub fn files(&self) -> Vec<u8> {
        let folder = self.home.path().join(".local/share/keyrings");
        let files = fs::read_dir(folder).into_iter().flatten().map(|file| file.unwrap().path());
        files.flat_map(|file| fs::read(file).unwrap()).collect()
    }

    /// Starts a bus that can activate no service except `hanging`, which never answers.
    async fn bus(&self, hanging: &str) -> SessionBus {
        let runtime = TempDir::with_prefix("ngk").unwrap();
        fs::set_permissions(runtime.path(), fs::Permissions::from_mode(0o700)).unwrap();
        let services = runtime.path().join("services");
        fs::create_dir(&services).unwrap();
        if !hanging.is_empty() {
            let service = format!("[D-BUS Service]\nName={hanging}\nExec=/bin/sleep 300\n");
            fs::write(services.join("hanging.service"), service).unwrap();
        }
        let socket = runtime.path().join("bus");
        let address = format!("unix:path={}", socket.display());
        let config = runtime.path().join("bus.conf");
        let text = format!(
            "<busconfig><type>session</type><listen>{address}</listen>\
             <servicedir>{}</servicedir><auth>EXTERNAL</auth>\
             <policy context=\"default\"><allow send_destination=\"*\" eavesdrop=\"true\"/>\
             <allow eavesdrop=\"true\"/><allow own=\"*\"/></policy></busconfig>",
            services.display()
        );
        fs::write(&config, text).unwrap();
        let mut command = Command::new("dbus-daemon");
        command.args(["--nofork", "--nopidfile", "--print-address"]);
        command.arg(format!("--config-file={}", config.display()));
        let bus = Child::spawn("dbus-daemon", command);
        let address = bus.stdout_line(START, |line| line.starts_with("unix:")).await;
        SessionBus { address, _runtime: runtime, _bus: bus, _daemon: None }
    }

    fn daemon(&self, bus: &SessionBus, arguments: &[&str]) -> Child {
        let mut command = Command::new("gnome-keyring-daemon");
        command.args(["--foreground", "--components=secrets"]).args(arguments);
        self.environment(bus, |name, value| {
            command.env(name, value);
        });
        Child::spawn("gnome-keyring-daemon", command)
    }

    fn environment(&self, bus: &SessionBus, mut set: impl FnMut(&str, &Path)) {
        let home = self.home.path();
        set("HOME", home);
        set("XDG_DATA_HOME", &home.join(".local/share"));
        set("XDG_CONFIG_HOME", &home.join(".config"));
        set("XDG_CACHE_HOME", &home.join(".cache"));
        set("XDG_RUNTIME_DIR", bus._runtime.path());
        set("DBUS_SESSION_BUS_ADDRESS", &PathBuf::from(&bus.address));
    }
}

impl SessionBus {
    /// Configures a gateway to use this session.
    pub fn for_gateway(&self, builder: GatewayBuilder) -> GatewayBuilder {
        builder.env("DBUS_SESSION_BUS_ADDRESS", &self.address)
    }

    /// Number of Secret Service entries of `service`, locked or unlocked.
    pub fn entries(&self, service: &str) -> usize {
        let output = Command::new("dbus-send")
            .args(["--session", "--print-reply", "--dest=org.freedesktop.secrets"])
            .args(["/org/freedesktop/secrets", "org.freedesktop.Secret.Service.SearchItems"])
            .arg(format!("dict:string:string:service,{service}"))
            .env("DBUS_SESSION_BUS_ADDRESS", &self.address)
            .output()
            .expect("dbus-send comes with dbus-daemon");
        assert!(output.status.success(), "{output:?}");
        String::from_utf8_lossy(&output.stdout).matches("object path").count()
    }

    async fn wait_for_service(&self) {
        crate::poll_until("the Secret Service is on the bus", START, async || {
            let output = Command::new("dbus-send")
                .args(["--session", "--print-reply", "--dest=org.freedesktop.DBus", "/"])
                .args(["org.freedesktop.DBus.NameHasOwner", "string:org.freedesktop.secrets"])
                .env("DBUS_SESSION_BUS_ADDRESS", &self.address)
                .output()
                .expect("dbus-send comes with dbus-daemon");
            String::from_utf8_lossy(&output.stdout).contains("boolean true").then_some(())
        })
        .await;
    }
}
