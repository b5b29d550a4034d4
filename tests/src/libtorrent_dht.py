"""Runs a private DHT of libtorrent nodes, which most of the Mainline DHT consists of. Usage: ADDRESS"""

import signal
import sys
import time

import libtorrent

NODES = [(sys.argv[1], 30_000 + number) for number in range(16)]
SETTINGS = {
    "dht_bootstrap_nodes": "",
    "enable_lsd": False,
    "enable_natpmp": False,
    "enable_upnp": False,
    "alert_mask": 0,
    # All nodes have one private address, and each gets the requests that thousands would share.
    "dht_enforce_node_id": False,
    "dht_ignore_dark_internet": False,
    "dht_restrict_routing_ips": False,
    "dht_restrict_search_ips": False,
    "dht_block_ratelimit": 1_000_000,
    "dht_upload_rate_limit": 100_000_000,
    "dht_max_dht_items": 1_000_000,
}

sessions = [libtorrent.session({**SETTINGS, "listen_interfaces": f"{host}:{port}"}) for host, port in NODES]
while not all(session.is_dht_running() for session in sessions):
    time.sleep(0.05)
for session, own in zip(sessions, NODES):
    for node in NODES:
        if node != own:
            session.add_dht_node(node)
time.sleep(1)
print("bootstrap " + ",".join(f"{host}:{port}" for host, port in NODES), "ready", sep="\n", flush=True)
signal.pause()
