#!/usr/bin/env bash
# Cargo runs one test program after the other, and most of them wait for real clocks. As cargo's runner, this script lets those that
# only compute run beside the others, one at a time and with a lower priority. The stage `tests` waits for them, and prints their output.
#   test-program.sh DIRECTORY PROGRAM ARGUMENT...
# For each such program, DIRECTORY gets `NAME.log` at once, and `NAME.code` with its exit code at its end.
set -euo pipefail
name=$1/${CARGO_PKG_NAME-}-${2##*/} turns=$1
shift

# `.ci/quick` names the packages that its files concern.
[[ -z ${ONLY_PACKAGES-} || " $ONLY_PACKAGES " == *" ${CARGO_PKG_NAME-} "* ]] || exit 0

case ${1##*/} in
hostile-* | nodes-* | clusters-* | world-* | openraft_engine-* | openraft_adapters-* | openraft_log_store-*) ;;
*) exec "$@" ;;
esac
echo "runs beside the next programs"
: >"$name.log"
{
    code=0
    flock --close "$turns" nice -n 10 "$@" || code=$?
    echo $code >"$name.part" && mv "$name.part" "$name.code"
} </dev/null >>"$name.log" 2>&1 &
