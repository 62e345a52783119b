# Part of ops/package.
# shellcheck shell=bash disable=SC2154

make_rpm() {
    local payload=w6.xzdio
    ((level > 1)) || payload=w1.gzdio
    system_files "$tree" "$1/files"
    # The spec includes these, and rpmbuild would take a percent sign in them for a macro.
    local part
    for part in ops/packaging/description ops/packaging/hooks/*; do sed 's/%/%%/g' "$part" >"$1/${part##*/}"; done
    sed -i 1d "$1/description"
    # rpmbuild does not cope with spaces in paths, so it gets a link in a folder that has none.
    (
        link=$(mktemp -d /tmp/moso-rpm.XXXXXX)
        trap 'rm -rf "$link"' EXIT
        ln -s "$1" "$link/top"
        rpmbuild --quiet -bb ops/packaging/moso.spec --define "_topdir $link/top" --define "_dbpath $link/database" \
            --define "moso_version ${version/-/\~}" --define "moso_summary $(sed -n '1s/./\u&/p' ops/packaging/description)" \
            --define "_binary_payload $payload"
    )
    mv "$1"/RPMS/*/*.rpm "$2/"
}
