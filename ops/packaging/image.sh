# Part of ops/package. The image is an OCI layout in a tar file, with the list that `docker load` reads before version 25.
# shellcheck shell=bash disable=SC2154

image_user=10001

make_image() {
    local layout=$1/layout layer layers=() paths=() contents=() blob config
    image_system "$1/system" "$1/downloads"
    mkdir -p "$1/moso/usr" "$1/data/var/lib" "$layout/blobs/sha256"
    cp -al "$tree"/* "$1/moso/usr/"
    mkdir -m 700 "$1/data/var/lib/moso"
    pack "$1/system" 0 . >"$1/system.tar"
    pack "$1/moso" 0 usr >"$1/moso.tar"
    pack "$1/data" "$image_user" var/lib/moso >"$1/data.tar"
    for layer in system data moso; do
        contents+=("\"sha256:$(sha256sum <"$1/$layer.tar" | cut -c 1-64)\"")
        blob=$(gzip "-${level}n" <"$1/$layer.tar" | image_blob "$layout")
        layers+=("{$(image_reference "$layout" layer.v1.tar+gzip "$blob")}")
        paths+=("\"blobs/sha256/$blob\"")
    done
    local IFS=,
    config=$(image_config "${contents[*]}" | image_blob "$layout")
    blob=$(
        image_blob "$layout" <<END
{"schemaVersion": 2, "mediaType": "application/vnd.oci.image.manifest.v1+json",
 "config": {$(image_reference "$layout" config.v1+json "$config")}, "layers": [${layers[*]}]}
END
    )
    # containerd knows images by the long form of their names.
    cat >"$layout/index.json" <<END
{"schemaVersion": 2, "manifests": [{$(image_reference "$layout" manifest.v1+json "$blob"), "annotations": {
 "org.opencontainers.image.ref.name": "moso:$version", "io.containerd.image.name": "docker.io/library/moso:$version"}}]}
END
    echo "[{\"Config\": \"blobs/sha256/$config\", \"RepoTags\": [\"moso:$version\"], \"Layers\": [${paths[*]}]}]" >"$layout/manifest.json"
    echo '{"imageLayoutVersion": "1.0.0"}' >"$layout/oci-layout"
    pack "$layout" 0 blobs index.json manifest.json oci-layout >"$2/moso-$version-image-$architecture.tar"
}

# image_system ROOT DOWNLOADS: libraries, shells and certificates from this machine's distribution. Unpacking them needs no rights.
image_system() {
    local packages=(base-files libc6 libgcc-s1 libstdc++6 busybox bash libtinfo6 ca-certificates) file folder program
    mkdir -p "$2" "$1"/{etc/ssl/certs,etc/moso,var/lib/dpkg/status.d}
    (cd "$2" && apt-get download -qq -o APT::Sandbox::User="$(id -un)" "${packages[@]}") ||
        fail "cannot download ${packages[*]} for the image: try \`apt-get update\`"
    for folder in bin sbin lib lib64; do
        mkdir -p "$1/usr/$folder"
        ln -s "usr/$folder" "$1/$folder"
    done
    for file in "$2"/*.deb; do
        dpkg-deb --fsys-tarfile "$file" | tar -x --keep-directory-symlink -C "$1" --exclude=./usr/share/{man,info,locale,lintian} \
            --exclude=gconv --exclude='changelog*'
        # Scanners for known flaws read this.
        dpkg-deb --field "$file" >"$1/var/lib/dpkg/status.d/$(dpkg-deb --field "$file" Package)"
    done
    for program in $("$1/bin/busybox" --list); do
        [[ -e $1/bin/$program ]] || ln -s busybox "$1/bin/$program"
    done
    # Not this machine's list, to which a site may have added its own.
    awk 1 "$1"/usr/share/ca-certificates/mozilla/*.crt >"$1/etc/ssl/certs/ca-certificates.crt"
    printf '%s\n' root:x:0:0::/root:/bin/sh "moso:x:$image_user:$image_user::/var/lib/moso:/bin/sh" >"$1/etc/passwd"
    printf '%s\n' root:x:0: "moso:x:$image_user:" >"$1/etc/group"
    printf '%s\n' 'passwd: files' 'group: files' 'hosts: files dns' >"$1/etc/nsswitch.conf"
    chmod 1777 "$1/tmp" "$1/var/tmp"
}

# image_config DIGESTS
image_config() {
    cat <<END
{"architecture": "$architecture", "os": "linux", "created": "$(date -u -d "@$SOURCE_DATE_EPOCH" +%FT%TZ)",
 "rootfs": {"type": "layers", "diff_ids": [$1]},
 "config": {
  "Entrypoint": ["moso"], "User": "$image_user:$image_user", "WorkingDir": "/var/lib/moso",
  "Env": ["PATH=/usr/local/bin:/usr/bin:/bin", "HOME=/var/lib/moso"],
  "ExposedPorts": {"7400/tcp": {}, "7401/tcp": {}, "7402/tcp": {}},
  "Labels": {"org.opencontainers.image.title": "moso", "org.opencontainers.image.version": "$version",
   "org.opencontainers.image.description": "$(head -n 1 ops/packaging/description)"}}}
END
}

# image_blob LAYOUT: stores its input, and prints the digest.
image_blob() {
    local digest
    digest=$(tee "$1/new" | sha256sum | cut -c 1-64)
    mv "$1/new" "$1/blobs/sha256/$digest"
    echo "$digest"
}

# image_reference LAYOUT TYPE DIGEST
image_reference() {
    echo "\"mediaType\": \"application/vnd.oci.image.$2\", \"digest\": \"sha256:$3\", \"size\": $(stat -c %s "$1/blobs/sha256/$3")"
}
