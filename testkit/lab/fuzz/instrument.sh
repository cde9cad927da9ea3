#!/usr/bin/env bash
# The `RUSTC_WORKSPACE_WRAPPER` of all.sh. It adds libFuzzer's coverage counters to the crates that
# contain decoders. Cargo does not call it for dependencies, so it reuses those of the tests.
case "${CARGO_CRATE_NAME:-}" in
    *_derive | duractor_testkit*) ;;
    duractor* | fuzzer)
        set -- "$@" -Cpasses=sancov-module \
            -Cllvm-args=-sanitizer-coverage-{level=3,inline-8bit-counters,pc-table,trace-compares}
        ;;
esac
exec "$@"
