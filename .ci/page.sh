#!/usr/bin/env bash
# The page of a node in a real browser: it asks for the token, gives the verdict, and follows when nodes are killed. A name that
# looks like HTML stays text.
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
export RAFT_KV_TOKEN_FILE=$dir/token
openssl rand -hex 16 >"$dir/token"
for id in 1 2 3; do
    "$program" serve --id $id --data "$dir/$id" --listen "$(node $id)" --name '<i id="html">kv</i>' --token-file "$dir/token" \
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

driver_answers() { curl -s "$driver/status" | grep -q '"ready":true'; }
soon "the driver answers" driver_answers
# Without a sandbox only as root, for whom chromium has none.
sandbox=$([ "$(id -u)" = 0 ] && echo ', "--no-sandbox"' || true)
opened=$(ask /session "{\"capabilities\": {\"alwaysMatch\": {\"browserName\": \"chrome\", \"goog:chromeOptions\": {
    \"binary\": \"$(command -v chromium)\", \"args\": [\"--headless\", \"--disable-gpu\", \"--disable-quic\", \"--no-first-run\",
    \"--disable-background-networking\", \"--disable-component-update\", \"--disable-sync\"$sandbox]}}}}")
session=$(sed -n 's/.*"sessionId":"\([0-9a-f]*\)".*/\1/p' <<<"$opened")
[ -n "$session" ] || { echo "page: no browser: $opened"; exit 1; }
open_page() { ask "/session/$session/url" "{\"url\": \"http://$(node 1)/\"}" >/dev/null; }
# Whether the element with the id $1 has the words $2.
says() { holds "document.getElementById('$1').textContent.includes('$2')"; }
shows() { holds "document.querySelector('[data-node=\\\"$1\\\"][data-role=$2]')"; }
is() { says verdict "$2" && holds "document.getElementById('banner').dataset.state === '$1'"; }

open_page
soon "the page asks for the token" says verdict "requires a token"
holds "(document.getElementById('token').value = '$(cat "$dir/token")', document.querySelector('button').click(), true)"
soon "the cluster is healthy" is healthy Healthy
# Only now, because the start of the browser can cause an election.
led_by_2() { "$program" transfer-leader --endpoints "$nodes" --to 2 >/dev/null && shows 2 leader; }
soon "node 2 leads on the page" led_by_2
holds "document.title.includes('<i') && !document.getElementById('html')" || { echo "page: a name became HTML"; exit 1; }
"$program" put --endpoints "$nodes" city Oslo >/dev/null
soon "the write is on a curve" holds "document.querySelector('#times path').getAttribute('d')"
# raft-kv has no groups, so the page is given some. Its next look takes them away again.
place="state: 'healthy', leader: 1, voters: [1], working: [1], reads_per_s: 0"
places="{group: 7, $place, bytes: 3145728, writes_per_s: 0}, {group: 8, $place, bytes: null, writes_per_s: 40}"
draw="seen.map = {...seen.map, groups: [$places]}, pointAt(7)"
soon "a group has its size" holds "($draw, byId('place').textContent.includes('3 MiB; 0 writes'))"
soon "the largest and the busiest group are named" \
    holds "($draw, /^Largest: group 7 .3 MiB.Busiest: group 8 .40 requests per second.$/.test(byId('loads').textContent))"

disown -a
kill -9 "${started[1]}"
soon "node 2 is silent on the page" shows 2 silent
soon "the cluster bears no further failure" is degraded "Cannot tolerate a failure"
soon "the page says what to do" says advice "Start node 2"
open_page
soon "the events survive a reload" says events "no response from node 2"

kill -9 "${started[2]}"
soon "the cluster is down" is down Down
soon "the curve shows the outage" holds "[...document.querySelectorAll('#rates .outage')].some(it => it.width.baseVal.value > 2)"
kill -9 "${started[0]}"
soon "the page gives up its verdict" is unknown "is not responding"
ask "/session/$session/url" '{"url": "about:blank"}' >/dev/null
curl -s -X DELETE "$driver/session/$session" >/dev/null
echo "page: ok"
