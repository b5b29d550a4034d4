# Builds, tests and packages the gateway for each system. A tag also gets a draft release with the packages.
name: Release

on:
  push:
    tags: ["v*"]
  workflow_dispatch:

permissions:
  contents: read

env:
  RUSTUP_TOOLCHAIN: 1.100.1
  CARGO_INCREMENTAL: "0"
  # Rust's default. C code would otherwise be compiled for the runner's version.
  MACOSX_DEPLOYMENT_TARGET: "11.0"

defaults:
  run:
    shell: bash

jobs:
  advisories:
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - name: Install tools
        run: |
          rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal
          cargo install --locked cargo-audit@0.23.0
      - name: Check the gateway and the plugins for known vulnerabilities
        run: |
          cargo audit --file Cargo.lock
          cargo audit --file plugins/Cargo.lock

  build:
    name: ${{ matrix.name }}
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 180
    strategy:
      fail-fast: false
      matrix:
        include:
          - { name: linux-x86_64, runner: ubuntu-24.04 }
          - { name: linux-aarch64, runner: ubuntu-24.04-arm }
          - { name: macos-aarch64, runner: macos-26 }
          - { name: windows-x86_64, runner: windows-2025 }
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - uses: actions/setup-python@v6
        with:
          python-version: "3.12"
      - name: Install tools
        run: |
          rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal
          python -m pip install websocket-client==1.8.0
      - name: Link the C runtime statically, which Windows does not include
        if: runner.os == 'Windows'
        run: echo "RUSTFLAGS=-C target-feature=+crt-static" >>"$GITHUB_ENV"

      - name: Test
        if: runner.os == 'Linux'
        run: cargo test --locked
      # check.yml tests the other packages on these systems. Here, the main job below covers them.
      - name: Test the portable packages
        if: runner.os != 'Linux'
        run: cargo test --locked --package nostr-gateway-sys --package nostr-gateway-protocol

      # Packages need a C library as new as that of the build. Ubuntu 22.04 has glibc 2.35.
      - name: Build on Ubuntu 22.04
        if: runner.os == 'Linux'
        run: |
          docker run --rm --user "$(id -u):$(id -g)" --volume "$PWD:/src" --workdir /src \
            --volume "$(rustc --print sysroot):/rust:ro" --env PATH=/rust/bin:/usr/bin:/bin \
            --env CARGO_HOME=/tmp/cargo --env CARGO_INCREMENTAL docker.io/library/buildpack-deps:jammy \
            cargo build --locked --profile dist --package nostr-gateway
      - name: Build
        if: runner.os != 'Linux'
        run: cargo build --locked --profile dist --package nostr-gateway
      - name: Run the main job
        run: python tests/packaging/main_job.py -- "$GITHUB_WORKSPACE/target/dist/nostr-gateway"

      - name: Make the Debian package and the tarball
        if: runner.os == 'Linux'
        run: config/packaging/build target/dist/nostr-gateway target/package
      - name: Make the archive
        if: runner.os != 'Linux'
        env:
          SYSTEM: ${{ matrix.name }}
        run: |
          name=nostr-gateway-$(target/dist/nostr-gateway --version | cut -d ' ' -f 2)-$SYSTEM
          mkdir -p "$name" target/package
          cp -R README.md CHANGELOG.md LICENSE docs "$name"
          python config/packaging/licenses.py >"$name/third-party-licenses.txt"
          if [ "$RUNNER_OS" = Windows ]; then
            cp target/dist/nostr-gateway.exe "$name"
            7z a "target/package/$name.zip" "$name"
          else
            plutil -lint config/packaging/launchd/*.plist
            cp target/dist/nostr-gateway config/packaging/launchd/*.plist "$name"
            tar -czf "target/package/$name.tar.gz" "$name"
          fi
      - uses: actions/upload-artifact@v7
        with:
          name: ${{ matrix.name }}
          path: target/package/*
          if-no-files-found: error

  release:
    if: github.ref_type == 'tag'
    needs: [advisories, build]
    runs-on: ubuntu-24.04
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v8
        with:
          merge-multiple: true
      - name: Create a draft release
        env:
          GH_TOKEN: ${{ github.token }}
          GH_REPO: ${{ github.repository }}
        run: |
          sha256sum nostr-gateway* >SHA256SUMS
          gh release create "$GITHUB_REF_NAME" --draft --verify-tag --title "$GITHUB_REF_NAME" \
            nostr-gateway* SHA256SUMS
