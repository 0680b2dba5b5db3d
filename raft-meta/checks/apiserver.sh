# A real kube-apiserver on the endpoints of `members.sh`. The script sets `bin` and `cache` first.
# shellcheck shell=bash disable=SC2154,SC2034

api=https://$host:7643 token=$(openssl rand -hex 12)
openssl req -x509 -newkey rsa:2048 -nodes -days 1 -subj /CN=api -addext "subjectAltName=IP:$host" \
    -keyout "$dir/key" -out "$dir/cert" 2>/dev/null
echo "$token,tester,tester" >"$dir/users"
# With an empty environment, neither program finds another cluster.
kubectl=(env -i HOME="$dir" "$bin/kubectl" --server "$api" --certificate-authority "$dir/cert" --token "$token")

# run_api ENDPOINTS PORT: starts it in the background.
run_api() {
    env -i "$bin/kube-apiserver" --etcd-servers "$1" --watch-cache="$cache" --etcd-compaction-interval "${compacts_every:-5m}" --event-ttl 3s \
        --bind-address "$host" --advertise-address "$host" --secure-port "$2" --endpoint-reconciler-type none \
        --tls-cert-file "$dir/cert" --tls-private-key-file "$dir/key" --token-auth-file "$dir/users" \
        --service-account-issuer "$api" --service-account-key-file "$dir/key" --service-account-signing-key-file "$dir/key" \
        --service-cluster-ip-range 127.255.0.0/24 >>"$dir/api.log" 2>&1 &
}

start_api() {
    run_api "$endpoints" 7643
    pids[api]=$!
    within 180 prints ok k get --raw /readyz
    within 60 k get namespace default
}

k() {
    "${kubectl[@]}" --request-timeout 30s "$@"
}
