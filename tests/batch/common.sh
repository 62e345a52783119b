# What `slurm` and `condor` share. Each defines $script, $wanted, `unpack`, `inside` and `controller`, and then calls `main`.
# shellcheck shell=bash disable=SC2034,SC2154

checkout=$(realpath "${script%/*}/../..")
source "$checkout/tests/suite/install.sh"
# Batch jobs may have another home directory.
export MOSO_TEST_CACHE=$test_cache
cache=$test_cache/${script##*/}
# The folder of one run. It is in a file system that ends with the namespaces, so not even SIGKILL leaves it behind.
work=/run/batch
# HTCondor's user must be able to read what root makes, and munge refuses folders that others can write to.
umask 022

fail() {
    printf '%s: %s\n' "${script##*/}" "$*" >&2
    exit 1
}

usage() {
    sed -n '2,/^[^#]/s/^# \{0,1\}//p' "$script"
    exit "$1"
}

# soon WHAT COMMAND…: waits until the command succeeds.
soon() {
    local end=$((SECONDS + 120)) said
    until said=$("${@:2}" 2>&1); do
        ((SECONDS < end)) || fail "waited in vain until $1. $said"
        sleep 0.1
    done
}

# isolated OPTION… COMMAND…: in namespaces that end when this script ends. `unshare` ignores SIGTERM, so it cannot take the
# script's place, and it would outlive the script without `setpriv`.
isolated() { setpriv --pdeathsig KILL unshare --mount --pid --fork --kill-child --mount-proc "$@"; }

show_logs() {
    local log
    for log in "$work"/log/*; do
        if [[ -f $log && -s $log ]]; then tail --verbose --lines 15 "$log" >&2; fi
    done
}

# The first process of the namespaces. It stays a shell, because a shell reaps the orphans that it inherits.
first_process() {
    (($$ == 1)) || usage 2 >&2
    # Such a process ignores signals that it does not handle.
    trap 'exit 130' INT TERM
    mount -t tmpfs -o mode=755 tmpfs /run
    mkdir "$work" "$work"/{bin,log}
    trap '(($? == 0)) || show_logs' EXIT
    PATH=$PATH:/usr/sbin ip link set lo up
    # The machine's own name need not lead to loopback.
    hostname localhost
    printf '#!/bin/bash\nexec %q controller "$@"\n' "$script" >"$work/bin/batch-controller"
    chmod 755 "$work/bin/batch-controller"
    inside "$@"
}

main() {
    case "${1:-}:$#" in
        install:1 | run:[2-9] | run:??*)
            ((EUID == 0)) || fail "this needs root's right to mount"
            once "${script##*/}" unpack "$wanted"
            if [[ $1 == run ]]; then isolated --net --uts "$script" first-process "${@:2}"; fi
            ;;
        first-process:*) first_process "${@:2}" ;;
        controller:*)
            [[ $# == 2 && $2 =~ ^(stop|start)$ ]] || fail "usage: batch-controller stop|start"
            controller "$2"
            ;;
        --help:1 | -h:1) usage 0 ;;
        *) usage 2 >&2 ;;
    esac
}
