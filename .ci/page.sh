#!/usr/bin/env bash
# The status page in a real browser: it asks for the token, shows the health and the requests, and follows when nodes are killed.
# Names and keys that look like HTML stay text.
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
holds() { [[ $(ask "/session/$session/execute/sync" "{\"script\": \"return Boolean($1)\", \"args\": []}") == *'"value":true'* ]]; }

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
holds "(document.getElementById('token').value = '$(cat "$dir/token")', document.querySelector('#login button').click(), true)"
soon "the cluster is healthy" is healthy Healthy
# Only now, because the start of the browser can cause an election.
led_by_2() { "$program" transfer-leader --endpoints "$nodes" --to 2 >/dev/null && shows 2 leader; }
soon "node 2 leads on the page" led_by_2
holds "document.title.includes('<i') && !document.getElementById('html')" || { echo "page: a name became HTML"; exit 1; }
"$program" put --endpoints "$nodes" city Oslo >/dev/null
soon "the write is on a curve" holds "document.querySelector('#write-times path').getAttribute('d')"
# Some figures cover only the last few seconds, so each attempt writes the key $1 again before it runs the other arguments.
after_put() { "$program" put --endpoints "$nodes" "$1" Oslo >/dev/null && "${@:2}"; }
soon "a write has its stages" after_put city says write-stages commit
soon "a node has its sync time" after_put city holds "/[0-9] m?s/.test(document.querySelector('[data-column^=Log]').textContent)"
holds "(document.querySelector('[data-node] button').click(), true)"
soon "a node opens to show its details" says nodes "Open files"
holds "(document.querySelector('[data-sort=Memory]').click(), true)"
soon "the nodes can be sorted" holds "document.querySelector('[aria-sort]').textContent === 'Memory'"
soon "the legend has the values under the pointer" \
    after_put city holds "(pointAtTime(Date.now()), /p99 [0-9]/.test(byId('write-times-legend').textContent))"
"$program" snapshot --endpoints "$nodes" >/dev/null
soon "an admin request is among the events" says events "POST /snapshot"

# The key ends with a right-to-left override and an escape character.
odd_key=$'<i id=key>\xe2\x80\xae\e'
soon "a key is among the hot spots" after_put "$odd_key" says hot-spots '<i id=key>'
holds "!document.getElementById('key')" || { echo "page: a key became HTML"; exit 1; }
soon "control characters are spelled out" \
    after_put "$odd_key" holds "/<i id=key>.u[{]202e[}].u[{]1b[}]/.test(byId('hot-spots').textContent)"

# This cluster has no groups, no slow requests and few nodes, so the page is given them. Its next poll takes them away again.
place="state: 'healthy', leader: 1, voters: [1], working: [1], reads_per_s: 0"
places="{group: 7, $place, bytes: 3145728, writes_per_s: 0}, {group: 8, $place, bytes: null, writes_per_s: 40}"
draw="seen.map = {...seen.map, groups: [$places]}, pointAt(7)"
soon "a group has its size" holds "($draw, byId('place').textContent.includes('3 MiB; 0 writes'))"
soon "the largest and the busiest group are named" \
    holds "($draw, /^Largest: group 7 .3 MiB.Busiest: group 8 .40 requests per second.$/.test(byId('loads').textContent))"
soon "one request is singular" \
    holds "($draw, seen.map.groups[1].writes_per_s = 1, redraw(), byId('loads').textContent.includes('(1 request per second)'))"
resize="{goal: 9, moving: null, slots_left: 5, bytes_moved: 2 ** 20, bytes_left: 3 * 2 ** 20, obstacle: 'a backup is running'}"
soon "a resize has its progress and its blocker" \
    holds "(seen.resize = $resize, redraw(), /Resizing to 9 groups25%.*a backup is running/.test(byId('operations').textContent))"
slow="{node: 1, age_ms: 0, operation: 'put', key: '<i id=slow-key>' + 'k'.repeat(250), caller: '<i id=caller>', outcome: 'ok', \
    request_bytes: 1, response_bytes: 1, took_ms: 500, stages: {queue: 100, commit: 400}}"
soon "a slow request has its key, its caller and its longest stage" \
    holds "(seen.activity.slow = [$slow], redraw(), /<i id=slow-key>.*<i id=caller>.*80% in commit/.test(byId('slow').textContent))"
soon "hidden keys are explained" holds "(seen.activity.shows_keys = false, redraw(), byId('hot-note').textContent.includes('operator role'))"
soon "an old member is named" holds "(seen.activity.missing_nodes = [3], redraw(), byId('missing').textContent.includes('node 3 (release 0.5.0'))"
ask "/session/$session/goog/cdp/execute" '{"cmd": "Emulation.setDeviceMetricsOverride",
    "params": {"width": 390, "height": 800, "deviceScaleFactor": 1, "mobile": false}}' >/dev/null
fifty="seen.nodes = Array.from({length: 50}, (_, index) => ({...seen.nodes[0], id: index + 1})), view.expanded.add('nodes')"
soon "fifty nodes and a long key fit on a phone" holds "($fifty, seen.activity.slow = [$slow], redraw(), \
    document.querySelectorAll('[data-node]').length === 50 && document.documentElement.scrollWidth <= 390)"
# Whether the advice has the words $1 when group 7 is down too.
advises_for_a_lost_group() {
    holds "(seen.map = {...seen.map, verdict: 'down', leaderless: [7]}, redraw(), byId('advice').textContent.includes('$1'))"
}

disown -a
kill -9 "${started[1]}"
soon "node 2 is silent on the page" shows 2 silent
soon "the cluster bears no further failure" is degraded "Cannot tolerate a failure"
soon "the page says what to do" says advice "Start node 2"
soon "the figures say that they lack node 2" says missing "node 2 (not responding)"
soon "a lost group can be recovered while group 0 has a quorum" advises_for_a_lost_group "raftctl recover-groups in"
open_page
soon "the events survive a reload" says events "no response from node 2"

kill -9 "${started[2]}"
soon "the cluster is down" is down Down
soon "without that quorum, the whole cluster must be recovered" advises_for_a_lost_group "raftctl recover in"
soon "the curve shows the outage" holds "[...document.querySelectorAll('#rates .outage')].some(it => it.width.baseVal.value > 2)"
kill -9 "${started[0]}"
soon "the page gives up its verdict" is unknown "is not responding"
holds "(window.fetch = async () => Response.json({message: 'no role'}, {status: 403}), true)"
soon "a refusal is not taken for silence" is unknown "Access denied"
ask "/session/$session/url" '{"url": "about:blank"}' >/dev/null
curl -s -X DELETE "$driver/session/$session" >/dev/null
echo "page: ok"
