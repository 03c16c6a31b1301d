#!/usr/bin/env bash
# Builds a Debian package and a tarball, with the programs, units, settings, manual pages and completion. Needs dpkg-dev
# and Python 3. DEBFULLNAME and DEBEMAIL name the package's maintainer.
#
#   deploy/package.sh                   builds dhtctl, and writes both into target/packages
#   deploy/package.sh PROGRAMS [OUT]    packs the dhtctl in this directory, for example target/release
set -euo pipefail
umask 022
source_tree=$(realpath "$(dirname "$0")/..")
target=${CARGO_TARGET_DIR:-$source_tree/target}
programs=$(realpath -m "${1:-$target/release}")
out=$(realpath -m "${2:-$target/packages}")
cd "$source_tree"
command -v dpkg-shlibdeps >/dev/null || { echo "dpkg-dev is missing; install it" >&2; exit 1; }
[ $# -gt 0 ] || cargo build --release --locked
[ -x "$programs/dhtctl" ] || { echo "there is no $programs/dhtctl; run cargo build --release" >&2; exit 1; }

version=$("$programs/dhtctl" --version | cut -d' ' -f2)
stage=$(mktemp -d)
trap 'rm -rf "$stage"' EXIT
mkdir -p "$out"

# The tarball has the layout of /usr/local, where the units look for the programs.
name=ringleader-$version-$(uname -m)-linux
tree=$stage/$name
install -D --strip -t "$tree/bin" "$programs/dhtctl"
install -D -m 644 -t "$tree/lib/systemd/system" deploy/*.service
install -D -m 644 -t "$tree/share/ringleader" deploy/*.toml
find docs -type f -exec install -D -m 644 {} "$tree/share/doc/ringleader/{}" \;
install -D -m 644 -t "$tree/share/doc/ringleader/deploy" deploy/README.md
install -m 644 README.md "$tree/share/doc/ringleader"
install -m 644 LICENSE "$tree/share/doc/ringleader/copyright"
python3 deploy/licence_notices.py >"$tree/share/doc/ringleader/third-party-licences"
"$programs/dhtctl" man "$tree/share/man" >/dev/null
gzip -9n "$tree"/share/man/man1/*
for server in viewleader storaged; do
    ln -s dhtctl "$tree/bin/$server"
    ln -s "dhtctl-$server.1.gz" "$tree/share/man/man1/$server.1.gz"
done
completion() { "$programs/dhtctl" completion "$1" | install -D -m 644 /dev/stdin "$tree/share/$2"; }
completion bash bash-completion/completions/dhtctl
completion zsh zsh/site-functions/_dhtctl
completion fish fish/vendor_completions.d/dhtctl.fish
tar --create --gzip --owner 0 --group 0 --file "$out/$name.tar.gz" --directory "$stage" "$name"

# The package starts and restarts nothing: the settings need addresses first, and an upgrade takes one server after the other.
cd "$stage"
mkdir -p debian package/{DEBIAN,etc}
mv "$tree" package/usr
mv package/usr/share/ringleader package/etc
mv package/usr/share/zsh/{site-functions,vendor-completions}
sed -i 's|/usr/local/bin/|/usr/bin/|' package/usr/lib/systemd/system/*
find package/etc -type f -printf '/etc/%P\n' >package/DEBIAN/conffiles
maintainer="${DEBFULLNAME:-The Ringleader project} <${DEBEMAIL:-maintainer@ringleader.invalid}>"
cat >package/usr/share/doc/ringleader/copyright <<END
Copyright 2026 The Ringleader project

Ringleader is under the Apache License 2.0: see /usr/share/common-licenses/Apache-2.0.
The notices of the code that is linked into it are in third-party-licences, beside this file.
END
gzip -9n >package/usr/share/doc/ringleader/changelog.gz <<END
ringleader ($version) unstable; urgency=medium

  * See docs/reference/changelog.md, beside this file.

 -- $maintainer  $(date -uR -r "$programs/dhtctl")
END
(cd package && find usr -type f -exec md5sum {} + >DEBIAN/md5sums)
for script in postinst postrm; do
    printf '#!/bin/sh\nset -e\n[ ! -d /run/systemd/system ] || systemctl daemon-reload || true\n' |
        install /dev/stdin "package/DEBIAN/$script"
done
touch debian/control # dpkg-shlibdeps wants one
depends=$(dpkg-shlibdeps -O package/usr/bin/dhtctl)
architecture=$(dpkg --print-architecture)
cat >package/DEBIAN/control <<END
Package: ringleader
Version: $version
Architecture: $architecture
Maintainer: $maintainer
Installed-Size: $(du -sk package | cut -f1)
Depends: ${depends#shlibs:Depends=}
Section: database
Priority: optional
Description: distributed hash table that never loses an acknowledged write
 The servers viewleader and storaged, and the command line dhtctl.
 Try it with: dhtctl playground
END
package=$out/ringleader_${version}_$architecture.deb
dpkg-deb --root-owner-group -Zgzip -z6 --build package "$package" >/dev/null
printf '%s\n' "$package" "$out/$name.tar.gz"
