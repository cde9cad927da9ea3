#!/usr/bin/env bash
# Runs the given fuzz targets, or all of them, for SECONDS each, one target per core. It needs a C++
# compiler. See README.md.
set -euo pipefail

if (($# < 1)) || ! [[ "$1" =~ ^[1-9][0-9]*$ ]]; then
    echo "Usage: testkit/lab/fuzz/all.sh SECONDS [TARGET]..." >&2
    exit 2
fi
cd "$(dirname "${BASH_SOURCE[0]}")/../../.."
export FUZZ=testkit/lab/fuzz

RUSTC_WORKSPACE_WRAPPER="$PWD/$FUZZ/instrument.sh" cargo build --workspace --example fuzzer \
    --features libfuzzer-sys/link_libfuzzer --config profile.dev.package.libfuzzer-sys.opt-level=2
export FUZZER="${CARGO_TARGET_DIR:-target}/${CARGO_BUILD_TARGET:+$CARGO_BUILD_TARGET/}debug/examples/fuzzer"

# fuzz SECONDS TARGET: prints the number of runs, or the failure and its input.
fuzz() {
    local log="$FUZZ/found/$2.log"
    mkdir -p "$FUZZ/found/$2" "$FUZZ/artifacts/$2"
    if FUZZ_TARGET="$2" "$FUZZER" "$FUZZ/found/$2" "$FUZZ/corpus/$2" -max_total_time="$1" \
        -artifact_prefix="$FUZZ/artifacts/$2/" -timeout=30 -rss_limit_mb=2048 >"$log" 2>&1; then
        echo "$2: $(tail -n 1 "$log")"
    else
        # The input is printed in Base64, because a CI machine does not keep its files.
        printf '%s: FAILED; see %s\n%s\n' "$2" "$log" "$(
            grep -A 3 'panicked at' "$log" | cut -c -500
            grep -E 'ERROR|Test unit written to' "$log"
            sed -n 's/.*Test unit written to //p' "$log" | xargs -r base64
        )"
        return 1
    fi
}
export -f fuzz

# Each target has a corpus, which `tests/fuzz.rs` checks.
targets="${*:2}"
if ! xargs -P "$(getconf _NPROCESSORS_ONLN)" -n 1 bash -c 'fuzz "$@"' - "$1" \
    <<<"${targets:-$(ls "$FUZZ/corpus")}"; then
    echo "Some targets failed. The failing inputs are in $FUZZ/artifacts." >&2
    exit 1
fi
echo "All fuzz targets passed."
