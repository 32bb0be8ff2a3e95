#!/bin/bash
# With server_tls_sslmode, each RELOAD makes PgBouncer close all its connections to the servers, even if
# no setting has changed and those connections have no TLS.
#
# Seen with PgBouncer 1.18.0 and Postgres 18.6. With "disable", the backend is the same after RELOAD. With
# "prefer", it is another one. PgBouncer's pull request 1157 has changed that.
#
# For you: on such a version, each RELOAD costs new logins for all pools. matriarch sends one when it routes
# the clients, and when the section pgbouncer changes.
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
backend() { psql -XAtp 2 -d postgres -c "SELECT pg_backend_pid()"; }

postgres --version && "${bouncer[@]}" --version | head -1 || exit 2
"${as[@]}" initdb -D server1 -U postgres -A trust >/dev/null || exit 2
start 1
answers=()
for mode in disable prefer; do
    cat >pgbouncer.ini <<END
[databases]
postgres = host=$dir port=1 user=postgres
[pgbouncer]
unix_socket_dir = $dir
listen_port = 2
auth_type = any
admin_users = postgres
server_tls_sslmode = $mode
END
    "${as[@]}" "${bouncer[@]}" pgbouncer.ini 2>log2 &
    servers[2]=$!
    until pg_isready -q -p 2; do kill -0 "${servers[2]}" || exit 2; sleep 0.2; done
    before=$(backend) && psql -Xqp 2 -d pgbouncer -c RELOAD && sleep 2 && after=$(backend) || exit 2
    if [ "$before" = "$after" ]; then answers+=(kept); else answers+=(closed); fi
    echo "server_tls_sslmode = $mode: the connection was ${answers[-1]}"
    kill -TERM "${servers[2]}" && wait "${servers[2]}"
    unset "servers[2]"
done
[ "${answers[*]}" = "kept closed" ]
