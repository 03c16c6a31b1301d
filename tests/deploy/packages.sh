#!/usr/bin/env bash
# Unpacks the Debian package and the tarball outside the checkout, and uses a playground of each.
#
#   tests/deploy/packages.sh DIRECTORY_WITH_PROGRAMS
set -euo pipefail
directory=$(mktemp -d)
trap 'jobs -p | xargs -r kill; wait; rm -rf "$directory"' EXIT
"$(dirname "$0")/../../deploy/package.sh" "$1" "$directory"
cd "$directory"
dpkg-deb --extract ./*.deb root
mkdir -p root/usr/local
tar --extract --strip-components 1 --directory root/usr/local --file ./*.tar.gz
test -s root/etc/ringleader/storaged.toml

for prefix in root/usr root/usr/local; do
    test -s $prefix/share/man/man1/storaged.1.gz
    bash -n $prefix/share/bash-completion/completions/dhtctl
    for server in viewleader storaged; do
        grep -q "^ExecStart=${prefix#root}/bin/$server " $prefix/lib/systemd/system/$server.service
        $prefix/bin/$server --version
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
