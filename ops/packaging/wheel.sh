# Part of ops/package.
# shellcheck shell=bash disable=SC2154

make_wheel() {
    local platform=manylinux_${oldest_glibc/./_}
    [[ -z $limits ]] || platform=linux
    python3 ops/packaging/moso_wheel.py "$tree" "$2" "${platform}_$machine" "$level"
}
