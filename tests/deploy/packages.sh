#!/usr/bin/env bash
# Gives the Debian package to lintian. Unpacks it and the tarball outside the checkout, and uses a playground of each.
#
#   tests/deploy/packages.sh DIRECTORY_WITH_DHTCTL
set -euo pipefail
directory=$(mktemp -d)
trap 'jobs -p | xargs -r kill; wait; rm -rf "$directory"' EXIT
# The README's build makes no other program.
install -D -t "$directory/built" "$1/dhtctl"
"$(dirname "$0")/../../deploy/package.sh" "$directory/built" "$directory"
cd "$directory"
lintian --allow-root --fail-on error ./*.deb
dpkg-deb --extract ./*.deb root
mkdir -p root/usr/local
tar --extract --strip-components 1 --directory root/usr/local --file ./*.tar.gz
test -s root/etc/ringleader/storaged.toml

for prefix in root/usr root/usr/local; do
    test -s $prefix/share/man/man1/storaged.1.gz
    for notice in '^sled ' '^ring ' '^openraft ' Lua.org 'Microsoft Corporation, Daan Leijen'; do
        grep -q "$notice" $prefix/share/doc/ringleader/third-party-licences
    done
    bash -n $prefix/share/bash-completion/completions/dhtctl
    for server in viewleader storaged; do
        grep -q "^ExecStart=${prefix#root}/bin/$server " $prefix/lib/systemd/system/$server.service
        $prefix/bin/$server --version | grep "^$server "
    done
    grep -q "^ExecStart=${prefix#root}/bin/dhtctl etcd " $prefix/lib/systemd/system/ringleader-etcd.service
    $prefix/bin/dhtctl playground >$prefix/said 2>&1 &
    until grep -qs '^export DHT_LEADERS' $prefix/said; do
        kill -0 $! || { cat $prefix/said; exit 1; }
        sleep 0.1
    done
    leaders=$(sed -n 's/^export DHT_LEADERS=//p' $prefix/said)
    $prefix/bin/dhtctl --leaders "$leaders" setr hello world
    test "$($prefix/bin/dhtctl --leaders "$leaders" getr hello)" = world
    kill $!
    wait
done
