#!/usr/bin/env bash
# Tests when a stage gets into the ledger, with made-up stages in a repository of its own.
set -euo pipefail
cd "$(dirname "$0")/.."
ground=$(mktemp -d)
trap 'rm -rf "$ground"' EXIT
cp --parents .cargo/config.toml .ci/{stages,ledger}.sh "$ground"
cd "$ground"
unset CI

cat >.ci/script <<'SCRIPT'
set -euo pipefail
. .ci/stages.sh
ledger_name() { [ "$1" = ordinary ] || echo "long/$1"; }
stage_passing() { true; }
stage_other() { true; }
stage_ordinary() { true; }
stage_failing() { false; true; }
stage_impossible() { left_out "a part" "it cannot run here"; }
stage_shortened() { mark_incomplete "it was told to stop early"; }
stage_editing() { touch new-file; }
stage_committing() { git commit --quiet --allow-empty --message meanwhile; }
stages "$@"
SCRIPT

git init --quiet
git config user.name test
git config user.email test@example.com
git config commit.gpgsign false
git add .
git commit --quiet --message first
first=$(git rev-parse --short=10 HEAD)

# Runs the stages after $2. The ledger must then be $2, or the case $1 has failed.
expect_ledger() {
    local output found
    output=$(bash .ci/script "${@:3}" 2>&1) || true
    found=$(xargs <.ci/last-passed)
    [ "$found" = "$2" ] || { printf 'ledger: %s: expected "%s", found "%s"\n%s\n' "$1" "$2" "$found" "$output"; exit 1; }
}

expect_ledger "a stage that passes is recorded" "long/passing $first" passing
expect_ledger "a stage of the default run is not" "long/passing $first" ordinary
expect_ledger "a stage that fails is not" "long/passing $first" failing
expect_ledger "a stage that was shortened is not" "long/passing $first" shortened
expect_ledger "a stage that was left out is not, but the next one is" "long/other $first long/passing $first" impossible other
expect_ledger "a stage during which the commit changes is not, nor a later one" "long/other $first long/passing $first" committing passing
second=$(git rev-parse --short=10 HEAD)
expect_ledger "a stage during which a file appears is not" "long/other $first long/passing $first" editing
expect_ledger "a stage in a tree with an untracked file is not" "long/other $first long/passing $first" passing
rm new-file
echo >>.ci/script
expect_ledger "a stage in a tree with a changed file is not" "long/other $first long/passing $first" passing
git checkout --quiet .ci/script
expect_ledger "a later pass replaces the line" "long/other $first long/passing $second" passing
echo "ledger: stages are recorded only when they should be"
