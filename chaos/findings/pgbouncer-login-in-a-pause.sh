#!/bin/bash
# "PAUSE shop" does not stop PgBouncer from connecting to the server, as PAUSE without a name does. PgBouncer
# closes the new connection at once, and counts that as a failed login. After RESUME, clients of a healthy
# server then wait for the rest of server_login_retry (15 s), or are disconnected.
#
# Seen with PgBouncer 1.18.0 and 1.26.1, and Postgres 18.6. It connects in the pause if min_pool_size is set, or if a
# new client comes after RECONNECT. After a pause of 1 s, a waiting client was served about 15 s later, and an idle
# client got "server login has been failing" for its next statement. A short server_login_retry ends the long
# wait, but the error stays until the first login has succeeded. Here pre_auth_delay makes a login take 1 s.
# A login that is in progress when a pause begins has the same effect, also with PAUSE without a name.
#
# For you: with min_pool_size, pause the whole PgBouncer and not one database. If you pause by name, set
# min_pool_size = 0, and send RECONNECT only right before RESUME. Applications must still be ready to connect again.
# matriarch warns of min_pool_size (coordinator/services/src/pgbouncer/link.rs).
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
console() { psql -Xq -v ON_ERROR_STOP=1 -p 2 -d pgbouncer <<<"$1;" || exit 2; }
# ask [OPTION…]: prints "served", or PgBouncer's error.
ask() { psql -XAtp 2 -d shop "$@" -c "SELECT 'served'" 2>&1 | sed 's/.*\(ERROR\|FATAL\): *//;q'; }
# try MIN_POOL_SIZE BEGIN END [WHEN]: begins and ends a pause with these commands. One client connects and asks in
# the pause. Another is connected from the start, and asks right after the pause.
try() {
    "${as[@]}" "${bouncer[@]}" pgbouncer.ini 2>log2 &
    servers[2]=$!
    until pg_isready -q -p 2 -d pgbouncer; do kill -0 "${servers[2]}" || exit 2; sleep 0.2; done
    local clients=() tries began waited
    touch hold
    ask -c '\! touch connected; for _ in $(seq 1000); do [ -e hold ] || break; sleep 0.02; done' >idle &
    clients+=($!)
    for _ in {1..100}; do [ -e connected ] && break; sleep 0.1; done
    rm connected || exit 2
    console "SET min_pool_size = $1"
    # With WHEN, PgBouncer gets the time to begin a login for min_pool_size.
    [ $# = 3 ] || sleep 0.6
    console "$2"
    ask >waiting &
    clients+=($!)
    sleep 1
    tries=$(sed -n '/PAUSE/,$p' log2 | grep -c "new connection to server")
    began=$SECONDS
    console "$3"
    rm hold
    wait "${clients[@]}"
    waited=$((SECONDS - began))
    echo "min_pool_size = $1; $2${4:+ $4}; …; $3"
    echo "    logins in the pause: $tries; waiting client: $(cat waiting) after $waited s; idle client: $(cat idle)"
    [ $waited -ge 8 ] && waited=late || waited=soon
    results+=("$tries $(cat waiting) $waited $(grep -o 'served\|server_login_retry' idle)")
    kill "${servers[2]}" && wait "${servers[2]}"
    unset "servers[2]"
}

postgres --version && "${bouncer[@]}" --version | head -1 || exit 2
"${as[@]}" initdb -N -D server1 -U postgres -A trust >/dev/null || exit 2
start 1 -c pre_auth_delay=1
cat >pgbouncer.ini <<END
[databases]
shop = host=$dir port=1 dbname=postgres user=postgres
[pgbouncer]
unix_socket_dir = $dir
listen_port = 2
auth_type = any
pool_mode = transaction
admin_users = postgres
END
results=()
try 0 "PAUSE shop" "RESUME shop"
try 1 "PAUSE; RECONNECT" "RESUME"
try 1 "PAUSE shop" "RESUME shop"
try 0 "PAUSE shop; RECONNECT shop" "RESUME shop"
try 1 "PAUSE shop" "SET server_login_retry = '0.01'; RECONNECT shop; RESUME shop"
try 2 "PAUSE" "RESUME" "during a login"
good="0 served soon served" late="1 served late server_login_retry"
[ "${results[*]}" = "$good $good $late $late 1 served soon server_login_retry 0 served late server_login_retry" ]
