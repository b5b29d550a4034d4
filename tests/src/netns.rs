//! Test networks made of Linux network namespaces: a switch with hosts, isolated from everything else.

use std::{
    fs,
    io::Write as _,
    net::Ipv4Addr,
    path::{Path, PathBuf},
    process::{Command, Stdio},
    sync::atomic::{AtomicU8, Ordering},
};

use crate::uplink::Uplink;

/// Host names of the bootstrap nodes that are built into DHT clients.
pub const PUBLIC_BOOTSTRAP: [&str; 4] =
    ["router.bittorrent.com", "dht.transmissionbt.com", "dht.libtorrent.org", "relay.pkarr.org"];

static NETWORKS: AtomicU8 = AtomicU8::new(0);

/// A switch with this process as a host on it (address `.254`). Dropping it removes everything.
pub struct Network {
    pub(crate) prefix: String,
    subnet: [u8; 3],
    switch: String,
}

/// A host on the switch, or one with only a loopback interface.
pub struct Namespace {
    pub(crate) name: String,
    address: Ipv4Addr,
}

/// The packets of a host. Their bytes include the IP headers.
pub struct Traffic {
    pub packets: u64,
    pub bytes: u64,
}

impl Network {
    /// Creates a network for a measurement. If that is impossible here, reports why and returns `None`.
    pub fn available(measurement: &str) -> Option<Self> {
        let Some(missing) = missing_requirement() else { return Some(Self::create()) };
        crate::report(&format!("{measurement} cannot be measured: {missing}"));
        None
    }

    /// Creates a network. Needs root, `ip` and `nft`.
    pub fn create() -> Self {
        assert_eq!(missing_requirement(), None, "cannot create a network");
        let count = NETWORKS.fetch_add(1, Ordering::Relaxed);
        let process = std::process::id();
        // Interface names have at most 15 characters.
        let prefix = format!("ng{:x}n{count}", process & 0xf_ffff);
        let subnet = [10, Uplink::get().second_byte, count];
        let network = Self { switch: format!("{prefix}-sw"), prefix, subnet };
        ip(&["netns", "add", &network.switch]);
        ip(&["-n", &network.switch, "link", "add", "br0", "type", "bridge"]);
        // Flood multicast to all ports, as a plain switch does: mDNS needs it.
        ip(&["-n", &network.switch, "link", "set", "br0", "type", "bridge", "mcast_snooping", "0"]);
        ip(&["-n", &network.switch, "link", "set", "br0", "up"]);
        // This process is a host, too, so that its clients can reach the gateways.
        Uplink::get().connect(&network.switch, &network.prefix, network.host(254));
        network
    }

    /// The address of the host with this number.
    pub fn host(&self, number: u8) -> Ipv4Addr {
        let [a, b, c] = self.subnet;
        Ipv4Addr::new(a, b, c, number)
    }

    /// The first three octets of all addresses, with a trailing dot.
    pub fn address_prefix(&self) -> String {
        let [a, b, c] = self.subnet;
        format!("{a}.{b}.{c}.")
    }

    /// Adds a host on which the public bootstrap names of the DHT resolve to host `dht`.
    pub fn add(&self, label: &str, number: u8, dht: u8) -> Namespace {
        let namespace = self.add_host(label, self.host(number), self.host(dht));
        let port = format!("{}p{number}", self.prefix);
        let (name, switch) = (namespace.name.as_str(), self.switch.as_str());
        ip(&[
            "-n", switch, "link", "add", &port, "type", "veth", "peer", "name", "eth0", "netns",
            name,
        ]);
        ip(&["-n", switch, "link", "set", &port, "master", "br0", "up"]);
        ip(&["-n", name, "addr", "add", &format!("{}/24", namespace.address), "dev", "eth0"]);
        ip(&["-n", name, "link", "set", "eth0", "up"]);
        // No host has this address. Without a default route, sockets have no source address.
        ip(&["-n", name, "route", "add", "default", "via", &self.host(253).to_string()]);
        namespace
    }

    /// Disconnects a host's cable, or connects it again.
    pub fn set_link_down(&self, host: &Namespace, out: bool) {
        let port = format!("{}p{}", self.prefix, host.address.octets()[3]);
        let state = if out { "down" } else { "up" };
        ip(&["-n", &self.switch, "link", "set", &port, state]);
    }

    /// Drops this percentage of the UDP datagrams that arrive at a host; 0 stops that.
    pub fn set_packet_loss(&self, host: &Namespace, percent: u8) {
        let rule = format!("meta l4proto udp numgen random mod 100 < {percent} drop");
        host.filter("loss", "input", if percent == 0 { "" } else { &rule });
    }

    /// Blocks the traffic between two hosts. Both still reach all others.
    pub fn partition(&self, one: &Namespace, other: &Namespace) {
        for (here, there) in [(one, other), (other, one)] {
            let address = format!("{}/32", there.address);
            ip(&["-n", &here.name, "route", "add", "blackhole", &address]);
        }
    }

    /// Undoes [`Self::partition`].
    pub fn heal(&self, one: &Namespace, other: &Namespace) {
        for (here, there) in [(one, other), (other, one)] {
            let address = format!("{}/32", there.address);
            ip(&["-n", &here.name, "route", "del", "blackhole", &address]);
        }
    }

    /// Adds a host with only a loopback interface.
    pub fn add_isolated(&self, label: &str) -> Namespace {
        self.add_host(label, Ipv4Addr::LOCALHOST, Ipv4Addr::LOCALHOST)
    }

