# shellcheck shell=bash
# Runs the steps of .ci/run: in the mirror of the clone, side by side, and with a record of their output and times.

cache=${XDG_CACHE_HOME:-$HOME/.cache}/nostr-gateway
mirror=$cache/ci-mirror
export CARGO_TARGET_DIR=${CI_TARGET:-$cache/ci-target}
export CARGO_TERM_COLOR=${CARGO_TERM_COLOR:-never}
export CI_RESULTS=$cache/ci-results
# How long the processes of a run that has ended may take to clean up.
cleanup_seconds=20

fail() { echo "CI failed: $1" >&2; exit 1; }

# Waits for other runs, and makes the mirror equal to this clone.
prepare() {
  git rev-parse --git-dir >/dev/null || fail "it needs a Git repository; run git init"
  # In a hook of Git, these would lead from the mirror back to the clone.
  unset GIT_DIR GIT_INDEX_FILE GIT_WORK_TREE
  need python3 python3
  need pkill procps
  mkdir -p "$cache" "$CARGO_TARGET_DIR"
  exec 9>"$cache/ci.lock"
  flock --nonblock 9 || { echo "waiting for another .ci/run; the files are copied when it has ended"; flock 9; }

  # Cargo would take a build from the future for newer than any change.
  local future
  future=$(find "$CARGO_TARGET_DIR" -maxdepth 6 -name invoked.timestamp -newermt now -print -quit)
  [ -z "$future" ] || fail "$future is newer than the clock; set the clock, or delete $CARGO_TARGET_DIR"

  python3 -B .ci/mirror.py . "$mirror"
  # Tools ask Git for the files, and must not find a repository around the cache.
  git init --quiet "$mirror"
  rm -rf "$CI_RESULTS"
  mkdir "$CI_RESULTS"

  CI_TARGET=$(realpath "$CARGO_TARGET_DIR")
  export CI_TARGET CI_CLONE=$PWD
  # Cargo's default depends on the variable CI. Runs with and without it would not share the builds of our crates.
  export CARGO_INCREMENTAL=${CARGO_INCREMENTAL:-0}
  export RUSTC_WORKSPACE_WRAPPER=$mirror/.ci/rustc-wrapper
  # These would test another build, test less, or turn a failure into a change.
  unset NOSTR_GATEWAY_BINARY CARGO_BUILD_TARGET FAULT_ROUNDS SIMULATOR_SEEDS SIM_HISTORIES UPDATE_SNAPSHOTS
}

# in_mirror PLAN...: runs a plan and prints its summary.
in_mirror() {
  local code=0 begin=$SECONDS plan
  # In a session of its own, all of it ends with this process, also what `timeout` put into other groups.
  setsid setpriv --pdeathsig TERM "$mirror/.ci/run" --plan "$@" &
  plan=$!
  trap 'kill "$plan"' INT TERM
  wait "$plan" || code=$?
  trap - INT TERM
  wait

  python3 -B "$mirror/.ci/summary.py" "$CI_RESULTS" $((SECONDS - begin)) "$code"
  return "$code"
}

# run_plan PLAN...: the first process of the session. It holds the lock, which no server of a test must inherit.
run_plan() {
  trap 'trap "" TERM; end_session' EXIT
  "$@" 9>&- &
  wait $!
  stop_if_failed
}

# Ends all other processes of this session.
end_session() {
  # Zombies are left out: they have ended, and in a container nobody may collect them.
  local others=(--session $$ --ignore-ancestors --runstates "D,R,S,T,t")
  local deadline=$((SECONDS + cleanup_seconds))

  # Only once, because a second signal would interrupt the scripts that clean up after the first.
  pkill -TERM "${others[@]}" || :
  while pgrep "${others[@]}" >/dev/null && ((SECONDS < deadline)); do sleep 0.1; done

  # pkill lists the processes before it signals them, so each call misses those that start in between.
  while pkill -KILL "${others[@]}"; do sleep 0.1; done
}

# step NAME: runs a step. A failure is recorded, and the plan goes on.
step() {
  local log=$CI_RESULTS/$1.log code=0 times TIMEFORMAT=$'%0R\t%0U\t%0S'
  echo "==== $1"
  # In a new shell, because in a condition bash goes on after a failed command. Background jobs ignore Ctrl-C, and
  # the programs under test must not inherit that.
  times=$({ time env --default-signal=INT,QUIT .ci/run --step "$1" >"$log" 2>&1; } 2>&1) || code=$?
  printf '%s\t%s\t%s\n' "$1" "$code" "${times##*$'\n'}" >>"$CI_RESULTS/steps.tsv"

  # In one piece, also beside other steps.
  local result=passed
  [ "$code" = 0 ] || result=FAILED
  echo "---- $1 $result" | flock "$CI_RESULTS" cat "$log" -
}

# steps NAME...: runs steps one after the other; in a quick run, only the chosen ones.
steps() {
  local name
  for name in "$@"; do
    if [ ! -e "$CI_RESULTS/chosen-steps" ] || grep -qx "$name" "$CI_RESULTS/chosen-steps"; then
      step "$name"
    fi
  done
}

# side_by_side "STEP..." "STEP..."...: runs lists of steps at once.
side_by_side() {
  local list job jobs=()
  for list in "$@"; do
    # shellcheck disable=SC2086 # The list is split into steps.
    steps $list &
    jobs+=($!)
  done
  for job in "${jobs[@]}"; do wait "$job"; done
}

stop_if_failed() {
  awk '$2 != 0 { exit 1 }' "$CI_RESULTS/steps.tsv" || exit 1
}

# chosen WHAT DEFAULT: prints what a quick run has chosen, or in other runs the default.
chosen() {
  if [ -e "$CI_RESULTS/chosen-$1" ]; then cat "$CI_RESULTS/chosen-$1"; else echo "$2"; fi
}
