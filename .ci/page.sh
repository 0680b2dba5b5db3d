#!/usr/bin/env bash
# The page of a node in a real browser: it shows the cluster, and follows when the leader is killed. A name that looks like HTML
# stays text.
set -euo pipefail
cd "$(dirname "$0")/.."

program=${CARGO_TARGET_DIR:-target}/debug/raft-kv
dir=$(mktemp -d)
base=$((20000 + RANDOM % 10000))
driver=http://127.0.0.1:$((base + 9))
started=()
trap 'kill -9 "${started[@]}" 2>/dev/null || true; wait 2>/dev/null || true; rm -rf "$dir"' EXIT

node() { echo "127.0.0.1:$((base + $1))"; }
nodes="$(node 1),$(node 2),$(node 3)"
for id in 1 2 3; do
    "$program" serve --id $id --data "$dir/$id" --listen "$(node $id)" --name '<i id="html">kv</i>' \
        --cluster "1=$(node 1),2=$(node 2),3=$(node 3)" 2>"$dir/$id.log" &
    started+=($!)
done
chromedriver --port=$((base + 9)) >"$dir/driver.log" 2>&1 &
started+=($!)

# Runs the rest of the arguments until they succeed, for 30 seconds at most.
soon() {
    local what=$1 end=$((SECONDS + 30))
    shift
    until "$@"; do
        [ $SECONDS -lt $end ] || { echo "page: $what: not within 30 s"; tail -n 3 "$dir"/*.log; exit 1; }
        sleep 0.2
    done
}

# Sends the JSON in $2 to the browser's driver.
ask() { curl -sS --max-time 60 -H 'content-type: application/json' -d "$2" "$driver$1"; }
# Whether the JavaScript expression is true in the page.
holds() { [[ $(ask "/session/$session/execute/sync" "{\"script\": \"return Boolean($1)\", \"args\": []}") == *true* ]]; }

ready() { "$program" health --endpoints "$nodes" >/dev/null 2>&1; }
soon "the cluster is ready" ready
"$program" transfer-leader --endpoints "$nodes" --to 2 >/dev/null

driver_answers() { curl -s "$driver/status" | grep -q '"ready":true'; }
soon "the driver answers" driver_answers
# Without a sandbox only as root, for whom chromium has none.
sandbox=$([ "$(id -u)" = 0 ] && echo ', "--no-sandbox"' || true)
opened=$(ask /session "{\"capabilities\": {\"alwaysMatch\": {\"browserName\": \"chrome\", \"goog:chromeOptions\": {
    \"binary\": \"$(command -v chromium)\", \"args\": [\"--headless\", \"--disable-gpu\", \"--disable-quic\", \"--no-first-run\",
    \"--disable-background-networking\", \"--disable-component-update\", \"--disable-sync\"$sandbox]}}}}")
session=$(sed -n 's/.*"sessionId":"\([0-9a-f]*\)".*/\1/p' <<<"$opened")
[ -n "$session" ] || { echo "page: no browser: $opened"; exit 1; }
ask "/session/$session/url" "{\"url\": \"http://$(node 1)/node/v1/ui\"}" >/dev/null

shows() { holds "document.querySelector('[data-node=\\\"$1\\\"][data-role=$2]')"; }
soon "node 2 leads on the page" shows 2 leader
holds "document.title.startsWith('<i') && !document.getElementById('html')" || { echo "page: a name became HTML"; exit 1; }
kill -9 "${started[1]}"
soon "node 2 is down on the page" shows 2 down
another_leads() { holds "document.querySelector('[data-role=leader]')"; }
soon "another node leads on the page" another_leads
holds "document.getElementById('events').textContent.includes('node 2 does not answer')" ||
    { echo "page: there is no event"; exit 1; }
ask "/session/$session/url" '{"url": "about:blank"}' >/dev/null
curl -s -X DELETE "$driver/session/$session" >/dev/null
echo "page: ok"
