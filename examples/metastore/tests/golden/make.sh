#!/usr/bin/env bash
# Writes an archive `COMMIT.tar.gz` with the programs of that commit. Every later release must open it.
# Usage: bash make.sh METASTORE RAFTCTL ARCHIVE. It needs curl with HTTP/2, and port 17396.
#
# `node` is the directory of a node that was killed while three deadlines were pending. Those of the keys `lasting` and `synced` are
# in its tables, and that of `logged` is only in its log. `backup` was taken before `logged` was written.
# The other files are gRPC responses to `List`: `consumer` is from the middle of the feed, `backed-up` is from just after the
# backup, and `last` is from just before the kill.
set -euo pipefail
metastore=$(realpath "$1")
raftctl=$(realpath "$2")
archive=$(realpath -m "$3")
address=127.0.0.1:17396
[ ! -e "$archive" ] || { echo "$archive already exists, and a fixture must never be replaced"; exit 1; }

# Prints a protobuf varint, in escapes for printf.
varint() {
    local rest=$1
    while ((rest >= 128)); do
        printf '\\x%02x' $((rest % 128 + 128))
        rest=$((rest / 128))
    done
    printf '\\x%02x' "$rest"
}

# string FIELD TEXT
string() {
    printf %s "$(varint $(($1 * 8 + 2)))$(varint ${#2})$2"
}

# call METHOD MESSAGE. The message must be shorter than 128 bytes. The response goes to the file `response`.
call() {
    printf %b "$2" >message
    printf %b "\\x00\\x00\\x00\\x00$(varint "$(wc -c <message)")$2" >request
    curl -fsS --http2-prior-knowledge -H 'content-type: application/grpc' --data-binary @request \
        --dump-header headers --output response "http://$address/metastore.Meta/$1"
    grep -q '^grpc-status: 0' headers || { cat headers; exit 1; }
}

# put KEY JSON [TTL_MS]
put() {
    call Put "$(string 1 "$1")$(string 2 "$2")${3:+\\x18$(varint "$3")}"
}

list_into() {
    call List ""
    mv response "$1"
}

cd "$(mktemp -d)"
"$metastore" serve 1 node 1=$address 2>log &
node=$!
trap 'kill -9 $node 2>/dev/null || true; rm -r "$PWD"' EXIT
curl -fs --retry 60 --retry-delay 1 --retry-all-errors --output /dev/null http://$address/node/v1/ready
"$raftctl" status --json --endpoints $address | grep -oE '"(cluster|app)_version": *[0-9]+'

put kept '{"port":5432}'
put deleted true
put lasting '"a year"' 31536000000
call NextId "$(string 1 jobs)"
list_into consumer

call Delete "$(string 1 deleted)"
put expired null 100
sleep 2
put synced '[1,2.5]' 4000
# Let a tick arm that deadline.
sleep 0.3
"$raftctl" snapshot --endpoints $address
"$raftctl" backup backup --endpoints $address
list_into backed-up

call NextId "$(string 1 jobs)"
put logged -7 4000
list_into last
kill -9 $node
wait || true

grep -q synced last || { echo "a key has expired too soon: run this again"; exit 1; }
tar --owner 0 --group 0 --numeric-owner -c node backup consumer backed-up last | gzip -9 >"$archive"
