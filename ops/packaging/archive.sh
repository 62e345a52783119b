# Part of ops/package.
# shellcheck shell=bash disable=SC2154

make_archive() {
    local name=moso-$version-linux-$machine
    mkdir "$1"
    cp -al "$tree" "$1/$name"
    pack "$1" 0 "$name" | gzip "-${level}n" >"$2/$name.tar.gz"
}
