#!/bin/bash
# Makes the files in this directory: certificates that OpenSSL makes and the TLS library refuses. Their keys protect nothing.
set -euo pipefail
cd "$(dirname "$0")"
request() { openssl req -nodes -days 36500 "$@"; }
curve() { openssl genpkey -algorithm ec -pkeyopt "ec_paramgen_curve:$1" -out "$2"; }
signed=(-x509 -CA ca.pem -CAkey ca.key -subj /CN=node -addext "basicConstraints=critical,CA:FALSE")

curve P-256 ca.key
curve P-256 p256.key
curve P-521 p521.key
request -x509 -key ca.key -subj /CN=ca -out ca.pem
request "${signed[@]}" -key p521.key -out p521.pem
request "${signed[@]}" -key p256.key -sha512 -out sha512.pem
# OpenSSL 3.0 makes version 1 if there are no extensions.
openssl req -new -key p256.key -subj /CN=node | openssl x509 -req -CA ca.pem -CAkey ca.key -days 36500 -out version-1.pem
rm ca.key
