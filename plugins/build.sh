#!/usr/bin/env bash
# Builds the shipped plugins and the test fixtures as WebAssembly components.
#
#   plugins/build.sh                  builds them and writes NAME/NAME.wasm, NAME/NAME.wasm.sha256 and build.sha256
#   plugins/build.sh --check          builds them into a temporary folder and compares with the committed files
#   plugins/build.sh --check-sources  builds nothing, and fails if a source has changed since the last build
#
# Exit code: 0 done, 1 a build failed or a component differs, 2 wrong usage,
# 3 this machine cannot build them (or, with --check, cannot build them reproducibly).
set -euo pipefail

plugins=(blocklist moderators nip05 rate-limit spam web-of-trust topic-router rotate-by-age fixtures fixtures-hiding fixtures-jobs fixtures-store fixtures-topics)
target=wasm32-unknown-unknown
# The committed components come from this compiler, with the standard library built from source.
committed_by=1.95.0

check=
case "${1-}" in
  "" | --check-sources) ;;
  --check) check=yes ;;
  *) echo "usage: plugins/build.sh [--check | --check-sources]" >&2; exit 2 ;;
esac

here=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
repository=$(dirname "$here")
cd "$here"
cannot() { echo "cannot build the plugins: $1" >&2; exit 3; }

# The hashes of all that goes into the components, and of these.
hashes() {
  find -L build.sh Cargo.toml Cargo.lock ../wit sdk componentize "${plugins[@]}" \
    \( -name tests -o -name tests.rs -o -name interfaces -o -name target -o -name '.*' -o -name '*~' \) -prune -o \
    -type f \( -path '*/src/*' -o -name Cargo.toml -o -name Cargo.lock -o -name build.sh -o -name build.rs \
    -o -name '*.wit' -o -name '*.wasm' \) -print0 \
    | LC_ALL=C sort -z | xargs -0 sha256sum
}

if [ "${1-}" = --check-sources ]; then
  hashes | diff build.sha256 - >&2 && exit 0
  echo "these files have changed since the components were built: run plugins/build.sh and commit" >&2
  exit 1
fi

command -v rustc >/dev/null && command -v cargo >/dev/null || cannot "there is no Rust toolchain"
sysroot=$(rustc --print sysroot)
version=$(rustc --version | cut -d' ' -f2)

build=(cargo build --release --locked --target "$target")
if [ -d "$sysroot/lib/rustlib/src/rust/library/std" ]; then
  # `-Zbuild-std` is unstable, but the only way to make the output independent of toolchain packaging.
  export RUSTC_BOOTSTRAP=1
  build+=(-Zbuild-std=std,panic_abort)
  reproducible=$([ "$version" = "$committed_by" ] && echo yes || true)
elif [ -d "$sysroot/lib/rustlib/$target/lib" ]; then
  reproducible=
else
  cannot "rustc $version has neither the target (rustup target add $target) nor its source (rustup component add rust-src)"
fi
if [ "$check" ] && [ ! "$reproducible" ]; then
  cannot "comparing needs rustc $committed_by (this is $version) and its source (rustup component add rust-src)"
fi

# Paths end up in panic messages; the bytes must not depend on where the checkout is.
build_dir=${CARGO_TARGET_DIR:-$here/target}
flags=(
  "--remap-path-prefix=$repository=/nostr-gateway"
  "--remap-path-prefix=$build_dir=/target"
  "--remap-path-prefix=${CARGO_HOME:-$HOME/.cargo}=/cargo"
  "--remap-path-prefix=$sysroot/lib/rustlib/src/rust=/rust"
)

# componentize runs on the host, so it is built without the flags above.
cargo build --locked --package componentize
for plugin in "${plugins[@]}"; do build+=(--package "$plugin"); done
CARGO_ENCODED_RUSTFLAGS=$(IFS=$'\x1f'; echo "${flags[*]}") "${build[@]}"

out=$here
if [ "$check" ]; then
  out=$(mktemp -d)
  trap 'rm -rf "$out"' EXIT
fi
differs=0
for plugin in "${plugins[@]}"; do
  mkdir -p "$out/$plugin"
  "$build_dir/debug/componentize" "$build_dir/$target/release/${plugin//-/_}.wasm" "$out/$plugin/$plugin.wasm"
  (cd "$out/$plugin" && sha256sum "$plugin.wasm" > "$plugin.wasm.sha256")
  if [ ! "$check" ]; then
    echo "plugins/$plugin/$plugin.wasm: $(wc -c < "$plugin/$plugin.wasm") bytes"
    continue
  fi
  if cmp -s "$out/$plugin/$plugin.wasm.sha256" "$plugin/$plugin.wasm.sha256" \
    && cmp -s "$out/$plugin/$plugin.wasm" "$plugin/$plugin.wasm"; then
    echo "plugins/$plugin/$plugin.wasm is what its source builds"
  else
    echo "plugins/$plugin/$plugin.wasm differs from what its source builds: run plugins/build.sh and commit" >&2
    differs=1
  fi
done
[ "$check" ] || hashes >build.sha256
if [ ! "$check" ] && [ ! "$reproducible" ]; then
  echo "note: not built like the committed ones (rustc $committed_by with its source); do not commit these" >&2
fi
exit "$differs"
