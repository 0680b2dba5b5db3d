# The ledger, `.ci/last-passed`: the commit at which each stage outside the default `.ci/run` last passed.
# Its names are `run/STAGE` for the stages that `.ci/run` runs on request, and `long/STAGE` for those of `.ci/long`.
# shellcheck shell=bash

ledger=.ci/last-passed

# Prints the commit that is checked out. Fails if any file except the ledger differs from it.
clean_commit() {
    local changes
    changes=$(git --no-optional-locks status --porcelain --untracked-files=normal -- . ":!$ledger") || return
    [ -z "$changes" ] && git rev-parse --short=10 HEAD
}

# Records that the stage $1 has passed at the commit $2, in place of its earlier line.
write_to_ledger() {
    (
        # Stages may run side by side.
        flock 9
        touch "$ledger"
        lines=$(awk -v stage="$1" '$1 != stage' "$ledger")
        printf '%s\n%s %s\n' "$lines" "$1" "$2" | sed '/^$/d' | LC_ALL=C sort >"$ledger"
    ) 9<.ci
}

# Every stage of this run is credited to this commit, because a stage may use what an earlier one has built. It is empty if the
# tree is not clean.
ledger_commit=$(clean_commit 2>/dev/null) || true

# Call this after every stage. Once the tree has differed from `ledger_commit`, no later stage of the run is recorded.
# shellcheck disable=SC2154 # stages.sh sets `records`.
watch_the_tree() {
    [ -n "$ledger_commit" ] && [ "$(clean_commit)" = "$ledger_commit" ] || touch "$records/tree-differs"
}

# Records the stage $1, which has just passed.
record_pass() {
    if [ -e "$records/tree-differs" ]; then
        echo "== $1 is not recorded in $ledger, because the tree had uncommitted changes or changed during the run"
    else
        write_to_ledger "$1" "$ledger_commit"
        echo "== $1 is recorded in $ledger"
    fi
}

# Prints how long ago each of the named stages passed. Fails if one never did.
show_ledger() {
    local stage commit age status=0
    for stage; do
        commit=$(awk -v stage="$stage" '$1 == stage { print $2 }' "$ledger" 2>/dev/null) || true
        if [ -z "$commit" ]; then
            printf '%-22s never\n' "$stage"
            status=1
        else
            age=$(git rev-list --count "$commit..HEAD" 2>/dev/null) || age="an unknown number of"
            printf '%-22s %s, %s commits ago\n' "$stage" "$commit" "$age"
        fi
    done
    return $status
}
