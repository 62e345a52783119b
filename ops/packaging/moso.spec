# ops/package gives rpmbuild the version, the summary and the finished files.

# The program stays as it is in the other packages.
%global debug_package %{nil}
%global __os_install_post %{nil}
%global _build_id_links none
# SHA-256: systems in FIPS mode refuse MD5.
%global _binary_filedigest_algorithm 8
%global _buildhost moso
%global use_source_date_epoch_as_buildtime 1
%global clamp_mtime_to_source_date_epoch 1

Name: moso
Version: %{moso_version}
Release: 1
Summary: %{moso_summary}
License: Apache-2.0
Requires(post): shadow-utils, coreutils
Recommends: ca-certificates, bubblewrap

%description
%include %{_topdir}/description

%install
cp -a %{_topdir}/files/. %{buildroot}/

%post
set -e
%include %{_topdir}/installed

# The argument is the number of versions that stay: 1 in an upgrade.
%preun
[ "$1" = 0 ] || exit 0
%include %{_topdir}/stop

%postun
[ "$1" = 0 ] || exit 0
%include %{_topdir}/forget
%include %{_topdir}/reload

%files
%dir /etc/moso
/usr/bin/moso*
/usr/lib/systemd/system/moso-*.service
/usr/share/moso
/usr/share/bash-completion/completions/moso
/usr/share/fish/vendor_completions.d/moso.fish
/usr/share/zsh/site-functions/_moso
/usr/share/man/man1/moso*.1.gz
%dir /usr/share/doc/moso
%license /usr/share/doc/moso/LICENSE
%license /usr/share/doc/moso/THIRD-PARTY
/usr/share/doc/moso/{bench,client,node,ops,tests}
/usr/share/doc/moso/README.md
