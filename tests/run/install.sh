#!/usr/bin/env bash
# Installs what a suite of long.sh needs. Source it, and call `install_for SUITE`.
# Debian's packages need root. Everything else goes under target/long, and onto PATH.

tools=$PWD/target/long

# from_debian PACKAGE…
from_debian() {
    local package missing=()
    for package; do
        [ "$(dpkg-query --show --showformat='${db:Status-Status}' "$package" 2>/dev/null)" = installed ] || missing+=("$package")
    done
    [ ${#missing[@]} -gt 0 ] || return 0
    [ "$(id -u)" = 0 ] || { echo "programs are missing; install them: apt-get install ${missing[*]}" >&2; return 1; }
    apt-get update -qq
    DEBIAN_FRONTEND=noninteractive apt-get install -yqq --no-install-recommends "${missing[@]}" >/dev/null
}

# from_conda_forge PROGRAM PACKAGE…
from_conda_forge() {
    local program=$1 prefix=$tools/$1
    PATH=$prefix/bin:$PATH
    [ ! -x "$prefix/bin/$program" ] || return 0
    command -v micromamba >/dev/null || { echo "micromamba is missing; it installs $program" >&2; return 1; }
    micromamba create --quiet --yes --root-prefix "$tools/mamba" --prefix "$prefix" --channel conda-forge "${@:2}"
}

# from_pypi PACKAGE…
from_pypi() {
    [ -x "$tools/python/bin/pip" ] || python3 -m venv "$tools/python"
    "$tools/python/bin/pip" install --quiet --disable-pip-version-check "$@"
    PATH=$tools/python/bin:$PATH
}

# Only unpacked, because installing Prometheus would start it. Newer releases of Debian have promtool apart.
unpack_prometheus() {
    PATH=$tools/prometheus/usr/bin:$PATH
    [ ! -x "$tools/prometheus/usr/bin/prometheus" ] || return 0
    mkdir -p "$tools/prometheus"
    (
        cd "$tools/prometheus" || exit
        apt-get download -qq prometheus
        apt-get download -qq promtool 2>/dev/null || true
        for package in ./*.deb; do dpkg-deb --extract "$package" . && rm "$package"; done
    )
}

install_redis() { from_conda_forge redis-server redis-server=7.4; }

# Node's own package includes npm, and conflicts with Debian's.
install_npm() { command -v npm >/dev/null || from_debian npm; }

install_for() {
    case $1 in
        slow | e2e)
            from_debian curl chromium chromium-driver python3-requests faketime xz-utils procps iproute2 bsdutils etcd-server etcd-client
            install_redis ;;
        fuzz) from_debian g++ ;;
        security) from_debian curl iproute2 ;;
        outage) from_debian curl iproute2 nftables ;;
        zones) from_debian iproute2 ;;
        redis)
            from_debian python3-venv
            install_npm
            install_redis ;;
        etcd)
            from_debian etcd-server etcd-client postgresql-15 openssl python3-venv
            install_npm ;;
        bucket) from_conda_forge weed seaweedfs ;;
        book)
            from_debian iproute2 curl etcd-client faketime man-db jq
            install_npm
            install_redis
            from_conda_forge go go-nocgo
            from_conda_forge mdbook mdbook=0.5
            from_pypi requests grpcio grpcio-tools opentelemetry-proto openapi-python-client ./crates/python ;;
        upgrade) from_pypi grpcio grpcio-tools ;;
        ansible) from_debian ansible-core openssh-server iproute2 binutils systemd ;;
        deploy)
            from_debian lintian dpkg-dev iproute2 openssh-client binutils systemd openssl etcd-server etcd-client
            unpack_prometheus
            from_conda_forge kube-apiserver kubernetes-server=1.34.3 kubernetes-client=1.34.3
            from_conda_forge helm kubernetes-helm
            from_pypi pyyaml ;;
        measure)
            from_debian etcd-server wrk
            install_redis
            from_pypi aetcd ;;
    esac
}
