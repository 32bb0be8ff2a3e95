#!/bin/bash
# HAProxy's pgsql-check takes a Postgres server with no free connection for a dead one. With
# "on-marked-down shutdown-sessions" it then ends every session on it.
#
# Seen with HAProxy 2.6.12 and 3.2.26 and Postgres 18.6. The check is a login. Postgres refuses it with
# "too many clients" only when the reserved connections are in use too, for example because the
# applications are superusers. At the same time pg_isready says that the server accepts connections.
#
# For you: the busiest server leaves the load balancer, its work is lost, and its clients move on to
# the next server. Let HAProxy ask something that needs no free connection. packaging/haproxy.cfg asks
# matriarch (GET /primary, GET /replica), which keeps its session with the server, and tests new
# connections without a login (coordinator/postgres/src/status_query.rs).
set -u
dir=$(mktemp -d) || exit 2
servers=()
finish() {
    [ ${#servers[@]} = 0 ] || kill "${servers[@]}" 2>/dev/null
    wait
    rm -rf "$dir"
}
trap finish EXIT
micromamba create -qy -p "$dir/pg" -c conda-forge postgresql=18.6 >&2 || exit 2
cd "$dir" || exit 2
export PATH="$dir/pg/bin:$PATH" HOME="$dir" PGHOST="$dir" PGUSER=postgres
as=(env)
if [ "$(id -u)" = 0 ]; then
    as=(setpriv --reuid=nobody --regid="$(id -g nobody)" --clear-groups)
    chown nobody "$dir"
fi
apt-get download -q haproxy=2.6.12-1+deb12u4 liblua5.3-0=5.3.6-2 libopentracing1=1.6.0-4 \
    libopentracing-c-wrapper0=1.1.3-3+b1 >&2 || exit 2
for package in ./*.deb; do dpkg -x "$package" haproxy || exit 2; done
haproxy=(env LD_LIBRARY_PATH="$dir/haproxy/usr/lib/x86_64-linux-gnu" haproxy/usr/sbin/haproxy)
# start NUMBER [OPTION…]: runs the server in the folder serverNUMBER, on the port NUMBER.
start() {
    "${as[@]}" postgres -D "server$1" -p "$1" -k "$dir" -c listen_addresses= "${@:2}" 2>>"log$1" &
    servers[$1]=$!
    until pg_isready -q -p "$1"; do
        kill -0 "${servers[$1]}" || { cat "log$1"; exit 2; }
        sleep 0.2
    done
}

postgres --version && "${haproxy[@]}" -v | head -1 || exit 2
"${as[@]}" initdb -D server1 -U postgres -A trust >/dev/null || exit 2
start 1 -c max_connections=5
cat >haproxy.cfg <<END
defaults
    mode tcp
    timeout connect 2s
    timeout client 1m
    timeout server 1m
listen postgres
    bind unix@$dir/.s.PGSQL.2
    option pgsql-check user postgres
    server one unix@$dir/.s.PGSQL.1 check inter 500ms fall 2 on-marked-down shutdown-sessions
END
"${as[@]}" "${haproxy[@]}" -db -f haproxy.cfg 2>log2 &
servers[2]=$!
until pg_isready -q -p 2; do kill -0 "${servers[2]}" || { cat log2; exit 2; }; sleep 0.2; done

# More clients than connections, because a check may hold one of them for a moment.
clients=()
for client in {1..8}; do
    psql -Xqp 2 -c "SELECT pg_sleep(10)" >"client$client" 2>&1 &
    clients+=($!)
done
sleep 3
ready=$(pg_isready -p 1)
echo "pg_isready: ${ready##* - }"
wait "${clients[@]}"
down=$(grep -o 'Server postgres/one is DOWN.*' log2)
echo "HAProxy: $down"
lost=$(grep -l "connection to server was lost" client? | wc -l)
echo "Sessions that it ended: $lost"
[[ $ready == *accepting* && $down == *"invalid response"* ]] && [ "$lost" -gt 0 ]
