#!/usr/bin/env bash
# Runs each fuzz target for the given number of seconds, one target per core. Further arguments are
# options of `cargo fuzz build`. See README.md for prerequisites.
set -euo pipefail

if (($# < 1)) || ! [[ "$1" =~ ^[1-9][0-9]*$ ]]; then
    echo "Usage: testkit/lab/fuzz/all.sh SECONDS [OPTION]..." >&2
    exit 2
fi
cd "$(dirname "${BASH_SOURCE[0]}")/.."
# Keep locals on the real stack, because the codec measures how much of it is used. The second
# option is one that `cargo fuzz run` sets.
export ASAN_OPTIONS=detect_stack_use_after_return=0:detect_odr_violation=0

cargo +nightly fuzz build "${@:2}"
export PROGRAMS="${CARGO_TARGET_DIR:-fuzz/target}/$(rustc +nightly --print host-tuple)/release"

# fuzz SECONDS TARGET: prints the last line of the fuzzer's output, which counts its runs.
fuzz() {
    local log="fuzz/found/$2.log" status=0
    mkdir -p "fuzz/found/$2" "fuzz/artifacts/$2"
    # Exceeding these memory limits also counts as a failure.
    "$PROGRAMS/$2" "fuzz/found/$2" "fuzz/corpus/$2" -artifact_prefix="fuzz/artifacts/$2/" \
        -max_total_time="$1" -timeout=10 -malloc_limit_mb=512 -rss_limit_mb=2048 >"$log" 2>&1 ||
        status=1
    if ((status == 0)); then echo "$2: $(tail -n 1 "$log")"; else echo "$2: FAILED; see testkit/lab/$log"; fi
    return $status
}
export -f fuzz

if ! cargo +nightly fuzz list | xargs -P "$(getconf _NPROCESSORS_ONLN)" -n 1 bash -c 'fuzz "$@"' - "$1"; then
    echo "Some targets failed. The failing inputs are in testkit/lab/fuzz/artifacts."
    exit 1
fi
echo "All fuzz targets passed."
