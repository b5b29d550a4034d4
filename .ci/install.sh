# shellcheck shell=bash
# Installs what the steps of .ci/run need and the machine lacks.

# need COMMAND PACKAGE: installs a Debian package when the command is missing.
need() {
  command -v "$1" >/dev/null || install_package "$2"
}

# install_package PACKAGE
updated=
install_package() {
  { [ "$(id -u)" = 0 ] && command -v apt-get >/dev/null; } || fail "the Debian package $1 is missing"
  # Steps that run side by side take turns.
  mkdir -p "$CARGO_TARGET_DIR"
  local apt=(flock "$CARGO_TARGET_DIR/apt.lock" apt-get)
  if [ -z "$updated" ]; then "${apt[@]}" update -qq; updated=yes; fi
  DEBIAN_FRONTEND=noninteractive "${apt[@]}" install -y -qq --no-install-recommends "$1" >/dev/null
}

need_npm_and_pip() {
  need node nodejs
  need npm npm
  # Debian's Python comes without what makes a virtual environment.
  python3 -c 'import ensurepip, venv' 2>/dev/null || install_package python3-venv
}

need_nextest() {
  need /usr/bin/time time
  cargo nextest show-config version --config-file .ci/nextest.toml >/dev/null 2>&1 \
    || env --unset CARGO_TARGET_DIR cargo install --locked --debug --force cargo-nextest@0.9.155
}

need_std_source() {
  if [ -x "$CI_CLONE/../shared/wasm-std/setup" ]; then
    timeout 5m "$CI_CLONE/../shared/wasm-std/setup" || echo "the standard library's source cannot be installed"
  fi
}

need_for_packaging() {
  need ip iproute2
  need pgrep procps
  /usr/bin/python3 -c 'import websocket' 2>/dev/null || install_package python3-websocket
}

need_for_tests() {
  need ip iproute2
  need nft nftables
  need dbus-daemon dbus
  need dbus-send dbus
  need gnome-keyring-daemon gnome-keyring
  need node nodejs
  # A clock that is wrong, for one process.
  need faketime faketime
  /usr/bin/python3 -c 'import libtorrent' 2>/dev/null || install_package python3-libtorrent
  # A terminal for the demo.
  need script bsdutils
  # Records writes, and lets them fail.
  need strace strace
  # The reverse proxy of the docs, and the commands that `import` recommends.
  need nginx nginx-light
  need openssl openssl
  need sqlite3 sqlite3
  need unzip unzip
  # A SOCKS proxy, and an ACME server.
  need microsocks microsocks
  need pebble pebble
  # Checks the alert rules and the dashboard. Its package starts a server, which is not needed.
  if ! command -v promtool >/dev/null; then
    need promtool prometheus
    service prometheus stop >/dev/null
    update-rc.d prometheus disable
  fi
}
