#!/bin/bash
# PgBouncer tells new clients the role that the server had before, so target_session_attrs=primary
# leads to a standby, and later refuses the new primary.
#
# Seen with PgBouncer 1.18.0 and 1.26.1 and Postgres 18.6. PgBouncer keeps what the server said at its
# first login and repeats it to each client; libpq believes it and does not ask the server. It goes on
# after PgBouncer has connected to the restarted server again.
#
# For you: after a switchover, applications that go through PgBouncer get "cannot execute … in a
# read-only transaction" although they asked for the primary. Run RECONNECT in PgBouncer's console
# after each change of roles, for example in the callback on_role_change. With pgbouncer: in its
# configuration, matriarch does that (coordinator/daemon/src/pgbouncer/link.rs).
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
stop() { kill -INT "${servers[$1]}" && wait "${servers[$1]}"; unset "servers[$1]"; }
# Connects through PgBouncer as a client that accepts only a primary, and asks the server what it is.
ask() {
    local said
    said=$(psql -XAtc "SELECT CASE WHEN pg_is_in_recovery() THEN 'I am a standby' ELSE 'I am the primary' END" \
        "port=2 dbname=postgres target_session_attrs=primary" 2>&1)
    answers+=("${said##*: }")
    echo "$1: ${said##*: }"
}

postgres --version && "${bouncer[@]}" --version | head -1 || exit 2
"${as[@]}" initdb -D server1 -U postgres -A trust >/dev/null || exit 2
start 1
cat >pgbouncer.ini <<END
[databases]
postgres = host=$dir port=1 user=postgres
[pgbouncer]
unix_socket_dir = $dir
listen_port = 2
auth_type = any
admin_users = postgres
END
"${as[@]}" "${bouncer[@]}" pgbouncer.ini 2>log2 &
servers[2]=$!
until pg_isready -q -p 2; do kill -0 "${servers[2]}" || exit 2; sleep 0.2; done

echo "What a client with target_session_attrs=primary gets from the server:"
answers=()
ask "as a primary"
stop 1
"${as[@]}" touch server1/standby.signal
start 1
ask "restarted as a standby"
psql -Xqp 2 -d pgbouncer -c RECONNECT
sleep 1
ask "the same after RECONNECT"
"${as[@]}" pg_ctl promote -D server1 >/dev/null || exit 2
ask "promoted"
refused="server is in hot standby mode"
[ "${answers[*]}" = "I am the primary I am a standby $refused $refused" ]
