#!/bin/bash
# PgBouncer opens the server connections of a pool one after the other, however many clients wait. PAUSE
# closes them all, also those of min_pool_size. So after RESUME, the fourth client waits for four logins.
#
# Seen with PgBouncer 1.18.0 and Postgres 18.6. Here pre_auth_delay makes a login take 1 s, and each of four
# clients keeps its transaction open. Without PgBouncer, all are served after about 1 s. After RESUME, they are
# served after about 1, 2, 3 and 4 s. The manual says that PAUSE disconnects; the surprise is the slow refill.
#
# For you: after a switchover, a pool needs its size times the time of one login to be full again: 5 s for 100
# connections at 50 ms. Clients share the first connections meanwhile. Keep logins to the server fast.
set -u
dir=$(mktemp -d) || exit 2
servers=()
finish() {
    [ ${#servers[@]} = 0 ] || kill -INT "${servers[@]}" 2>/dev/null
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
apt-get download -q pgbouncer=1.18.0-1+deb12u2 libc-ares2=1.18.1-3 libevent-2.1-7=2.1.12-stable-8+deb12u1 >&2 || exit 2
for package in ./*.deb; do dpkg -x "$package" pgbouncer || exit 2; done
bouncer=(env LD_LIBRARY_PATH="$dir/pgbouncer/usr/lib/x86_64-linux-gnu" pgbouncer/usr/sbin/pgbouncer)
# start NUMBER [OPTION…]: runs the server in the folder serverNUMBER, on the port NUMBER.
start() {
    "${as[@]}" postgres -D "server$1" -p "$1" -k "$dir" -c listen_addresses= "${@:2}" 2>>"log$1" &
    servers[$1]=$!
    until pg_isready -q -p "$1"; do
        kill -0 "${servers[$1]}" || { cat "log$1"; exit 2; }
        sleep 0.2
    done
}
console() { psql -XAtq -p 2 -d pgbouncer -c "$1"; }
sessions() { psql -XAtp 1 -c "SELECT count(*) FROM pg_stat_activity WHERE datname = 'shop'"; }
# Four clients each begin a transaction, and keep it until the file "done" exists.
clients() {
    rm -f done served
    waiting=()
    for _ in 1 2 3 4; do
        psql -Xq "$@" -d shop -c BEGIN -c '\! date +%s.%N >>served' \
            -c '\! until [ -e done ]; do sleep 0.1; done' -c COMMIT &
        waiting+=($!)
    done
}
# Prints the seconds from $began until each of them was served.
served_after() {
    for _ in {1..300}; do [ "$(cat served 2>/dev/null | wc -l)" = 4 ] && break; sleep 0.1; done
    touch done
    sort -n served | awk -v began="$began" '{ printf "%s%.1f", (NR > 1 ? " " : ""), $1 - began }'
}

postgres --version && "${bouncer[@]}" --version | head -1 || exit 2
"${as[@]}" initdb -N -D server1 -U postgres -A trust >/dev/null || exit 2
start 1 -c pre_auth_delay=1
createdb -p 1 shop || exit 2
cat >pgbouncer.ini <<END
[databases]
shop = host=$dir port=1 user=postgres
[pgbouncer]
unix_socket_dir = $dir
listen_port = 2
auth_type = any
pool_mode = transaction
min_pool_size = 4
admin_users = postgres
END
"${as[@]}" "${bouncer[@]}" pgbouncer.ini 2>log2 &
servers[2]=$!
until pg_isready -q -p 2 -d pgbouncer; do kill -0 "${servers[2]}" || exit 2; sleep 0.2; done

began=$(date +%s.%N)
clients -p 1
direct=$(served_after) && wait "${waiting[@]}" || exit 2
echo "4 clients without PgBouncer are served after: $direct s"

clients -p 2
served_after >/dev/null && wait "${waiting[@]}" || exit 2
began=$(date +%s.%N)
clients -p 2
full=$(served_after) && wait "${waiting[@]}" || exit 2
echo "with a full pool: $full s"

before=$(sessions)
console PAUSE || exit 2
clients -p 2
paused=$(sessions)
echo "server connections with min_pool_size = 4: $before before PAUSE, $paused after it"
began=$(date +%s.%N)
console RESUME || exit 2
resumed=$(served_after) && wait "${waiting[@]}" || exit 2
echo "after RESUME: $resumed s"
[ "$before" -ge 4 ] && [ "$paused" = 0 ] &&
    awk '{ exit !(NF == 4 && $1 >= 1 && $2 >= 2 && $3 >= 3 && $4 >= 4 && $4 - $1 > 2.5) }' <<<"$resumed"
