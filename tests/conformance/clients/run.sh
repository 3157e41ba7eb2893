#!/usr/bin/env bash
# Starts a new server on port 2379, and runs a client library's tests against it. Writes their
# outcomes to `report` in the current directory. Fails if the server does not start, or does not
# last; a failed test is not an error here. Usage: run.sh SUITE INSTALL-DIRECTORY SERVER
set -euo pipefail

suite=$1 directory=$2 server=$3
report=$PWD/report

url=http://127.0.0.1:2379 flags=()
if [[ $suite == node-etcd3 ]]; then
    certificates=$directory/node_modules/etcd3/src/test/certs
    url=https://127.0.0.1:2379
    flags=(--cert-file "$certificates/certs/etcd0.localhost.crt" --key-file "$certificates/private/etcd0.localhost.key")
fi
is_healthy() { curl --silent --fail --insecure --max-time 5 "$url/health" >/dev/null; }

if (: </dev/tcp/127.0.0.1/2379) 2>/dev/null; then
    echo "port 2379 is in use, and these tests would delete the data of that server" >&2
    exit 1
fi
"$server" --data-dir data --{listen,advertise}-client-urls="$url" --bcrypt-cost=4 "${flags[@]}" >server.log 2>&1 &
server_pid=$!
trap 'kill -KILL "$server_pid"' EXIT
until is_healthy; do
    kill -0 "$server_pid"
    ((SECONDS < 60)) || { echo "the server is not healthy after a minute" >&2; exit 1; }
    sleep 0.1
done

# The copy keeps what the tests write out of the cache.
pytest() {
    cp -r "$directory/source" source
    (cd source && "$directory/venv/bin/python" -m pytest --verbose --junitxml="$report" "$@")
}

case $suite in
    aetcd) pytest --no-cov tests/integration ;;
    etcd3gw) pytest etcd3gw/tests/test_etcd3gw.py ;;
    pyetcd | python-etcd3) TEST_ETCD_VERSION=v3.7 pytest -p same_examples tests ;;
    node-etcd3)
        cd "$directory"
        ETCD_VERSION=3.7.0 node_modules/.bin/mocha --exit --timeout=20s --reporter=xunit --reporter-option="output=$report" \
            --require=./setup.js --require=etcd3/lib/test/_setup.js 'node_modules/etcd3/lib/test/*.test.js' election.test.js
        ;;
    rust-etcd-client) for tests in "$directory"/tests/*; do "$tests" --test-threads=1 || true; done | tee "$report" ;;
esac || true

kill -0 "$server_pid" || { echo "the server exited during the tests" >&2; exit 1; }
