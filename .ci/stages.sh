# What `.ci/run` and `.ci/long` have in common. A stage is a function: that of `full-disk` is `stage_full_disk`.
# Each script also defines `ledger_name STAGE`, which prints the stage's name in the ledger, or nothing if it has no line there.
# shellcheck shell=bash

. .ci/ledger.sh

# The compiler's setting from .cargo/config.toml, also for the packages that some stages build outside this repository.
MALLOC_CONF=${MALLOC_CONF:-$(sed -n 's/^MALLOC_CONF = "\(.*\)"$/\1/p' .cargo/config.toml)}
export MALLOC_CONF

# shellcheck disable=SC2034 # The stages use it.
programs=$(realpath -m "${CARGO_TARGET_DIR:-target}")/debug
# shellcheck disable=SC2034
optimized=${programs%/debug}/simulation
# What the stages and their lanes record for the summary.
records=$(mktemp -d)
trap 'rm -rf "$records"' EXIT
touch "$records"/{stages,tests,left-out}

# The packages that are built in `optimized`. Naming them all every time keeps the features of the library the same.
simulated=(--locked --profile simulation --package={openraft-tests,openraft-checkers,openraft-simulation,openraft-node-{simulation,scenarios}})

# Builds their programs and tests.
build_simulators() {
    cargo build --quiet "${simulated[@]}" --bins --tests
}

took() {
    echo "$(($1 / 60)) min $(($1 % 60)) s"
}

# Runs one stage in a subshell, whose children are all that it has started. Records their processor time, and the wall time.
timed_stage() (
    start=$SECONDS
    running_stage=$1
    recorded_as=$(ledger_name "$1")
    "stage_${1//-/_}"
    # Not in a pipeline: there, `times` would report on a new subshell.
    times >"$records/$1.times"
    processor=$(tr , . <"$records/$1.times" | awk -F '[ms ]+' '{ sum += 60 * ($1 + $3) + $2 + $4 } END { print int(sum) }')
    echo "$processor 0 $((SECONDS - start)) $1" >>"$records/stages"
    echo "== $1: $(took "$processor") of processor time, $(took $((SECONDS - start))) of wall time"
    watch_the_tree
    if [ -n "$recorded_as" ] && [ -e "$records/$1.incomplete" ]; then
        echo "== $recorded_as is not recorded in $ledger, because $(head -1 "$records/$1.incomplete")"
    elif [ -n "$recorded_as" ]; then
        record_pass "$recorded_as"
    fi
)

# Keeps the running stage out of the ledger, because $1.
mark_incomplete() {
    echo "$1" >>"$records/$running_stage.incomplete"
}

# Runs the stages with these names, and prints the time of each.
stages() {
    local name
    for name; do
        declare -F "stage_${name//-/_}" >/dev/null && continue
        echo "there is no stage $name; there are: $(compgen -A function stage_ | sed 's/^stage_//; s/_/-/g' | xargs)"
        exit 2
    done
    for name; do
        echo "== $name"
        timed_stage "$name"
    done
}

# Notes that $1 cannot be checked on this machine, because $2. CI must check everything, so there it is a failure.
left_out() {
    if [ "${CI-}" = true ]; then
        echo "$1 cannot be checked: $2. With CI=true, nothing may be left out."
        exit 1
    fi
    echo "left out: $1, because $2"
    echo "$1" >>"$records/left-out"
    mark_incomplete "$1 was left out"
}

# Prints the $3 slowest entries of the record $1, under the heading $2. Its lines have user, system and wall seconds, and a name.
slowest() {
    [ -s "$records/$1" ] || return 0
    printf '\n%10s %10s  %s\n' "processor" "wall" "$2"
    awk '$1 ~ /^[0-9]+$/ { printf "%8d s %8d s  %s\n", $1 + $2, $3, $4 }' "$records/$1" | sort -rn | sed -n "1,$3p"
}

# The last lines of a run.
summary() {
    local processor left_out
    slowest stages stage '$'
    slowest tests "test program" 10
    processor=$(awk '{ sum += $1 } END { print sum + 0 }' "$records/stages")
    left_out=$(xargs <"$records/left-out")
    echo "== all: $(took "$processor") of processor time, $(took $SECONDS) of wall time${left_out:+; left out: $left_out}"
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
