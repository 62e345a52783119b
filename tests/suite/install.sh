# Installs other projects' programs for the tests, once for all checkouts of this user.
# shellcheck shell=bash

test_cache=${MOSO_TEST_CACHE:-${XDG_CACHE_HOME:-$HOME/.cache}/moso/tests}

missing() {
    printf '%s\n' "$*" >&2
    exit 1
}

have() { PATH=$PATH:/usr/sbin command -v "$1" >/dev/null; }

# once NAME COMMAND…: runs the command in the empty directory NAME of the cache, unless the same command has succeeded there.
once() {
    local directory=$test_cache/$1
    shift
    # Tests that run as another user cannot take the lock.
    [[ $(cat "$directory.made" 2>/dev/null) != "$*" ]] || return 0
    (
        umask 022
        mkdir -p "$test_cache"
        exec 9>"$directory.lock"
        flock 9
        [[ $(cat "$directory.made" 2>/dev/null) != "$*" ]] || exit 0
        rm -rf --one-file-system "$directory" "$directory.made"
        mkdir "$directory"
        cd "$directory"
        "$@" >&2
        printf '%s\n' "$*" >"$directory.made"
    )
}

# Changes the system only as root, and never through sudo.
apt_install() {
    { ((EUID == 0)) && have apt-get; } || missing "install the packages $*"
    apt-get update -qq >&2
    DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends "$@" >&2
}

# programs PROGRAM[:PACKAGE]…
programs() {
    local program packages=()
    for program; do have "${program%:*}" || packages+=("${program#*:}"); done
    ((${#packages[@]} == 0)) || apt_install "${packages[@]}"
}

# apt_unpack DIRECTORY PACKAGE…: without installing them, which would create users and start services.
apt_unpack() {
    local file download=(apt-get download -qq -o "APT::Sandbox::User=$(id -un)" "${@:2}")
    "${download[@]}" || { apt-get update -qq && "${download[@]}"; } || missing "cannot download Debian's ${*:2}"
    mkdir -p "$1"
    for file in ./*.deb; do dpkg --extract "$file" "$1"; done
    rm ./*.deb
}

# Like apt_unpack, from Debian's suite `testing`. The system's own lists of packages stay as they are.
apt_unpack_testing() {
    local mirror
    apt-get update -qq 2>/dev/null || true
    mirror=$(apt-get indextargets --format '$(REPO_URI)' 'Origin: Debian' 'Label: Debian' | sed -n 1p)
    [[ -n $mirror ]] || missing "use Debian, whose suite testing has a current ${*:2}"
    mkdir -p lists/partial
    echo "deb $mirror testing main" >sources.list
    printf 'Dir::%s "%s";\n' Etc::SourceList "$PWD/sources.list" Etc::SourceParts - State::Lists "$PWD/lists" Cache "$PWD" >apt.conf
    APT_CONFIG=$PWD/apt.conf apt-get update -qq -o "APT::Sandbox::User=$(id -un)"
    APT_CONFIG=$PWD/apt.conf apt_unpack "$@"
    rm -rf lists ./*.bin
}

python_with_venv() {
    python3 -c 'import ensurepip, venv' 2>/dev/null || apt_install python3-venv
    python3 -c 'import tomllib' 2>/dev/null || missing "install Python 3.11 or later"
}

pip_install() {
    python_with_venv
    python3 -m venv .
    bin/python -m pip install --quiet --disable-pip-version-check "$@"
}

source_archive=$(realpath "$(dirname "${BASH_SOURCE[0]}")/source_archive.py")

# pip_unpack PROJECT VERSION SHA256: unpacks a package's sources into the directory `source`, without running its build.
pip_unpack() {
    pip_install pip==24.0
    bin/python "$source_archive" "$@" source.tar.gz
    mkdir source
    tar -xzf source.tar.gz -C source --strip-components 1 --no-same-owner
}

npm_install() {
    { have npm && node -e 'process.exit(+(parseInt(process.versions.node) < 26))'; } || missing "install npm and Node.js 26 or later"
    npm install --silent --no-audit --no-fund --prefix . "$@"
}

conda_install() {
    have micromamba || missing "install micromamba, which gets $* from conda-forge"
    micromamba create -y -q -p "$PWD/env" -c conda-forge "$@"
}
