# The package for Fedora and RHEL; `cargo xtask rpm` builds it.
%global debug_package %{nil}
%global __strip /bin/true

Name: weft
Version: %{weft_version}
Release: 1
Summary: One encrypted Ethernet for containers on many hosts
License: Apache-2.0 AND MIT AND BSD-3-Clause AND ISC AND Unicode-3.0 AND Zlib AND LGPL-2.1-or-later

%description
Each host runs one router. Containers of Docker, podman and Kubernetes reach
each other by name; there is no database and no controller.

%install
cp -a %{_sourcedir}/root/. %{buildroot}/

%post
systemctl daemon-reload || :
# A running router goes on with the new program; containers notice nothing.
if [ "$1" -gt 1 ] && systemctl --quiet is-active weft; then /usr/bin/weft restart || echo "weft: the earlier release still runs: mend the above, and run 'weft restart'" >&2; fi

%preun
if [ "$1" = 0 ]; then
    # Containers that were made with weft's runtime go on with runc alone, by a script that stays.
    /usr/bin/weft setup docker --uninstall || :
    /usr/bin/weft uninstall --package || :
    systemctl disable --now weft || :
fi

%postun
systemctl daemon-reload || :

%files
%config(noreplace) %attr(600, root, root) /etc/default/weft
/usr/bin/weft
/usr/lib/systemd/system/weft.service
/usr/share/bash-completion/completions/weft
/usr/share/fish/vendor_completions.d/weft.fish
/usr/share/zsh/site-functions/_weft
%dir /usr/share/doc/weft
%doc /usr/share/doc/weft/README.md
%license /usr/share/doc/weft/copyright
/usr/share/man/man1/weft*
