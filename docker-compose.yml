# Two gateways that find one another without any public network. `docker compose up --build`, then
# publish on ws://127.0.0.1:4869/topic/global and watch ws://127.0.0.1:4879/topic/global.
# Grafana is at http://127.0.0.1:3000. For a single gateway in the public network, see docs/reference/install.md.

# What both gateways are told. The same block starts the gateways of the end-to-end scenario.
x-gateway-environment: &gateway-environment
  NOSTR_GATEWAY_RELAY__LISTEN: '0.0.0.0:4869'
  # The ports are published on the host's loopback alone, see below.
  NOSTR_GATEWAY_ACCESS__READ: 'open'
  NOSTR_GATEWAY_ACCESS__WRITE: 'open'
  NOSTR_GATEWAY_ACCESS__OPEN_DRAFTS: 'true'
  NOSTR_GATEWAY_ENDPOINT__BIND: '0.0.0.0:4868'
  NOSTR_GATEWAY_ENDPOINT__IROH_RELAYS: 'http://172.30.77.4:3340'
  NOSTR_GATEWAY_ENDPOINT__PKARR_RELAY: 'http://172.30.77.3:8080'
  NOSTR_GATEWAY_DISCOVERY__DHT_BOOTSTRAP: '["172.30.77.2:6881","172.30.77.2:25401"]'
  NOSTR_GATEWAY_DISCOVERY__DHT_PRIVATE_ADDRESSES: 'true'
  NOSTR_GATEWAY_DISCOVERY__MDNS: 'false'
  NOSTR_GATEWAY_TOPICS__JOIN: '["global","announcements"]'

x-gateway: &gateway
  build:
    context: .
    dockerfile: config/docker/Dockerfile
    target: gateway
  image: nostr-gateway:local
  environment:
    <<: *gateway-environment
    # For Prometheus. This port is not published.
    NOSTR_GATEWAY_ADMIN__LISTEN: '0.0.0.0:4870'
    NOSTR_GATEWAY_ADMIN__HOSTS: '["gateway-a","gateway-b"]'
  read_only: true
  cap_drop: ['ALL']
  restart: unless-stopped
  # A drain has a deadline of its own; this is beyond it.
  stop_grace_period: 20s
  depends_on:
    - dht
    - pkarr
    - iroh-relay

services:
  # A private Mainline DHT. The names are those that programs without a setting for bootstrap nodes
  # start from, the pkarr relay among them.
  dht:
    build:
      context: .
      dockerfile: config/docker/Dockerfile
      target: dht
    image: nostr-gateway-dht:local
    command: ['--bind', '172.30.77.2']
    restart: unless-stopped
    networks:
      swarm:
        ipv4_address: 172.30.77.2
        aliases:
          - router.bittorrent.com
          - dht.transmissionbt.com
          - dht.libtorrent.org
          - relay.pkarr.org

  pkarr:
    build:
      context: .
      dockerfile: config/docker/Dockerfile
      target: pkarr
    image: nostr-gateway-pkarr:local
    restart: unless-stopped
    depends_on:
      - dht
    ports:
      - '127.0.0.1:${PKARR_PORT:-4888}:8080'
    volumes:
      - ./config/pkarr-relay.toml:/etc/pkarr-relay.toml:ro,z
      - pkarr-cache:/var/lib/pkarr-relay
    networks:
      clients: {}
      swarm:
        ipv4_address: 172.30.77.3

  # Replaces the public iroh relays.
  iroh-relay:
    build:
      context: .
      dockerfile: config/docker/Dockerfile
      target: iroh-relay
    image: nostr-gateway-iroh-relay:local
    read_only: true
    cap_drop: ['ALL']
    restart: unless-stopped
    volumes:
      - ./config/iroh-relay.toml:/etc/iroh-relay.toml:ro,z
    networks:
      swarm:
        ipv4_address: 172.30.77.4

  gateway-a:
    <<: *gateway
    ports:
      - '127.0.0.1:${GATEWAY_A_PORT:-4869}:4869'
    volumes:
      - gateway-a:/var/lib/nostr-gateway
      - gateway-a-config:/etc/nostr-gateway
    networks:
      clients: {}
      swarm:
        ipv4_address: 172.30.77.10

  gateway-b:
    <<: *gateway
    ports:
      - '127.0.0.1:${GATEWAY_B_PORT:-4879}:4869'
    volumes:
      - gateway-b:/var/lib/nostr-gateway
      - gateway-b-config:/etc/nostr-gateway
    networks:
      clients: {}
      swarm:
        ipv4_address: 172.30.77.11

  prometheus:
    image: docker.io/prom/prometheus:v3.5.0
    restart: unless-stopped
    ports:
      - '127.0.0.1:${PROMETHEUS_PORT:-9090}:9090'
    volumes:
      - ./config/prometheus:/etc/prometheus:ro,z
      - prometheus:/prometheus
    healthcheck:
      test: ['CMD', 'wget', '-qO', '-', 'http://127.0.0.1:9090/-/ready']
      interval: 3s
      start_period: 1m
    networks:
      clients: {}

  grafana:
    image: docker.io/grafana/grafana:11.6.0
    restart: unless-stopped
    depends_on:
      - prometheus
    environment:
      # Visitors can only look, and there is no login.
      GF_AUTH_ANONYMOUS_ENABLED: 'true'
      GF_AUTH_BASIC_ENABLED: 'false'
      GF_AUTH_DISABLE_LOGIN_FORM: 'true'
      GF_DASHBOARDS_DEFAULT_HOME_DASHBOARD_PATH: '/etc/grafana/dashboards/nostr-gateway.json'
      GF_ANALYTICS_REPORTING_ENABLED: 'false'
      GF_ANALYTICS_CHECK_FOR_UPDATES: 'false'
      GF_ANALYTICS_CHECK_FOR_PLUGIN_UPDATES: 'false'
    ports:
      - '127.0.0.1:${GRAFANA_PORT:-3000}:3000'
    volumes:
      - ./config/grafana/provisioning:/etc/grafana/provisioning:ro,z
      - ./config/grafana/dashboards:/etc/grafana/dashboards:ro,z
    healthcheck:
      test: ['CMD', 'wget', '-qO', '-', 'http://127.0.0.1:3000/api/health']
      interval: 3s
      start_period: 2m
    networks:
      clients: {}

networks:
  # No way out: the DHT and the gossip of the gateways stay in here.
  swarm:
    internal: true
    ipam:
      config:
        - subnet: 172.30.77.0/24
  # Ports are published through this one; Docker does not publish those of an internal network.
  clients: {}

volumes:
  pkarr-cache:
  prometheus:
  gateway-a:
  gateway-a-config:
  gateway-b:
  gateway-b-config:
