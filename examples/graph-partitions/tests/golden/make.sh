#!/usr/bin/env bash
# Writes an archive `COMMIT.tar.gz` with the program of that commit. Every later release must open it.
# Usage: bash make.sh GRAPH RAFTCTL ARCHIVE
# `node` is the directory of a node that was killed. It has a plan of three partitions, in a snapshot, and the edges from `a` to `f`.
# `backup` is in format 3, and lacks the last edge. It needs the port 17394.
set -euo pipefail
graph=$(realpath "$1") raftctl=$(realpath "$2") archive=$(realpath -m "$3") address=127.0.0.1:17394
cd "$(mktemp -d)"
"$graph" serve --id 1 --data node --cluster 1=$address --partitions 3 >log 2>&1 &
trap 'kill -9 $! 2>/dev/null || true; rm -r "$PWD"' EXIT
sleep 4
printf 'a b\nb c\nc d\nd e\n' | "$graph" load - --nodes $address
"$raftctl" backup backup --endpoints $address
echo 'e f' | "$graph" load - --nodes $address
"$raftctl" status --json --endpoints $address | grep -oE '"(cluster|app)_version": *[0-9]+'
kill -9 $!
wait || true
tar -czf "$archive" --owner 0 --group 0 --numeric-owner node backup
