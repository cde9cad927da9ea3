# Shared by the scripts in this directory. It changes to the root of the repository.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

# Outside the checkout, so that later runs reuse the tools.
readonly TOOLS="${DURACTOR_TOOLS:-${XDG_CACHE_HOME:-$HOME/.cache}/duractor-tools}"
export CARGO_TERM_COLOR="${CARGO_TERM_COLOR:-never}"

step() {
    local began=$SECONDS
    echo
    echo "==> $*"
    "$@"
    echo "==> done after $((SECONDS - began)) s"
}
