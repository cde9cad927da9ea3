#!/usr/bin/env bash
# Runs each fuzz target in turn for the given number of seconds. See README.md for prerequisites.
set -euo pipefail

if (($# != 1)) || ! [[ "$1" =~ ^[1-9][0-9]*$ ]]; then
    echo "Usage: testkit/fuzz/all.sh SECONDS" >&2
    exit 2
fi
cd "$(dirname "${BASH_SOURCE[0]}")/.."
# Keep locals on the real stack, because the codec measures how much of it is used.
export ASAN_OPTIONS=detect_stack_use_after_return=0

fuzzers=$(cargo +nightly fuzz list)
failed=()
for fuzzer in $fuzzers; do
    echo "==> $fuzzer"
    mkdir -p "fuzz/found/$fuzzer"
    # Exceeding these memory limits also counts as a failure.
    cargo +nightly fuzz run "$fuzzer" "fuzz/found/$fuzzer" "fuzz/corpus/$fuzzer" -- \
        -max_total_time="$1" -timeout=10 -malloc_limit_mb=512 -rss_limit_mb=2048 ||
        failed+=("$fuzzer")
done

echo
if ((${#failed[@]} > 0)); then
    echo "Failed: ${failed[*]}. The failing inputs are in testkit/fuzz/artifacts."
    exit 1
fi
echo "All fuzz targets passed."
