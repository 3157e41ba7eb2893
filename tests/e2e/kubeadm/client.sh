#!/usr/bin/env bash
# client.sh ADDRESS…: runs in a container of its own. About once a second, it asks each API server
# for the ConfigMap that was acknowledged last, by any of them, and then creates another. It prints:
#
#   TIME acknowledged NAME ADDRESS
#   TIME missing NAME ADDRESS        this API server has stale or empty data
set -u
cd "$(dirname "$0")" || exit

# The certificate is in the group system:masters. Any other would be refused by an API server with
# an empty store, which would hide the fault.
request=(--silent --insecure --cert ./admin.pem --max-time 10 --output /dev/null --write-out '%{http_code} ')

write_forever() {
    local url=https://$1:6443/api/v1/namespaces/default/configmaps number=0 name last got created
    while sleep 1; do
        name=write-$1-$((++number))
        last=$(cat last 2>/dev/null)
        read -r got created < <(curl "${request[@]}" "$url/$last" \
            --next "${request[@]}" --json "{\"metadata\": {\"name\": \"$name\"}}" "$url")

        [ "$got" != 404 ] || echo "$EPOCHSECONDS missing $last $1"
        if [ "$created" = 201 ]; then
            echo "$EPOCHSECONDS acknowledged $name $1"
            echo "$name" >"last-$1" && mv "last-$1" last
        fi
    done
}

for address in "$@"; do write_forever "$address" & done
wait
