#!/usr/bin/env bash
# Runs all simulation scenarios for several hours and writes a report.
set -euo pipefail

usage() {
    cat <<'END'
Usage: testkit/lab/nightly.sh [--profiled] HOURS [OUT_DIR]

Builds `sim` with `--features planted`, which exercises rare code paths, and runs all scenarios on
all cores for HOURS hours. The first seed is derived from the current time, so each run tests new
seeds. Exits with status 1 if a violation was found.

--profiled uses profile-guided optimization: it builds `sim`, profiles 200 seeds of each scenario,
and builds it again. This needs `rustup component add llvm-tools`.

OUT_DIR defaults to target/nightly/DATE. It receives:
  report.md     the coverage and the violations
  failures.txt  the failed seeds, as SCENARIO:SEED; created only if a seed failed
  bin/sim       the binary that replays them: bin/sim --replay SCENARIO:SEED. It prints every step
                of the simulation, but not the nodes' logs (it is built with `--features quiet`)
END
}

if [[ "${1:-}" == -h || "${1:-}" == --help ]]; then
    usage
    exit
fi
profdata=
if [[ "${1:-}" == --profiled ]]; then
    shift
    profdata=$(rustc --print target-libdir)/../bin/llvm-profdata
    if [[ ! -x "$profdata" ]]; then
        echo "llvm-profdata not found; install it with: rustup component add llvm-tools" >&2
        exit 2
    fi
fi
if (($# < 1 || $# > 2)) || ! [[ "$1" =~ ^[0-9]*\.?[0-9]+$ ]]; then
    usage >&2
    exit 2
fi

hours=$1
date=$(date -u +%Y%m%d%H%M)
# The first seeds of consecutive days are much further apart than the number that one night uses.
first_seed=${date}000000
root=$(cd "$(dirname "${BASH_SOURCE[0]}")/../.." && pwd)
out=${2:-$root/target/nightly/$date}
mkdir -p "$out"
out=$(cd "$out" && pwd)
if [[ -n "$(ls -A "$out")" ]]; then
    echo "$out is not empty" >&2
    exit 2
fi
cd "$root"

# Install a private copy, so that later builds cannot replace the running binary. A seed reproduces
# a run only with the same binary.
build() {
    cargo install --locked --profile benchmark --path testkit/lab --bin sim \
        --features planted,quiet --root "$out" --no-track --force "$@"
}
if [[ -z "$profdata" ]]; then
    build
else
    profile=$root/target/profile
    rm -rf "$profile"
    # With an explicit target, RUSTFLAGS does not apply to build scripts and procedural macros.
    target=$(rustc --print host-tuple)
    RUSTFLAGS="-Cprofile-generate=$profile" build --target "$target"
    # This run only collects the profile. Finding violations is left to the main run.
    "$out/bin/sim" --seeds 200 || true
    "$profdata" merge -o "$profile/merged" "$profile"
    RUSTFLAGS="-Cprofile-use=$profile/merged" build --target "$target"
fi

echo "Running all scenarios for $hours hours, starting at seed $first_seed."
status=0
"$out/bin/sim" --hours "$hours" --seed "$first_seed" \
    --report "$out/report.md" --failures "$out/failures.txt" || status=$?

echo
echo "Report: $out/report.md"
if [[ -e "$out/failures.txt" ]]; then
    echo "Failed seeds: $out/failures.txt"
    echo "Replay one with a full trace: $out/bin/sim --replay SCENARIO:SEED"
fi
exit "$status"
