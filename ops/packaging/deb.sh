# Part of ops/package.
# shellcheck shell=bash disable=SC2154

make_deb() {
    local root=$1 doc=$1/usr/share/doc/moso compression=(-Zxz -z6)
    ((level > 1)) || compression=(-Zgzip -z1)
    system_files "$tree" "$root"
    mv "$root/usr/share/zsh/"{site-functions,vendor-completions}
    # Minimal systems leave out all documents but this one.
    cat "$doc/LICENSE" "$doc/THIRD-PARTY" >"$doc/copyright"
    rm "$doc/THIRD-PARTY"
    install -D -m 644 ops/packaging/needrestart.conf "$root/etc/needrestart/conf.d/moso.conf"

    mkdir "$root/DEBIAN"
    deb_control "$root" >"$root/DEBIAN/control"
    echo /etc/needrestart/conf.d/moso.conf >"$root/DEBIAN/conffiles"
    (cd "$root" && find usr -type f -print0 | sort -z | xargs -0 md5sum) >"$root/DEBIAN/md5sums"
    # shellcheck disable=SC2016
    {
        deb_script "$root" postinst '[ "$1" = configure ]' installed
        deb_script "$root" prerm '[ "$1" = remove ]' stop
        deb_script "$root" postrm '[ "$1" = purge ]' forget
    }
    dpkg-deb --root-owner-group "${compression[@]}" --build "$root" "$2" >/dev/null
}

deb_control() {
    local depends
    depends="libc6 (>= $(glibc_of "$tree"/bin/*)), libgcc-s1 | libgcc1, passwd"
    [[ $(libraries_of "$tree/bin/moso") != *libstdc++* ]] || depends+=", libstdc++6"
    cat <<END
Package: moso
Version: ${version/-/\~}-1
Architecture: $architecture
Maintainer: The maintainers of moso
Installed-Size: $(du -sk --apparent-size "$1/usr" | cut -f1)
Depends: $depends
Recommends: ca-certificates, bubblewrap
Section: science
Priority: optional
Description: $(sed '2,$s/^/ /' ops/packaging/description)
END
}

# deb_script ROOT NAME CONDITION HOOK
deb_script() {
    {
        printf '#!/bin/sh\nset -e\n'
        # After a removal, systemd must learn that the units are gone.
        [[ $2 != postrm ]] || cat ops/packaging/hooks/reload
        printf '%s || exit 0\n' "$3"
        cat "ops/packaging/hooks/$4"
    } >"$1/DEBIAN/$2"
    chmod 755 "$1/DEBIAN/$2"
}
