#!/usr/bin/env bash
# Compares the public API of the library packages with the lists in tests/api, which say what release 0.2.0 has promised.
#   api.sh           names everything that would break a program of that release, and fails if there is something
#   api.sh planted   tests the comparison: with small packages, and with six breaks in a copy of the engine
#   api.sh write     writes the lists again from that release, for example for a compiler that names things differently
set -euo pipefail
cd "$(dirname "$0")/.."

release=deae7ef
lists=$PWD/tests/api/0.2.0
packages=(engine adapters replication core multi log-store storage-sled network-http client node logs)

# Rustdoc's JSON is not stable. The variable that allows it makes cargo compile some dependencies again, so they have a
# directory of their own.
CARGO_TARGET_DIR=$(realpath -m "${CARGO_TARGET_DIR:-target}")/api
export CARGO_TARGET_DIR RUSTC_BOOTSTRAP=1
json=$CARGO_TARGET_DIR/doc
tool=$CARGO_TARGET_DIR/debug/openraft-api
copy=$(mktemp -d)
trap 'rm -rf "$copy"' EXIT

document() {
    rm -f "$json"/*.json
    RUSTDOCFLAGS="-Z unstable-options --output-format json --cap-lints allow ${more_flags:-}" \
        cargo doc --quiet --locked --no-deps --lib "$@"
}

# Calls `$1 JSON LIST` for each package, and for each choice of features.
each_package() {
    local name
    document "${packages[@]/#/--package=openraft-}"
    for name in "${packages[@]//-/_}"; do
        "$1" "$json/openraft_$name.json" "$lists/openraft_$name.txt"
    done
    # This package hides modules from its documentation which the release has promised.
    more_flags=--document-hidden-items document --package=openraft-ctl
    "$1" "$json/openraft_ctl.json" "$lists/openraft_ctl.txt"
    # Only this package has features for users. Above, it had both.
    for name in "" sled routes; do
        document --package=openraft-node --no-default-features --features "$name"
        "$1" "$json/openraft_node.json" "$lists/openraft_node-with-${name:-nothing}.txt"
    done
}

compare() {
    "$tool" compare "$1" "$2" || broken+=("$(basename "$2" .txt)")
}

write() {
    "$tool" list "$1" >"$2"
}

# Changes engine/src/$1 of the copy by the sed command $2. The comparison must fail with a line that matches $3.
plant() {
    local file=engine/src/$1 said
    sed "$2" "$file" >"$copy/$file"
    if cmp -s "$file" "$copy/$file"; then
        echo "api: $2 no longer changes $file"
        exit 1
    fi
    (cd "$copy" && document --package=openraft-engine)
    if said=$("$tool" compare "$json/openraft_engine.json" "$lists/openraft_engine.txt") || ! grep -m1 "$3" <<<"$said"; then
        echo "api: $2 in $file is not noticed. The comparison says: $said"
        exit 1
    fi
    cp "$file" "$copy/$file"
}

cargo build --quiet --locked --manifest-path tests/api/Cargo.toml
case ${1:-compare} in
compare)
    broken=()
    each_package compare
    [ ${#broken[@]} = 0 ] || { echo "api: programs of release 0.2.0 would break with: ${broken[*]}"; exit 1; }
    echo "api: everything of release 0.2.0 is there"
    ;;
planted)
    cargo test --quiet --locked --manifest-path tests/api/Cargo.toml
    git ls-files -z --cached --others --exclude-standard | tar -c --null --ignore-failed-read -T - | tar -xC "$copy"
    plant vote.rs 's/pub fn new_committed(/fn new_committed(/' '^removed or changed: .*Vote<NID>::new_committed'
    plant vote.rs 's/pub fn new_committed(term: u64/pub fn new_committed(term: u32/' '^removed or changed: .*new_committed(u64'
    plant node.rs 's/^pub struct BasicNode {/& pub zone: u8,/' '^new in a closed item.*BasicNode::zone'
    plant engine/mod.rs 's/^pub enum ServerState {/& Witness,/' '^new in a closed item.*ServerState::Witness'
    plant log_id.rs 's/^pub trait LogIdOptionExt {/& fn age();/; s/^impl.* LogIdOptionExt for .*{/& fn age() {}/' \
        '^new in a closed item.*LogIdOptionExt::age'
    plant node.rs 's/^pub struct BasicNode {/#[non_exhaustive] &/' '^no longer closed.*BasicNode'
    ;;
write)
    git archive "$release" | tar -xmC "$copy"
    cd "$copy"
    each_package write
    ;;
*)
    echo "api: there is no command $1; the first lines of $0 name them"
    exit 2
    ;;
esac
