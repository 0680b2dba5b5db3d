#!/bin/sh
# What the pages get as `cargo` in `walk --programs`, so that the walk compiles the library only once.
# WALK_PROGRAMS is the directory with the workspace's programs, and WALK_CARGO is the real cargo.
set -eu

case "${1-} ${2-}" in
"build -p") exit 0 ;;
"run -p")
    case $3 in
    graph-partitions) program=graph ;;
    openraft-ctl) program=raftctl ;;
    *) program=$3 ;;
    esac
    shift 3
    case ${1-} in
    --) shift ;;
    ?*) echo "cargo would take $1 as its own argument: put -- before it" >&2 && exit 1 ;;
    esac
    exec "$WALK_PROGRAMS/$program" "$@"
    ;;
# The reader's own packages need this feature only in their tests. With it everywhere, they all share one build.
"build "* | "run "* | "test "*)
    command=$1
    shift
    exec "$WALK_CARGO" "$command" --features openraft-node/testing "$@"
    ;;
esac
exec "$WALK_CARGO" "$@"
