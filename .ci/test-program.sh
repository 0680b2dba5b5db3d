#!/usr/bin/env bash
# Cargo's runner for test programs. It adds the processor time and wall time of each to TIMES_FILE.
#   test-program.sh TIMES_FILE PROGRAM ARGUMENT...
set -euo pipefail
file=$1
shift

name=${1##*/}
TIMEFORMAT="%0U %0S %0R ${CARGO_PKG_NAME-}/${name%-*}"
{ time "$@" 2>&3 3>&-; } 3>&2 2>>"$file"
