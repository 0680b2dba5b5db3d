#!/usr/bin/env bash
# Runs rustdoc with its unstable options allowed. If cargo saw this variable too, it would compile the dependencies again.
RUSTC_BOOTSTRAP=1 exec rustdoc "$@"
