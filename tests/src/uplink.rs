//! Connects this process to all of its test networks, through one router.
//!
//! The interfaces of this process must not come and go with each network. iroh closes and reopens its sockets
//! at every such change, and an endpoint dies if its port is taken in that moment, for example by a child
//! process between fork and exec.

use std::{
    fs::File,
    io::Read,
    net::Ipv4Addr,
    process::{Child, Command, Stdio},
    sync::OnceLock,
};

/// Maximum number of test processes with networks. [`crate::Lan`] uses as many further subnets.
const PROCESSES: u32 = 64;

/// A router in a namespace without a name. It ends with this process, because its input does.
pub(crate) struct Uplink {
    /// The second byte of all addresses, which no other running test process has.
    pub second_byte: u8,
    router: Child,
    _lock: File,
}

impl Uplink {
    pub fn get() -> &'static Self {
        static UPLINK: OnceLock<Uplink> = OnceLock::new();
        UPLINK.get_or_init(Self::create)
    }

    fn create() -> Self {
        let take = |number: u32| {
            let path = std::env::temp_dir().join(format!("nostr-gateway-test-network-{number}"));
            let file = File::create(path).ok()?;
            file.try_lock().ok()?;
            Some((64 + number as u8, file))
        };
        let process = std::process::id();
        let mut numbers = (0..PROCESSES).map(|n| (process + n) % PROCESSES);
        let (second_byte, _lock) = numbers.find_map(take).expect("all networks are taken");
        let mut command = Command::new("unshare");
        command.args(["--net", "sh", "-c", "echo; exec cat"]);
        let mut router = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        router.stdout.as_mut().unwrap().read_exact(&mut [0]).expect("the namespace is created");
        let (link, pid) = (format!("ng{process:x}"), router.id());
        let uplink = Self { second_byte, router, _lock };
        let (here, there) = (uplink.address(1), uplink.address(2));
        run(
            Command::new("sh"),
            &format!(
                "ip link add {link} type veth peer name up0 netns {pid}
             ip link set {link} addrgenmode none
             ip addr add {here}/30 dev {link}
             ip link set {link} up"
            ),
        );
        uplink.run(&format!(
            "ip addr add {there}/30 dev up0
             ip link set up0 up
             echo 1 > /proc/sys/net/ipv4/ip_forward
             nft 'add table ip nat; add chain ip nat out {{ type nat hook postrouting priority 100; }}'
             nft add rule ip nat out ip saddr {here} masquerade"
        ));
        uplink.add_route(&format!("10.{second_byte}.0.0/16"));
        uplink
    }

    /// Plugs the router into a switch. Its hosts see this process at `address`.
    pub fn connect(&self, switch: &str, link: &str, address: Ipv4Addr) {
        self.run(&format!(
            "ip link add {link} type veth peer name uplink netns {switch}
             ip -n {switch} link set uplink master br0 up
             ip addr add {address}/24 dev {link}
             ip link set {link} up"
        ));
    }

    /// Makes a subnet behind a host of a switch reachable.
    pub fn route(&self, subnet: &str, via: Ipv4Addr) {
        self.run(&format!("ip route replace {subnet} via {via}"));
        self.add_route(subnet);
    }

    fn add_route(&self, subnet: &str) {
        run(Command::new("sh"), &format!("ip route replace {subnet} via {}", self.address(2)));
    }

    fn address(&self, host: u8) -> Ipv4Addr {
        Ipv4Addr::new(10, self.second_byte, 255, host)
    }

    fn run(&self, script: &str) {
        let mut shell = Command::new("nsenter");
        shell.args(["--net", "--target", &self.router.id().to_string(), "sh"]);
        run(shell, script);
    }
}

fn run(mut shell: Command, script: &str) {
    let output = shell.args(["-ec", script]).output().unwrap();
    assert!(output.status.success(), "{script}: {}", String::from_utf8_lossy(&output.stderr));
}
