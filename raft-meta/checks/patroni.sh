#!/usr/bin/env bash
# Two PostgreSQL servers under Patroni, which keeps its lock in three members of raft-meta. The primary must stay while their
# leader is killed, and be replaced when its lease ends.
# Usage: patroni.sh RAFT_META
set -euo pipefail
meta=$1 bin=$(printf '%s\n' /usr/lib/postgresql/*/bin | tail -1)
# shellcheck source=raft-meta/checks/members.sh
. "$(dirname "$0")/members.sh"

home=$dir/postgres
mkdir "$home"
user=(env -i -C "$home" HOME="$home" PATH=/usr/bin:/bin)
# PostgreSQL does not run as root.
if [ "$(id -u)" = 0 ]; then
    chmod 711 "$dir" && chown postgres "$home"
    user+=(setpriv --reuid postgres --regid postgres --init-groups)
fi

# Patroni starts its server as a daemon, which outlives it.
end_server() {
    "${user[@]}" "$bin/pg_ctl" stop -m immediate -D "$home/$1" >/dev/null 2>&1 || true
}

end_servers() {
    local code=$?
    stop KILL "${!pids[@]}" 2>/dev/null || true
    end_server 1 && end_server 2
    (exit $code) && end_all || end_all
}
trap end_servers EXIT

start_patroni() {
    cat >"$home/$1.json" <<END
{"scope": "test", "name": "server-$1", "etcd3": {"hosts": "${endpoints//http:\/\//}"}, "watchdog": {"mode": "off"},
 "restapi": {"listen": "$host:765$1", "connect_address": "$host:765$1"},
 "bootstrap": {"dcs": {"ttl": 20, "loop_wait": 1, "retry_timeout": 9}, "initdb": [{"auth": "trust"}]},
 "postgresql": {"bin_dir": "$bin", "data_dir": "$home/$1", "pgpass": "$home/$1.pass", "parameters": {"unix_socket_directories": ""},
                "listen": "$host:766$1", "connect_address": "$host:766$1", "basebackup": {"checkpoint": "fast"},
                "pg_hba": ["host all all 127.0.0.0/8 trust", "host replication all 127.0.0.0/8 trust"],
                "authentication": {"superuser": {"username": "postgres"}, "replication": {"username": "standby"}}}}
END
    "${user[@]}" patroni "$1.json" </dev/null >"$dir/patroni-$1.log" 2>&1 &
    pids[patroni-$1]=$!
}

# Whether server $1 is the `primary` or a `replica`.
is() {
    curl -fsS -m 5 -o /dev/null "http://$host:765$1/$2"
}

sql() {
    "${user[@]}" "$bin/psql" -qtA "host=$host port=766$1 user=postgres" -c "$2"
}

say "two servers start"
start_patroni 1
within 90 is 1 primary
now sql 1 "create table cities (name text); insert into cities values ('Oslo')"
start_patroni 2
within 90 is 2 replica

say "the primary stays while the leader is killed five times"
for _ in {1..5}; do
    kill_leader
    sleep 4
    now is 1 primary
done
now prints 1 sql 1 "select timeline_id from pg_control_checkpoint()"
! grep -i demot "$dir/patroni-1.log" || fail "the primary has stepped down"

say "a switchover"
now "${user[@]}" patronictl -c 1.json switchover test --leader server-1 --candidate server-2 --force
within 60 is 2 primary
now sql 2 "insert into cities values ('Bern')"
within 90 prints "Bern Oslo" sql 1 "select name from cities order by 1"
within 60 is 1 replica

say "the primary dies, and its lease expires"
stop KILL patroni-2
end_server 2
within 90 is 1 primary
now prints "Bern Oslo" sql 1 "select name from cities order by 1"
say "all Patroni checks passed"
