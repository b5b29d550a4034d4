# shellcheck shell=bash
# The plan of `.ci/run coverage`.

# llvm_tool NAME: prints its path. Only those of Rust's own LLVM can read the counters.
llvm_tool() {
  echo "${LLVM_TOOLS:-$(rustc --print target-libdir)/../bin}/$1"
}

coverage() {
  [ -x "$(llvm_tool llvm-cov)" ] || fail "it needs LLVM's tools: rustup component add llvm-tools"
  export CI_COVERAGE=$CARGO_TARGET_DIR/coverage
  export RUSTC_WORKSPACE_WRAPPER=$PWD/.ci/coverage-wrapper
  rm -rf "$CI_COVERAGE"
  mkdir "$CI_COVERAGE"

  # Many tests start the gateway with an empty environment. So the name of the counters' file is linked into it.
  echo "char counters_file[] = \"$CI_COVERAGE/%m%c.profraw\";" \
    | cc -x c -c -o "$CI_COVERAGE/file-name.o" -

  steps build
  stop_if_failed
  side_by_side tests "guides templates authoring"
  steps clients system coverage-report
}

coverage_report() {
  local programs
  programs=$(
    {
      cargo test --locked --no-run --message-format json
      cargo test --locked --no-run --message-format json --workspace --test scenarios --test faults
    } | grep -o '"executable":"[^"]*' | cut -d '"' -f 4 | sort -u
  )

  "$(llvm_tool llvm-profdata)" merge --sparse --output "$CI_COVERAGE/all.profdata" "$CI_COVERAGE"/*.profraw
  # shellcheck disable=SC2046,SC2086 # A flag for each program.
  "$(llvm_tool llvm-cov)" export --format lcov --skip-functions --instr-profile "$CI_COVERAGE/all.profdata" \
    $(printf -- '--object=%s ' $programs) >"$CI_COVERAGE/lcov.info"
  python3 -B .ci/coverage.py "$CI_COVERAGE/lcov.info"
}
