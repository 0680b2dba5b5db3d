# What `.ci/run` and `.ci/long` have in common. A stage is a function: that of `full-disk` is `stage_full_disk`.
# shellcheck shell=bash

# The compiler's setting from .cargo/config.toml, also for the packages that some stages build outside this repository.
MALLOC_CONF=${MALLOC_CONF:-$(sed -n 's/^MALLOC_CONF = "\(.*\)"$/\1/p' .cargo/config.toml)}
export MALLOC_CONF

# shellcheck disable=SC2034 # The stages use it.
programs=$(realpath -m "${CARGO_TARGET_DIR:-target}")/debug
# shellcheck disable=SC2034
optimized=${programs%/debug}/simulation
not_checked=()

# Builds the named programs, of `explore`, `simulate` and `simulate-nodes`, in `optimized`: with debug assertions and overflow checks.
build_simulators() {
    cargo build --quiet --locked --profile simulation --package openraft-tests --package openraft-node-simulation "${@/#/--bin=}"
}

took() {
    echo "$(($1 / 60)) min $(($1 % 60)) s"
}

# Runs the stages with these names, and prints the time of each.
stages() {
    local name start
    for name; do
        declare -F "stage_${name//-/_}" >/dev/null && continue
        echo "there is no stage $name; there are: $(compgen -A function stage_ | sed 's/^stage_//; s/_/-/g' | xargs)"
        exit 2
    done
    for name; do
        start=$SECONDS
        echo "== $name"
        "stage_${name//-/_}"
        echo "== $name: $(took $((SECONDS - start)))"
    done
}

# Notes that $1 cannot be checked on this machine, because $2. CI must check everything, so there it is a failure.
left_out() {
    if [ "${CI-}" = true ]; then
        echo "$1 cannot be checked: $2. With CI=true, nothing may be left out."
        exit 1
    fi
    echo "left out: $1, because $2"
    not_checked+=("$1")
}

# The last line of a run.
summary() {
    echo "== all: $(took $SECONDS)${not_checked[*]:+; left out: ${not_checked[*]}}"
}

# Sets `etcd` to a directory with etcd and etcdctl of Debian 13, which has release 3.5. They are unpacked, not installed.
unpack_etcd() {
    local root=$programs/../etcd mirror options
    etcd=$root/usr/bin
    [ ! -x "$etcd/etcdctl" ] || return 0
    [ -n "$(apt-cache pkgnames | head -1)" ] || apt-get update -qq || return
    mirror=$(apt-get indextargets --format '$(REPO_URI)' 'Label: Debian' | sed -n 1p)
    mkdir -p "$root/apt/partial"
    echo "deb [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] $mirror trixie main" >"$root/trixie.list"
    options=(-qq -o Dir::Etc::SourceList="$root/trixie.list" -o Dir::Etc::SourceParts=/dev/null -o Dir::State::Lists="$root/apt"
        -o Dir::Cache="$root/apt" -o Dir::State::status=/dev/null -o APT::Sandbox::User="$(id -un)")
    apt-get "${options[@]}" update && (cd "$root" && apt-get "${options[@]}" download etcd-server etcd-client) &&
        dpkg -x "$root"/etcd-server_*.deb "$root" && dpkg -x "$root"/etcd-client_*.deb "$root" && rm -r "$root/apt" "$root"/*.deb
}

# Installs the Debian package $2 unless the program $1 is there.
need() {
    command -v "$1" >/dev/null && return
    [ -n "${lists_are_new-}" ] || apt-get update -qq || return
    lists_are_new=1
    DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends "$2" >/dev/null
}
