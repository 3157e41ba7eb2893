# Enables peer TLS, rotates its CA and disables it again, as docs/reference/tls.md describes.
# shellcheck shell=bash disable=SC2154 # scenario.sh sets the variables.

new_key=(-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes)
for ca in old new; do
    openssl req -x509 "${new_key[@]}" -subj /CN=ca -keyout $ca.key -out $ca.pem 2>>openssl.log
done
# trust CA…
trust() { cat "${@/%/.pem}" >bundle.new && mv bundle.new bundle.pem; }
# issue CA MACHINE
issue() {
    openssl req "${new_key[@]}" -subj /CN=peer -keyout key.new |
        openssl x509 -req -CA "$1.pem" -CAkey "$1.key" -out cert.new \
            -extfile <(echo subjectAltName=IP:10.0.0.1,IP:10.0.0.2,IP:10.0.0.3)
    mv key.new "peer-$2.key"
    mv cert.new "peer-$2.pem"
} 2>>openssl.log
# restart_all SCHEME…: the members listen with these schemes.
restart_all() {
    local machine urls
    for machine in 1 2 3; do
        urls=("${@/%/://10.0.0.$machine:2380}")
        restart_member "$machine" --listen-peer-urls "$(IFS=, && echo "${urls[*]}")" \
            --peer-cert-file "peer-$machine.pem" --peer-key-file "peer-$machine.key" \
            --peer-client-cert-auth --peer-trusted-ca-file bundle.pem
    done
    wait_for_writes
}
# update_urls SCHEME
update_urls() {
    local machine
    for machine in 1 2 3; do
        ETCDCTL_ENDPOINTS=$all follow span reference/tls.md "member update" \
            "<id>" "$(member_id "$all" "10.0.0.$machine")" https://10.0.0.1 "$1://10.0.0.$machine"
    done
}

start_cluster metastore
start_writer "$all"
trust old
for machine in 1 2 3; do issue old "$machine"; done

say "peer TLS is enabled"
restart_all https http
update_urls https
restart_all https

say "the CA is rotated"
trust old new
for machine in 1 2 3; do issue new "$machine"; done
trust new
# Only a restarted member opens new connections to the others, which have not restarted.
stop metastore-1
start_server metastore 1 --listen-peer-urls https://10.0.0.1:2380 --peer-cert-file peer-1.pem \
    --peer-key-file peer-1.key --peer-client-cert-auth --peer-trusted-ca-file bundle.pem
wait_until_healthy "$all"

say "peer TLS is disabled"
restart_all https http
update_urls http
for machine in 1 2 3; do restart_member "$machine"; done
wait_for_writes
has_all_writes 10.0.0.{1,2,3}:2379
