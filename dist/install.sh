#!/bin/sh
# Installs weft @VERSION@ on this machine: as a package where dpkg or rpm is in charge, and otherwise as a program in
# /usr/local/bin. Any arguments are then given to weft, so `sh -s -- join TOKEN` also joins a network.
#
# WEFT_RELEASE_URL names another place with the files of this release, such as a mirror.
set -eu

VERSION='@VERSION@'
RELEASE_URL=${WEFT_RELEASE_URL:-'@URL@'}
CHECKSUMS='
@CHECKSUMS@'

fail() {
    echo "weft: $*" >&2
    exit 1
}

has() {
    command -v "$1" >/dev/null
}

# Prints the name of the release's file for this machine.
choose_file() {
    machine=$(uname -m)
    case $(uname -s)-$machine in
    Linux-x86_64) architecture=amd64 ;;
    Linux-aarch64) architecture=arm64 ;;
    *) fail "there is no release for $(uname -sm): weft runs on Linux, on x86-64 and arm64" ;;
    esac
    # A package would be hidden by a program that was installed by hand, and cannot go into a read-only /usr.
    if { [ -f /usr/local/bin/weft ] && [ ! -L /usr/local/bin/weft ]; } || [ ! -w /usr/bin ]; then
        echo "weft-$VERSION-$machine.tar.gz"
    elif has dpkg && has apt-get; then
        echo "weft_${VERSION}_$architecture.deb"
    elif has rpm && { has dnf || has yum || has zypper; }; then
        echo "weft-$VERSION-1.$machine.rpm"
    else
        echo "weft-$VERSION-$machine.tar.gz"
    fi
}

# Downloads a file into the current folder, and fails unless it has the checksum of the release.
download() {
    [ -n "$RELEASE_URL" ] || fail "this script does not know where its release is: set WEFT_RELEASE_URL"
    if has curl; then
        curl -fsSL --retry 3 -o "$1" "$RELEASE_URL/$1"
    elif has wget; then
        wget -q -O "$1" "$RELEASE_URL/$1"
    else
        fail "neither curl nor wget is installed: install one of them, and run this again"
    fi || fail "cannot download $RELEASE_URL/$1, so nothing was installed: check this machine's way to that address"
    echo "$CHECKSUMS" | grep -qxF "$(sha256sum "$1")" ||
        fail "$1 does not have the checksum of the release, so nothing was installed: run this again, and if it still differs, do not trust $RELEASE_URL"
}

# The packages depend on nothing, and hand a running router over to the new program by themselves.
install_file() {
    case $1 in
    *.deb) DEBIAN_FRONTEND=noninteractive apt-get -qq -y -o Dpkg::Use-Pty=0 -o DPkg::Lock::Timeout=120 -o APT::Sandbox::User=root install "./$1" ;;
    # The package has no signature, but its checksum is verified.
    *.rpm) rpm --nosignature --upgrade --replacepkgs "$1" ;;
    *)
        tar -xzf "$1" weft
        install -D -m 755 weft /usr/local/bin/weft ||
            fail "/usr/local/bin cannot be written, so nothing was installed: run weft as a container on this system"
        if /usr/local/bin/weft status >/dev/null 2>&1; then
            /usr/local/bin/weft restart
        fi
        ;;
    esac
}

main() {
    [ "$(id -u)" = 0 ] || fail "installing needs root: end the line with \`| sudo sh\`"
    file=$(choose_file)
    folder=$(mktemp -d)
    trap 'rm -rf "$folder"' EXIT
    (
        cd "$folder"
        download "$file"
        # The rest of this script may still be on standard input.
        install_file "$file" </dev/null >&2
    )
    PATH=/usr/local/bin:$PATH
    if [ $# -gt 0 ]; then
        weft "$@" </dev/null
    elif weft report >/dev/null 2>&1; then
        echo "weft: version $VERSION is installed, and this host stays in its network. Nothing is left to do." >&2
    else
        echo "weft: version $VERSION is installed. Run \`weft launch\` on the first host, and \`weft invite\` there for each other one." >&2
    fi
}

# Nothing runs before this line, so a download of the script that was cut short does nothing.
main "$@"
