# Runs the ordinary check on Linux, and `cargo test` on macOS and Windows.
name: Check

on:
  push:
    branches: ["**"]
  pull_request:

permissions:
  contents: read

concurrency:
  group: check-${{ github.ref }}
  cancel-in-progress: true

env:
  RUSTUP_TOOLCHAIN: 1.100.1

defaults:
  run:
    shell: bash

jobs:
  linux:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    # The check needs Debian and root: it makes network namespaces, and starts a systemd and a Docker engine.
    container:
      image: docker.io/library/rust:1.100.1-bookworm
      # That engine keeps its images in /tmp, which must not be an overlay itself.
      options: --privileged --init --cgroupns host --volume /tmp
    env:
      XDG_CACHE_HOME: /var/cache
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      # Debian's Node is too old for the client libraries.
      - uses: actions/setup-node@v6
        with:
          node-version: 26
      - name: Install tools
        run: |
          rustup component add clippy rustfmt
          rustup target add wasm32-wasip2
          git config --global --add safe.directory "$GITHUB_WORKSPACE"
      # The mirror and its builds belong together. Incremental data would exceed the size limit of caches.
      - uses: actions/cache@v5
        with:
          key: linux-${{ env.RUSTUP_TOOLCHAIN }}-${{ hashFiles('Cargo.*', 'plugins/Cargo.*') }}
          path: |
            /usr/local/cargo/bin/cargo-nextest
            /usr/local/cargo/registry
            /var/cache/nostr-gateway/ci-mirror
            /var/cache/nostr-gateway/ci-target/debug/build
      - run: .ci/run

  test:
    name: ${{ matrix.runner }}
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 90
    strategy:
      fail-fast: false
      matrix:
        runner: [macos-26, windows-2025]
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - name: Install Rust
        run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal
      - name: Test
        run: |
          # The tests of the store open more files than macOS allows by default.
          if [ "$RUNNER_OS" = macOS ]; then ulimit -n 10240; fi
          cargo test --locked --no-fail-fast