    pub(crate) fn add_host(&self, label: &str, address: Ipv4Addr, dht: Ipv4Addr) -> Namespace {
        let name = format!("{}-{label}", self.prefix);
        let namespace = Namespace { name, address };
        let etc = namespace.etc();
        fs::create_dir_all(&etc).unwrap();
        let hosts = format!("127.0.0.1 localhost\n{dht} {}\n", PUBLIC_BOOTSTRAP.join(" "));
        fs::write(etc.join("hosts"), hosts).unwrap();
        // No DNS server runs there, so lookups of other names fail immediately.
        fs::write(etc.join("resolv.conf"), "nameserver 127.0.0.1\n").unwrap();
        ip(&["netns", "add", &namespace.name]);
        ip(&["-n", &namespace.name, "link", "set", "lo", "up"]);
        namespace
    }
}

impl Drop for Network {
    fn drop(&mut self) {
        // The veth pairs are deleted with their namespace, and each host by its own `Drop`.
        remove_namespace(&self.switch);
    }
}

impl Namespace {
    pub fn address(&self) -> Ipv4Addr {
        self.address
    }

    /// A command that runs in this namespace. Signals reach the program itself.
    pub fn command(&self, program: &Path) -> Command {
        let mut command = Command::new("ip");
        command.args(["netns", "exec", &self.name]).arg(program);
        command
    }

    /// Blocks mDNS on this host, or allows it again.
    pub fn without_mdns(&self, without: bool) {
        let rule = if without { "udp dport 5353 drop" } else { "" };
        self.filter("mdns-in", "input", rule);
        self.filter("mdns-out", "output", rule);
    }

    /// Blocks all UDP traffic of this host, or allows it again. TCP still works, so scenarios can watch.
    pub fn block_udp(&self, out: bool) {
        let rule = if out { "meta l4proto udp drop" } else { "" };
        self.filter("cut-in", "input", rule);
        self.filter("cut-out", "output", rule);
    }

    /// Lets this host only answer another one over UDP, as if that one were behind a firewall.
    pub fn never_dials(&self, other: Ipv4Addr) {
        self.filter(
            "dials",
            "output",
            &format!("ip daddr {other} meta l4proto udp ct state new drop"),
        );
    }

    /// Creates a packet filter table with one rule, replacing an earlier table of this name.
    pub fn filter(&self, table: &str, hook: &str, rule: &str) {
        let rules = format!(
            "table inet {table}\ndelete table inet {table}\ntable inet {table} {{\nchain c {{\n\
             type filter hook {hook} priority 0;\n{rule}\n}}\n}}\n"
        );
        self.nft(&rules);
    }

    /// Starts counting this host's traffic with peers, the DHT and the iroh relay, in both directions.
    pub fn count_traffic(&self) {
        let chain = |hook: &str| {
            format!(
                "chain {hook} {{ type filter hook {hook} priority 0; meta l4proto udp counter name wire; \
                 tcp sport 3340 counter name wire; tcp dport 3340 counter name wire; }}"
            )
        };
        self.nft(&format!(
            "table inet wire {{ counter wire {{ }}\n{}\n{}\n}}\n",
            chain("input"),
            chain("output")
        ));
    }

    /// What was counted since [`Self::count_traffic`].
    pub fn traffic(&self) -> Traffic {
        let output = self.command(Path::new("nft")).args(["list", "counters"]).output().unwrap();
        let text = String::from_utf8(output.stdout).unwrap();
        let number_after = |name: &str| {
            let word = text.split_whitespace().skip_while(|word| *word != name).nth(1);
            word.unwrap_or_else(|| panic!("no counter: {text}")).parse().unwrap()
        };
        Traffic { packets: number_after("packets"), bytes: number_after("bytes") }
    }

    /// Applies nftables rules.
    pub fn nft(&self, rules: &str) {
        let mut command = self.command(Path::new("nft"));
        command.args(["-f", "-"]).stdin(Stdio::piped()).stderr(Stdio::piped());
        let mut nft = command.spawn().unwrap();
        nft.stdin.take().unwrap().write_all(rules.as_bytes()).unwrap();
        let output = nft.wait_with_output().unwrap();
        assert!(output.status.success(), "{rules}: {}", String::from_utf8_lossy(&output.stderr));
    }

    fn etc(&self) -> PathBuf {
        Path::new("/etc/netns").join(&self.name)
    }
}

impl Drop for Namespace {
    fn drop(&mut self) {
        // The kernel would remove it later, while a new host may need its name on the switch.
        let _ = Command::new("ip").args(["-n", &self.name, "link", "del", "eth0"]).output();
        remove_namespace(&self.name);
        let _ = fs::remove_dir_all(self.etc());
    }
}

fn remove_namespace(name: &str) {
    // This also runs while a failed test unwinds: a second panic would hide the first.
    let _ = Command::new("ip").args(["netns", "del", name]).output();
}

pub(crate) fn ip(arguments: &[&str]) {
    let output = Command::new("ip").args(arguments).output().unwrap();
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "ip {}: {errors}", arguments.join(" "));
}

fn missing_requirement() -> Option<&'static str> {
    match Command::new("ip").args(["netns", "list"]).output() {
        Err(_) => Some("the command ip is missing"),
        Ok(_) if !is_root() => Some("network namespaces need root"),
        Ok(_) if Command::new("nft").arg("--version").output().is_err() => {
            Some("the command nft is missing")
        }
        Ok(_) => None,
    }
}

/// Whether the effective user id is 0, according to `/proc`.
fn is_root() -> bool {
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    status
        .lines()
        .find_map(|line| line.strip_prefix("Uid:"))
        .and_then(|ids| ids.split_whitespace().nth(1))
        == Some("0")
}
