#!/usr/bin/env bash
# Measures the tests of a component with cargo-mutants, on a random sample of its mutants. No stage runs this.
#   .ci/mutants.sh COMPONENT [SEED]   prints the mutants that its tests miss. The same seed draws the same sample
# It changes the sources in place while it runs, so use a clone. The logs are in target/mutants/COMPONENT.
set -euo pipefail
cd "$(dirname "$0")/.."

sample_size=40
component=${1-}
seed=${2:-$RANDOM}

package=openraft-node
# Only the mutants whose descriptions match this.
functions=.
case $component in
client)
    package=openraft-client
    files=(client/src/{client,sessions,attempts,error,cluster,routes}.rs)
    tests=()
    ;;
routing)
    files=(node/src/{routing/*,request/sessions,plan/local/once}.rs)
    tests=(routing::)
    ;;
recovery)
    files=(node/src/offline/recovery/{plan,extent,lineage,slots/*,comparison,combination}.rs)
    tests=(offline::recovery::)
    ;;
group-recovery)
    files=(node/src/plan/decide/{recovered/*,recovery/*}.rs)
    tests=(plan::tests plan::decide::recover offline::recovery::tests::model --include-ignored --skip converging)
    ;;
backup)
    files=(node/src/{backup/gather,cluster/inventory/mod}.rs)
    functions='SourceSearch|Inventory::(source|has_own|check_majority|living|needed|unheard)'
    tests=(backup::tests inventory::tests)
    ;;
state)
    files=(node/src/state/disk/{start,decision,space,syncing,site,machine,applying,installing,reopening,incoming}.rs node/src/tables/store.rs)
    tests=(state::disk:: tables::store::)
    ;;
*)
    echo "usage: $0 client|routing|recovery|group-recovery|backup|state [SEED]"
    exit 2
    ;;
esac

# The configuration file is for the engine.
mutants=(cargo mutants --no-config --package "$package" "${files[@]/#/--file=}")

output=target/mutants/$component
rm -rf "$output"
mkdir -p "$output/mutants.out"

draw_sample() {
    "${mutants[@]}" --list | grep -E "$functions" |
        shuf --head-count $sample_size --random-source <(openssl enc -aes-128-ctr -pbkdf2 -nosalt -k "$seed" </dev/zero 2>/dev/null)
}

echo "seed $seed"
# cargo-mutants cannot draw a sample, and its filters let some mutants through. But --iterate skips those in this file.
"${mutants[@]}" --list | grep -vxFf <(draw_sample) >"$output/mutants.out/previously_caught.txt"
CARGO_INCREMENTAL=1 CARGO_PROFILE_DEV_CODEGEN_UNITS=256 "${mutants[@]}" --iterate --in-place --output "$output" \
    --minimum-test-timeout 120 --cargo-arg=--lib -- -- "${tests[@]}"
