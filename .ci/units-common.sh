# What the scripts that run systemd's units have in common. They define `here`, which prints the file $1 as it would be on machine $2.
# shellcheck shell=bash disable=SC2034

# shellcheck source=.ci/processes.sh
. "$(dirname "${BASH_SOURCE[0]}")/processes.sh"

# The value of the setting $3 in the unit $1 on machine $2, without systemd's escapes.
setting() {
    here "$1" "$2" | sed -n "s/^$3=//p" | sed 's/\$\$/$/g; s/%%/%/g'
}

# start_unit UNIT MACHINE VARIABLE...: returns when the program says that it is ready, as `systemctl start` does. So a node
# must say that while it waits for the others.
start_unit() {
    local socket=$dir/$2.notify
    [ "$(setting "$1" "$2" Type)" = notify ] || fail "$1 has not Type=notify"
    python3 -uc 'import socket, sys
manager = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
manager.bind(sys.argv[1])
while True: print(manager.recv(4096).decode())' "$socket" >"$socket.log" &
    pids[manager-$2]=$!
    within 30 test -S "$socket"
    # A service has no terminal.
    env -i NOTIFY_SOCKET="$socket" "${@:3}" setsid sh -c "exec $(setting "$1" "$2" ExecStart)" </dev/null 2>"$dir/$2.log" &
    pids[$2]=$!
    within 60 grep -x READY=1 "$socket.log"
}

new=(openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes -days 30)
"${new[@]}" -subj /CN=ca -keyout "$dir/ca.key" -out "$dir/ca.pem" 2>/dev/null
"${new[@]}" -subj /CN=node -CA "$dir/ca.pem" -CAkey "$dir/ca.key" -addext basicConstraints=CA:FALSE -addext "subjectAltName=IP:$host" \
    -keyout "$dir/node.key" -out "$dir/node.pem" 2>/dev/null
