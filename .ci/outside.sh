#!/usr/bin/env bash
# Uses the packages as authors do who do not work in this repository. A program may depend on the last commit by a git URL:
# the program of the README runs that way. It also runs with the packages as `cargo package` makes them, without the routes.
set -euo pipefail
cd "$(dirname "$0")/.."

target=$(realpath -m "${CARGO_TARGET_DIR:-target}")/unoptimized
export CARGO_TARGET_DIR=$target
# The same name each time, so that compiling leaves no more behind than it did the time before.
ground=${TMPDIR:-/tmp}/outside${target//[^a-zA-Z0-9]/-}
rm -rf "$ground"
mkdir -p "$ground"
trap 'rm -rf "$ground"' EXIT

# A new package $1 with the README's program, which depends on `openraft-node = { $2 }`; $3 ends its manifest.
package() {
    mkdir -p "$ground/$1/src" "$ground/$1/data"
    cat >"$ground/$1/Cargo.toml" <<END
[package]
name = "$1"
edition = "2024"

[dependencies]
openraft-node = { $2 }
serde = { version = "1", features = ["derive"] }
tokio = { version = "1", features = ["full"] }

# As in the workspace, so that dependencies are not compiled again.
[profile.dev]
debug = false
lto = "off"
incremental = false
codegen-units = 4

$3
END
    # Ports that nobody else is likely to use.
    sed "s/127\.0\.0\.1:790/127.0.0.1:$((1000 + RANDOM % 2000))/" examples/counter/src/main.rs >"$ground/$1/src/main.rs"
    # The versions that the tests ran with.
    cp Cargo.lock "$ground/$1/"
}

# Runs the package $1: three nodes add 1 and read the sum.
run() {
    local printed
    printed=$(cd "$ground/$1" && TMPDIR=$ground/$1/data cargo run -q)
    [ "$(tail -n 1 <<<"$printed")" = "node 3 reads: 3" ] || { echo "outside: $1 printed: $printed"; return 1; }
    echo "outside: $1: ok"
}

git diff --quiet HEAD || echo "outside: by-git has the last commit, without what is not committed"
git clone --quiet --bare . "$ground/openraft.git"
package by-git "git = \"file://$ground/openraft.git\"" ""
found=$(cd "$ground/by-git" && cargo tree --quiet --prefix none --invert openraft-node)
[[ $found == "openraft-node "*"openraft.git"* ]] || { echo "outside: by-git found: $found"; exit 1; }
run by-git

# Without cargo's own check, which builds every program too, and takes a dependency for compiled if its version is the same.
rm -f "$target"/package/*.crate
cargo package --workspace --locked --allow-dirty --no-verify -q
patches="[patch.crates-io]"
for crate in "$target"/package/openraft-*.crate; do
    name=$(basename "$crate" | sed 's/-[0-9].*//')
    mkdir "$ground/$name"
    # With the time of now: all packages have the same old one, by which cargo would take a changed file for compiled.
    tar -xmf "$crate" -C "$ground/$name" --strip-components 1
    patches+=$'\n'"$name = { path = \"../$name\" }"
done
package by-package 'path = "../openraft-node", default-features = false, features = ["sled"]' "$patches"
run by-package
