#!/usr/bin/env bash
# Installs programs that are built on etcd under target/, and runs them against the fronts of $DHTCTL.
#
#   tests/foreign/etcd/programs.sh            all parts: clients, patroni, kubernetes, tenants and undo
#   tests/foreign/etcd/programs.sh patroni    only these
set -euo pipefail
DHTCTL=$(realpath --canonicalize-missing "${DHTCTL:-$(dirname "$0")/../../../target/debug/dhtctl}")
cd "$(dirname "$0")/../../.."
packages=$PWD/target/etcd-programs
export DHTCTL NODE_PATH=$packages/node_modules PATH=$PATH:$packages/kubernetes/bin:$packages/coredns/bin:/usr/lib/postgresql/15/bin

need() { command -v "$1" >/dev/null || { echo "$1 is missing; $2" >&2; exit 1; }; }
from_pypi() { "$packages/bin/pip" install --quiet --disable-pip-version-check "$@"; }
from_conda() { micromamba create --quiet --yes --root-prefix "$packages/mamba" --prefix "$packages/$1" --channel conda-forge "${@:2}"; }

need "$DHTCTL" "run cargo build, or name the program in DHTCTL"
need etcdctl "install Debian's etcd-client"
/usr/bin/python3 -m venv "$packages" # Patroni's user may be unable to run a Python in your home directory.
from_pypi pytest pytest-timeout

[ $# -gt 0 ] || set -- clients patroni kubernetes tenants undo
files=()
for part; do
    case $part in
        clients)
            need etcd "install Debian's etcd-server"
            from_pypi etcd3gw==2.8.0 dnspython==2.9.2
            command -v coredns >/dev/null || from_conda coredns coredns=1.8.4
            npm install --prefix "$packages" --silent --ignore-scripts etcd3@1.1.2 ;;
        patroni)
            need initdb "install Debian's postgresql-15"
            from_pypi 'patroni[etcd3,psycopg3]==4.1.5' ;;
        kubernetes | tenants | undo)
            hash kube-apiserver kube-controller-manager kubeadm kubectl 2>/dev/null ||
                from_conda kubernetes kubernetes-server=1.34.3 kubernetes-node=1.34.3 kubernetes-client=1.34.3 ;;
        *) echo "unknown part: $part" >&2; exit 2 ;;
    esac
    files+=("tests/foreign/etcd/test_$part.py")
done

"$packages/bin/python" -B -m pytest --quiet -p no:cacheprovider --timeout 300 "${files[@]}"
