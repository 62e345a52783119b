# What the scripts that make and test packages share.
# shellcheck shell=bash disable=SC2034,SC2154

# That of RHEL 8, Debian 10 and manylinux_2_28.
oldest_glibc=2.28
cache=${XDG_CACHE_HOME:-$HOME/.cache}/moso
machine=$(uname -m)

say() { printf 'package: %s\n' "$*" >&2; }

fail() {
    say "$*"
    exit 1
}

# need PROGRAM ADVICE
need() { command -v "$1" >/dev/null || fail "$1 is missing: $2"; }

# Prints the comment at the top of the running script.
usage() { sed -n '2,/^set /{/^set /d;s/^# \{0,1\}//p}' "$script"; }

misused() {
    say "$*"
    usage >&2
    exit 2
}

# The name of the processor in Debian's packages and in images.
case $(uname -s)-$machine in
    Linux-x86_64) architecture=amd64 ;;
    Linux-aarch64) architecture=arm64 ;;
    *) fail "packages are made on Linux for x86_64 or aarch64, not on $(uname -s) for $machine" ;;
esac

# The oldest glibc with which all given programs start.
glibc_of() { objdump -p "$@" | grep -o 'GLIBC_[0-9.]*' | cut -d_ -f2 | sort -V | tail -n 1; }

# The shared libraries that the given programs need.
libraries_of() { objdump -p "$@" | awk '$1 == "NEEDED" { print $2 }' | sort -u; }

# Why the given programs do not start everywhere with the oldest glibc; nothing if they do.
why_not_portable() {
    local glibc
    glibc=$(glibc_of "$@")
    [[ $(printf '%s\n' "$glibc" "$oldest_glibc" | sort -V | tail -n 1) == "$oldest_glibc" ]] || echo "it needs glibc $glibc"
    libraries_of "$@" | sed -E '/^(ld-linux|lib(c|m|dl|pthread|rt|util|gcc_s)\.so)/d; s/^/it needs /'
    # manylinux_2_28 promises the libgcc of GCC 7.
    objdump -p "$@" | awk '$NF ~ /^GCC_/ && substr($NF, 5) + 0 > 7 { print "it needs " $NF }'
    objdump -p "$@" | awk '$1 == "RPATH" || $1 == "RUNPATH" { print "it looks for libraries in " $2 }'
}

# pack FOLDER OWNER NAME…: prints a tar file that does not depend on who makes it, or when.
pack() { tar -c -C "$1" --sort=name --mtime="@$SOURCE_DATE_EPOCH" --numeric-owner --owner="$2" --group="$2" "${@:3}"; }

# system_files TREE ROOT: what the .deb and the .rpm install.
system_files() {
    mkdir -p "$2/usr/lib/systemd" "$2/etc/moso"
    cp -al "$1"/* "$2/usr/"
    mv "$2/usr/share/moso/systemd" "$2/usr/lib/systemd/system"
    gzip -9n --force "$2"/usr/share/man/man1/*
}
