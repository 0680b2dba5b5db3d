#!/usr/bin/env bash
# Compares the public API of the library packages with the lists in tests/api, which say what the releases have promised.
#   api.sh                 names everything that would break a program of a release, and fails if there is something
#   api.sh default-features, api.sh other-features   the two halves of that
#   api.sh planted         tests the comparison: with small packages, and with six breaks in a copy of the engine
#   api.sh write RELEASE   writes the lists of a release from its commit: for a new release, or for a compiler that names things differently
set -euo pipefail
cd "$(dirname "$0")/.."

declare -A commits=([0.2.0]=deae7ef [0.3.0]=c51daad2 [0.4.0]=436b47de [0.5.0]=8b7edf21)
releases=(0.2.0 0.3.0 0.4.0 0.5.0)
lists=$PWD/tests/api
packages=(engine adapters replication core multi log-store storage-sled tables network-http client node grpc logs)
# The first release of each package that 0.2.0 did not have.
declare -A first_release=([tables]=0.4.0 [grpc]=0.5.0)

# Comparisons share the build of the stage `programs`. Cargo would mistake a copy's packages for those, so copies are built apart.
case ${1-} in
planted | write) builds=api ;;
*) builds=checks ;;
esac
CARGO_TARGET_DIR=$(realpath -m "${CARGO_TARGET_DIR:-target}")/$builds
# Rustdoc's JSON is not stable.
export CARGO_TARGET_DIR RUSTDOC=$PWD/.ci/unstable-rustdoc.sh
json=$CARGO_TARGET_DIR/doc
tool=$CARGO_TARGET_DIR/debug/openraft-api
copy=$(mktemp -d)
trap 'rm -rf "$copy"' EXIT

document() {
    # Cargo does not know about the JSON files. If it found the pages of the stage `docs`, it might not run rustdoc.
    rm -rf "$json"
    RUSTDOCFLAGS="-Z unstable-options --output-format json --cap-lints allow ${more_flags:-}" \
        cargo doc --quiet --locked --no-deps --lib "$@"
}

# Calls `$1 JSON RELEASE/LIST` for each package, for each choice of features, and for each of `releases`.
each_package() {
    with_default_features "$1"
    with_other_features "$1"
}

with_default_features() {
    local name
    # The programs turn on these features. With others, cargo would check the whole library again.
    document "${packages[@]/#/--package=openraft-}" --features tokio/full
    for name in "${packages[@]//-/_}"; do
        since=${first_release[$name]-} each_release "$1" "$name"
    done
    # This package hides modules from its documentation which the releases have promised.
    more_flags=--document-hidden-items document --package=openraft-ctl
    each_release "$1" ctl
}

with_other_features() {
    local name
    # By default, this package has both of these features.
    for name in "" sled routes; do
        document --package=openraft-node --no-default-features --features "$name"
        each_release "$1" node "${name:-nothing}"
    done
    # Release 0.2.0 did not have this feature.
    [ "${releases[*]}" != 0.2.0 ] || return 0
    document --package=openraft-{adapters,node} --features testing
    for name in adapters node; do
        since=0.3.0 each_release "$1" $name testing
    done
}

# The same for the package $2, as it was documented last, with the features $3. It skips releases before `since`.
each_release() {
    local release
    for release in "${releases[@]}"; do
        [[ $release < ${since-} ]] || "$1" "$json/openraft_$2.json" "$release/openraft_$2${3:+-with-$3}.txt"
    done
}

compare() {
    "$tool" compare "$1" "$lists/$2" || broken+=("${2%.txt}")
}

write() {
    mkdir -p "$(dirname "$lists/$2")"
    "$tool" list "$1" >"$lists/$2"
}

# Changes engine/src/$1 of the copy by the sed command $2. The comparison must fail with a line that matches $3.
plant() {
    local file=engine/src/$1 said release
    sed "$2" "$file" >"$copy/$file"
    if cmp -s "$file" "$copy/$file"; then
        echo "api: $2 no longer changes $file"
        exit 1
    fi
    (cd "$copy" && document --package=openraft-engine)
    for release in "${releases[@]}"; do
        if said=$("$tool" compare "$json/openraft_engine.json" "$lists/$release/openraft_engine.txt") || ! grep -m1 "$3" <<<"$said"; then
            echo "api: $2 in $file is not noticed. The comparison with $release says: $said"
            exit 1
        fi
    done
    cp "$file" "$copy/$file"
}

cargo build --quiet --locked --manifest-path tests/api/Cargo.toml
case ${1:-compare} in
compare | default-features | other-features)
    broken=()
    [ "${1-}" = other-features ] || with_default_features compare
    [ "${1-}" = default-features ] || with_other_features compare
    [ ${#broken[@]} = 0 ] || { echo "api: programs would break, by these lists: ${broken[*]}"; exit 1; }
    echo "api: everything of the releases ${releases[*]} is there${1:+ ($1)}"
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
    releases=("${2:?api: name the release, one of: ${releases[*]}}")
    for name in "${!first_release[@]}"; do
        if [[ $2 < ${first_release[$name]} ]]; then
            read -ra packages <<<"${packages[*]/$name/}"
        fi
    done
    git archive "${commits[$2]:?api: there is no release $2}" | tar -xmC "$copy"
    cd "$copy"
    each_package write
    ;;
*)
    echo "api: there is no command $1; the first lines of $0 name them"
    exit 2
    ;;
esac
