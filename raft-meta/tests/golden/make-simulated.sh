#!/usr/bin/env bash
# Writes restores-for-simulation.tar.gz into this directory. Usage: bash make-simulated.sh ETCD
# It has what etcdutl restores from two snapshots: for three members at the first addresses of a simulation, and without cluster
# flags. The key `city` has the name of the snapshot, and `leased` has a lease of 5 s. It needs the ports 17394 and 17395.
set -euo pipefail
program=$(realpath "$1") golden=$(realpath "$(dirname "$0")")
cd "$(mktemp -d)"
"$program" --data-dir source --listen-client-urls http://127.0.0.1:17394 --advertise-client-urls http://127.0.0.1:17394 \
    --listen-peer-urls http://127.0.0.1:17395 2>log &
trap 'kill $!; rm -r "$PWD"' EXIT
ctl() { "${program}ctl" --endpoints 127.0.0.1:17394 --dial-timeout 30s --command-timeout 30s "$@"; }
members=m0=http://198.18.0.1:2380,m1=http://198.18.0.2:2380,m2=http://198.18.0.3:2380
for snapshot in monday tuesday; do
    ctl put city $snapshot
    ctl put leased held --lease "$(ctl lease grant 5 | cut -d ' ' -f 2)"
    ctl snapshot save $snapshot.db
    "${program}utl" snapshot restore $snapshot.db --data-dir $snapshot/alone
    for number in 0 1 2; do
        "${program}utl" snapshot restore $snapshot.db --data-dir $snapshot/m$number --name m$number --initial-cluster $members \
            --initial-advertise-peer-urls "http://198.18.0.$((number + 1)):2380"
    done
done
# The rest of each log is zeros.
truncate --size 4096 ./*/*/member/wal/*.wal
tar -czf "$golden/restores-for-simulation.tar.gz" monday tuesday
