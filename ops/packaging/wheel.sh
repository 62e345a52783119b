# Part of ops/package.
# shellcheck shell=bash disable=SC2154

make_wheel() {
    local platform=manylinux_${oldest_glibc/./_} module=$programs/libmoso_python.so
    [[ -f $module ]] || fail "the wheel needs $module: build moso-python too, or leave out the wheel with --only"
    [[ -z $limits$(why_not_portable "$module") ]] || platform=linux
    strip "$without" -o "$1" "$module"
    python3 ops/packaging/moso_wheel.py "$tree" "$1" "$2" "${platform}_$machine" "$level"
}
