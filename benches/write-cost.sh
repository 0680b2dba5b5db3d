#!/usr/bin/env bash
# Counts the instructions of a write in the cases of tests/sim-core/tests/write_cost.rs, with callgrind. The count repeats, whatever
# else the machine does.
#   benches/write-cost.sh [CASE...]    a to e; by default all
# With PROFILES=DIR, the profiles stay there for callgrind_annotate.
set -euo pipefail
cd "$(dirname "$0")/.."
command -v valgrind >/dev/null || { echo "write-cost.sh needs valgrind" >&2; exit 2; }

built=$(cargo test --release --locked --package openraft-simulation --test write_cost --no-run 2>&1) || { echo "$built" >&2; exit 1; }
program=$(sed -n 's/.*Executable.*(\(.*\))$/\1/p' <<<"$built")
profiles=${PROFILES:-$(mktemp -d)}
[ -n "${PROFILES:-}" ] || trap 'rm -rf "$profiles"' EXIT

[ $# -gt 0 ] || set -- a b c d e
for case in "$@"; do
    name=$("$program" --list | sed -n "s/^\(${case}_.*\): test$/\1/p")
    [ -n "$name" ] || { echo "there is no case $case" >&2; exit 2; }
    # The counts are shown also if the test expects other ones.
    said=$(valgrind --quiet --tool=callgrind --toggle-collect='write_cost::counted_writes' --callgrind-out-file="$profiles/$case" \
        "$program" --exact "$name" --nocapture | grep -o '[0-9]* writes, .*') || true
    instructions=$(sed -n 's/^totals: //p' "$profiles/$case")
    echo "$name: $((instructions / ${said%% *})) instructions; $said"
done
