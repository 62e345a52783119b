# What the tests of packages share. They run as root, in namespaces of their own, and install only into throw-away roots.
# shellcheck shell=bash disable=SC2034,SC2154

checkout=$(realpath "${script%/*}/../..")
source "$checkout/ops/packaging/common.sh"
say() { printf '%s\n' "$*" >&2; }

# isolate ARGUMENTS…: runs the script again with the folder $work. When it ends, so do its processes and mounts.
isolate() {
    if [[ -n ${MOSO_PACKAGES_WORK:-} ]]; then
        work=$MOSO_PACKAGES_WORK
        # The first process of a namespace ignores signals that it does not handle.
        trap 'exit 130' INT TERM
        return
    fi
    ((EUID == 0)) || fail "this test needs root's right to mount"
    work=$(mktemp -d)
    trap clean_up EXIT
    MOSO_PACKAGES_WORK=$work unshare --mount --pid --fork --kill-child --mount-proc "$script" "$@"
    exit
}

clean_up() {
    local group
    if [[ -f $work/groups ]]; then
        while read -r group; do find "$group" -depth -type d -delete || true; done <"$work/groups"
    fi
    rm -rf "$work"
}

# check WHAT COMMAND…
check() {
    "${@:2}" >"$work/said" 2>&1 || { cat "$work/said" >&2 && fail "FAILED: $1"; }
    say "ok: $1"
}

# Whether the command that was checked last has printed this.
said() { grep -qF -- "$1" "$work/said" || { cat "$work/said" >&2 && fail "FAILED: expected the words: $1"; }; }

not() { ! "$@"; }

# gives TEXT COMMAND…
gives() {
    local found
    found=$("${@:2}") || true
    [[ $found == "$1" ]] || { echo "expected: $1; found: $found" && false; }
}

# soon COMMAND…: waits until it succeeds.
soon() {
    local end=$((SECONDS + 180))
    until "$@" >"$work/tried" 2>&1; do
        ((SECONDS < end)) || { cat "$work/tried" && return 1; }
        sleep 0.3
    done
}

# The one package in $packages that matches a pattern.
package() {
    local found
    mapfile -t found < <(compgen -G "$packages/$1")
    ((${#found[@]} == 1)) || fail "expected one $1 in $packages, found ${#found[@]}"
    printf '%s\n' "${found[0]}"
}

find_packages() {
    wheel=$(package 'moso-*.whl')
    deb=$(package 'moso_*.deb')
    rpm=$(package 'moso-*.rpm')
    archive=$(package 'moso-*.tar.gz')
    image=$(package 'moso-*-image-*.tar')
    mkdir "$work/archive"
    tar -xf "$archive" -C "$work/archive" --strip-components 1
    moso=$work/archive/bin/moso
    version=$("$moso" --version | cut -d' ' -f2)
}

# new_root NAME BASE: makes $work/NAME, which begins as BASE and has the packages in /packages.
new_root() {
    mkdir "$work/$1"{,.upper,.work}
    mount -t overlay overlay -o "lowerdir=$2,upperdir=$work/$1.upper,workdir=$work/$1.work" "$work/$1"
    mkdir -p "$work/$1/packages"
    mount --bind -o ro "$packages" "$work/$1/packages"
}

# inside NAME COMMAND…: runs a command in a root, with nothing of this environment.
inside() { unshare --mount --pid --fork --kill-child "$checkout/tests/packages/enter" "$work/$1" "${@:2}"; }

# offline COMMAND…: with a network of its own, which has only loopback.
offline() {
    if [[ ! -e $work/network ]]; then
        touch "$work/network"
        unshare --net="$work/network" ip link set lo up
    fi
    # shellcheck disable=SC2016
    nsenter --net="$work/network" bash -c "$(declare -p work checkout; declare -f inside)"'; "$@"' bash "$@"
}

# A script that starts a cluster, runs the README's first job, and counts the jobs that have finished.
first_job() {
    local commands
    commands=$(sed -n '/^```console$/,/^```$/{s/^\$ //p;/^```$/q}' "$checkout/README.md")
    # This runs in a subshell, so only the script can fail the test.
    [[ $commands == *"--count 1000 --wait"* ]] || commands="echo 'the README has no first job that waits for 1000 jobs'; exit 1"
    cat <<END
set -e
cd "\$HOME"
moso-node --version
moso up >up.log 2>&1 &
up=\$!
trap 'cat up.log; tail -n 3 worker.log' EXIT
until moso cluster >/dev/null 2>&1; do kill -0 \$up; sleep 0.2; done
$commands
moso jobs --state finished --count --output json | grep '"jobs": 1000,'
END
}

# image_bundle FOLDER: lets a bundle of umoci run the first job as Kubernetes would, with a root that cannot be written.
image_bundle() {
    mkdir -m 700 "$1/volume"
    chown --reference "$1/rootfs/var/lib/moso" "$1/volume"
    python3 - "$1/config.json" "$(first_job)" "moso-test-${work##*.}" <<'END'
import json, sys
path, script, group = sys.argv[1:]
config = json.load(open(path))
assert config["process"]["args"] == ["moso"], config["process"]
config["process"].update(terminal=False, args=["sh", "-c", f"test $(id -u) = 10001 || exit 1\n{script}"], rlimits=[])
config["root"]["readonly"] = True
config["linux"]["cgroupsPath"] = group
config["mounts"].append({"destination": "/tmp", "type": "tmpfs", "source": "tmpfs"})
config["mounts"].append({"destination": "/var/lib/moso", "type": "bind", "source": "volume", "options": ["bind"]})
json.dump(config, open(path, "w"))
END
}
