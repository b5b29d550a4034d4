# shellcheck shell=bash
# The shell in which `run` runs a guide, and what the guide's `test:` comments can use.
export EXAMPLE_NPUB=npub10elfcs4fr0l0r8af98jlmgdh9c8tcxjvz9qkw038js35mp4dma8qzvjptg
export OTHER_NPUB=npub1lycg5qvjtrp3qjf5f7zl382j9x6nrjz9sdhenvyxq8c3808qxmus6gq266
export REPOSITORY=/run/guide/repository

# These sign with the example key, or after `AS=other` with the other one. After `FROM=elsewhere` they connect from the
# other machine.
#   publish URL TEXT [KIND] [TAGS_JSON]    prints the id
#   received URL TEXT                      waits until the relay serves an event whose content has the text
#   absent URL TEXT                        the relay serves no such event, or refuses the query
publish() { reader publish "$@"; }
received() { reader received "$@"; }
absent() { reader absent "$@"; }
reader() {
  PYTHONPATH=$REPOSITORY/tests/packaging ${FROM:+ip netns exec "$FROM"} \
    /usr/bin/python3 -B $REPOSITORY/tests/guides/reader.py "$@"
}

# eventually COMMAND...: repeats a command until it succeeds, for up to a minute.
eventually() {
  local deadline=$((SECONDS + 60))
  while [ $SECONDS -lt $deadline ]; do
    if "$@" 2>/dev/null; then return 0; fi
    sleep 0.5
  done
  "$@"
}

# set_settings KEY VALUE...: the settings of a gateway that a guide begins with.
set_settings() {
  while [ $# -gt 0 ]; do
    nostr-gateway config set "$1" "$2"
    shift 2
  done
}

# Ctrl-C in the terminal of each gateway that the guide has started.
stop_gateways() {
  local pid
  while read -r pid; do
    kill -INT "$pid" 2>/dev/null || continue
    eventually test ! -e "/proc/$pid"
  done </run/guide/gateways/pids
  : >/run/guide/gateways/pids
}

start_example_relay() {
  GATEWAY_PIDS=/dev/null ip netns exec elsewhere \
    nostr-gateway --config $REPOSITORY/tests/guides/relay.toml --data-dir /run/guide/relay run
  mv /run/guide/gateways/*.log /run/guide/relay.log
  publish wss://relay.example.org "Hello from relay.example.org"
  AS=other publish wss://relay.example.org "A note about #nostr" 1 '[["t","nostr"]]'
}

set -e
: >/run/guide/gateways/pids
echo 0 >/run/guide/line
start_example_relay >/dev/null

# Records the line that runs, for the report of a failure or of the time limit.
trace() {
  [[ ${BASH_SOURCE[1]} == /run/guide/commands && $1 != "$(</run/guide/line)" ]] || return 0
  echo "$1" >/run/guide/line
  echo "[line $1] $BASH_COMMAND" >&9
}
exec 9>&2
set -T
trap 'trace $LINENO' DEBUG
# An exit code of 0 is not enough: `exit`, or a here-document without its end, would skip the rest.
printf '\n%s\n' ': >/run/guide/passed' >>/run/guide/commands
# shellcheck disable=SC1091 # It is made from the guide.
source /run/guide/commands
