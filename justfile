# `just` lists the recipes. What CI checks, it checks with the same commands: .ci/run STEP.

# Builds in the clone, whose dependencies plain cargo commands share. CI keeps its own outside.
export CI_TARGET := env_var_or_default("CARGO_TARGET_DIR", justfile_directory() / "target")

_list:
    @just --list

# The gateway, with the flags of `nostr-gateway run`
run *FLAGS:
    cargo run -- run {{FLAGS}}

# Formats everything
fmt:
    cargo fmt --all
    cd plugins && cargo fmt --all
    cd gateway/fuzz && cargo fmt
    cd tests/microbenchmarks && cargo fmt
    npx --yes prettier@3.6.2 --write gateway/src/page/static/*.js gateway/src/page/static/*.css gateway/src/page/static/types.d.ts

# Formatting and lints of the gateway and its tests
lint:
    cargo fmt --all --check
    cargo clippy --workspace --all-targets --test templates -- -D warnings

# The tests that need no root and no other programs. `just test NAME` runs some
test *FILTER:
    cargo test {{FILTER}}

# The system tests, too. Needs root and the programs that .ci/run installs
test-all *FILTER:
    cargo test -- --include-ignored {{FILTER}}
    cargo test --workspace --test scenarios --test faults -- --include-ignored --skip speed_goal_ --skip ::when_idle_ {{FILTER}}
    cargo test --workspace --test scenarios -- --include-ignored --test-threads=1 ::when_idle_

# The speed goals, against an optimized build. Needs root and an idle machine
timing *FILTER="timing::":
    cargo build --locked --release
    SPEED_GOALS=1 NOSTR_GATEWAY_BINARY="$(realpath "$CI_TARGET")/release/nostr-gateway" \
        cargo test --locked --workspace --test scenarios -- --include-ignored --test-threads=1 {{FILTER}}

# The scenarios alone, with their figures: first neighbor, latency
scenarios *FILTER:
    cargo test --workspace --test scenarios -- --include-ignored --skip speed_goal_ --nocapture {{FILTER}}

# Kills, power failures and disk errors, so many of each; the tests have a few: tests/README.md
faults ROUNDS="200":
    FAULT_ROUNDS={{ROUNDS}} cargo test --workspace --test faults -- --include-ignored --nocapture

# Random operations and faults on five gateways: `just history --seeds 1-30 --jobs 4`. Needs root
history *FLAGS="--seeds 1-30":
    cargo build --locked
    tests/history/run {{FLAGS}}

# Not `--cfg fuzzing`: dependencies react to it, and noq-proto then needs another feature.
# Looks for inputs that break a parser: `just fuzz event 600`. Needs cargo-fuzz
fuzz PARSER SECONDS="60":
    cp Cargo.lock gateway/fuzz/
    package=$(ls gateway/*/corpus/{{PARSER}}.txt) && FUZZ_PARSER={{PARSER}} RUSTFLAGS="--cfg fuzz_checks" \
        cargo fuzz run --fuzz-dir gateway/fuzz --target-dir "$CI_TARGET/fuzz" --sanitizer none --no-cfg-fuzzing \
        --features "$(echo "$package" | cut -d/ -f2)" parser gateway/fuzz/inputs/{{PARSER}} -- \
        -max_total_time={{SECONDS}} -max_len=65536 -len_control=0 -timeout=10 -rss_limit_mb=2048

# Measures single functions: `just bench hot verify`, `just bench queries`
bench NAME *FILTER:
    cp Cargo.lock tests/microbenchmarks/
    cargo bench --manifest-path tests/microbenchmarks/Cargo.toml --target-dir "$CI_TARGET" --bench {{NAME}} -- {{FILTER}}

# Client libraries against the gateway: nostr-tools, NDK, nostr-sdk; `just clients ndk` runs one
clients *LIBRARY:
    tests/clients/run {{LIBRARY}}

# Checks the links of the docs, and runs the commands of the guides; `just guides FILE` runs one. Needs root
guides *GUIDE:
    tests/guides/links
    cargo build --locked
    tests/guides/run "$CI_TARGET/debug/nostr-gateway" {{GUIDE}}

# Builds the shipped plugins as components
plugins:
    plugins/build.sh

# A Debian package and a tarball, in target/package; `just package arm64` cross-compiles them
package ARCHITECTURE="":
    #!/usr/bin/env bash
    set -euo pipefail
    case "{{ARCHITECTURE}}" in
      "") cargo build --locked --profile dist; built=$CI_TARGET/dist ;;
      arm64) config/packaging/cross-cargo arm64 build --profile dist; built=$CI_TARGET/aarch64-unknown-linux-gnu/dist ;;
      *) echo "name arm64, or nothing for this machine" >&2; exit 2 ;;
    esac
    config/packaging/build "$built/nostr-gateway" "$CI_TARGET/package"

# Runs a build for windows under Wine and one for arm64 under qemu, and lints the code for macos
cross *SYSTEMS="windows arm64 macos":
    CARGO_TARGET_DIR="$CI_TARGET" tests/packaging/cross {{SYSTEMS}}

# The container image nostr-gateway
image:
    docker build --file config/docker/Dockerfile --tag nostr-gateway .

# Two gateways, a private DHT, a pkarr relay, Prometheus and Grafana in containers
compose:
    docker compose up --build

# What CI runs; `just ci quick` checks only what has changed, and `just ci full` adds the steps for a release
ci *STEPS:
    .ci/run {{STEPS}}
