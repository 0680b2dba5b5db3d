#!/usr/bin/env bash
# A real kube-apiserver admits the manifests of raft-kv and raft-meta in a namespace with the Pod Security level `restricted`.
# Usage: restricted.sh RAFT_META DIRECTORY_OF_KUBERNETES
set -euo pipefail
meta=$1 bin=$2 cache=true
# shellcheck source=raft-meta/checks/members.sh
. "$(dirname "$0")/../raft-meta/checks/members.sh"
# shellcheck source=raft-meta/checks/apiserver.sh
. "$(dirname "$0")/../raft-meta/checks/apiserver.sh"
files=("$(dirname "$0")"/../{docs/operating,raft-meta/deploy})

start_api
now k create namespace strict
# `enforce` judges only pods, and no controller makes any here. `warn` judges their templates by the same rules.
now k label namespace strict pod-security.kubernetes.io/{enforce,warn}=restricted
apply=(k --namespace strict --warnings-as-errors apply)
for file in "${files[@]/%//kubernetes.yml}"; do
    # The check can fail, for both templates.
    grep -v seccompProfile "$file" >"$dir/lax.yml"
    within 30 mentions "(would violate PodSecurity.*){2}" "${apply[@]}" --dry-run=server -f "$dir/lax.yml"
done
for file in "${files[0]}"/*.yml "${files[1]}"/*.yml; do now "${apply[@]}" -f "$file"; done
say "all pod templates are admitted as restricted"
