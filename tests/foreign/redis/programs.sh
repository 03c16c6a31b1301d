#!/usr/bin/env bash
# Installs programs that are built on Redis under target/, and runs test_programs.py. Arguments go to pytest.
set -euo pipefail
cd "$(dirname "$0")/../../.."
packages=$PWD/target/redis-programs

python3 -m venv "$packages"
"$packages/bin/pip" install --quiet --disable-pip-version-check \
    pytest redis==8.2.1 django==5.2.20 django-redis==7.0.0 flask-limiter==4.1.1 limits==5.8.0
npm install --prefix "$packages" --silent --ignore-scripts ioredis@6.2.0 rate-limiter-flexible@11.7.1 redlock@4.2.0

NODE_PATH=$packages/node_modules "$packages/bin/python" -B -m pytest --quiet -p no:cacheprovider tests/foreign/redis/test_programs.py "$@"
