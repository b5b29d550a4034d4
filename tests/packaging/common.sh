# shellcheck shell=bash
# What the tests of installed gateways share. They use the programs that `cargo test --workspace --no-run`
# has built in CARGO_TARGET_DIR, and keep downloads in a folder beside them.
set -euo pipefail
script=$(realpath "$0")
cd "$(dirname "$script")/../.."
target=$(realpath "${CARGO_TARGET_DIR:-target}")
built=$target/debug
cache=$target/packaging
mkdir -p "$cache"

say() { echo "[$SECONDS s] $*"; }
fail() { echo "${script##*/}: $*" >&2; exit 1; }
client() { tests/packaging/client.py "$@"; }

[ -x "$built/nostr-gateway-under-test" ] || fail "build first: cargo test --workspace --no-run"

# eventually COMMAND...: repeats a command until it succeeds. The last attempt shows its output.
eventually() {
  local end=$((SECONDS + 180))
  until "$@" >/dev/null 2>&1; do
    [ $SECONDS -lt $end ] || { "$@" || fail "gave up waiting for: $*"; }
    sleep 0.5
  done
}

# prints TEXT COMMAND...: the command succeeds, and its output has the text.
prints() {
  local output
  output=$("${@:2}" 2>&1) && [[ $output == *"$1"* ]] && return
  echo "expected success and \"$1\" of ${*:2}: $output" >&2
  return 1
}

# refuses TEXT COMMAND...: the command fails, and its output has the text.
refuses() {
  local output
  ! output=$("${@:2}" 2>&1) && [[ $output == *"$1"* ]] && return
  echo "expected a failure and \"$1\" of ${*:2}: $output" >&2
  return 1
}

# Makes $base, a minimal Debian with systemd, unless it is there.
base=$cache/debian-1.tar
make_base() (
  # Tests that run side by side make it once.
  exec 8>"$base.lock"
  flock 8
  [ ! -e "$base" ] || return 0
  local root=$cache/debian.part
  rm -rf "$root"
  unshare --mount debootstrap --variant=minbase \
    --include=busybox,ca-certificates,dbus-user-session,libpam-systemd,systemd-sysv,dbus \
    bookworm "$root" >"$cache/debootstrap.log" || fail "$(tail "$cache/debootstrap.log")"
  rm -rf "$root"/var/cache/apt/archives/*.deb "$root"/var/lib/apt/lists/*
  # Containers have no network here, and what the Dockerfile installs is there already.
  : >"$root/etc/apt/sources.list"
  tar --directory "$root" --create --file "$root.tar" .
  mv "$root.tar" "$base"
  rm -rf "$root"
  say "made a minimal Debian"
)

# unpack FOLDER PACKAGE...: unpacks Debian packages, whose installation would start services on this machine.
unpack() {
  [ ! -e "$1" ] || return 0
  rm -rf "$1.part"
  mkdir "$1.part"
  (
    cd "$1.part"
    flock "$target/apt.lock" apt-get update -qq
    apt-get download -qq -o APT::Sandbox::User=root "${@:2}"
    for package in *.deb; do dpkg-deb --extract "$package" . && rm "$package"; done
  )
  mv "$1.part" "$1"
}

# Runs this script again, with the argument "isolated" and the folder $work, in namespaces of its own: with no
# network, and with processes, mounts and control groups that end with it.
isolate() {
  [ "$(id -u)" = 0 ] || fail "this needs root"
  work=$(mktemp -d)
  export work
  trap 'leave "${!-}"' EXIT
  # shellcheck disable=SC2016 # The inner shell expands them.
  unshare --net --pid --fork --kill-child --mount-proc sh -ec '
    ip link set lo up
    mount -t tmpfs tmpfs /run
    exec "$0" isolated' "$script" &
  wait $!
  exit
}

# The name of this run's control groups.
cgroup() { echo "nostr-gateway-test-${work##*.}"; }

# leave PID: ends the isolated run and removes what it left.
leave() {
  if [ -n "$1" ] && [ -n "$(jobs -rp)" ]; then kill -KILL "$1"; sleep 2; fi
  rm -rf "$work"
  find /sys/fs/cgroup -depth -type d -path "*/$(cgroup)*" -delete 2>/dev/null || :
}
