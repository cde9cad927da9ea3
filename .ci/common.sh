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

# install_conda NAME "PROGRAM..." PACKAGE...: puts these programs from conda-forge on PATH.
install_conda() {
    local root="$TOOLS/$1" program
    if [[ "$(cat "$root/installed" 2>/dev/null)" != "${*:2}" ]]; then
        rm -rf "$root"
        micromamba create --yes --quiet --prefix "$root/conda" \
            --override-channels --channel conda-forge "${@:3}"
        mkdir "$root/bin"
        for program in $2; do ln -s "$root/conda/bin/$program" "$root/bin"; done
        echo "${*:2}" >"$root/installed"
    fi
    PATH="$root/bin:$PATH"
}

install_debian() {
    local sudo=()
    [[ "$(dpkg-query -W -f '${db:Status-Status}\n' "$@" 2>&1 | sort -u)" != installed ]] || return 0
    ((EUID == 0)) || sudo=(sudo)
    "${sudo[@]}" apt-get update -qq
    "${sudo[@]}" env DEBIAN_FRONTEND=noninteractive \
        apt-get install -qq --no-install-recommends "$@" >/dev/null
}
