#!/bin/bash
# RECONNECT makes PgBouncer disconnect clients of a healthy server for server_login_retry (15 s), if a
# login to that server is in progress.
#
# Seen with PgBouncer 1.18.0 and 1.26.1, and Postgres 18.6. RECONNECT should close each server connection
# after its release. It also cancels the logins in progress, and PgBouncer counts that as a failed login.
# A connected client then gets an error and does not wait. With 1.26.1 the error says "server login has been
# failing, cached error: connect string changed". Here pre_auth_delay makes the login slow.
#
# For you: in a switchover, run RECONNECT between PAUSE and RESUME, and only once. With pgbouncer: in its
# configuration, matriarch does that (coordinator/services/src/pgbouncer/link.rs).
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

postgres --version && "${bouncer[@]}" --version | head -1 || exit 2
"${as[@]}" initdb -D server1 -U postgres -A trust >/dev/null || exit 2
start 1 -c pre_auth_delay=2
cat >pgbouncer.ini <<END
[databases]
postgres = host=$dir port=1 user=postgres
[pgbouncer]
unix_socket_dir = $dir
listen_port = 2
auth_type = any
pool_mode = transaction
admin_users = postgres
END
"${as[@]}" "${bouncer[@]}" pgbouncer.ini 2>log2 &
servers[2]=$!
until pg_isready -q -p 2 -d pgbouncer; do kill -0 "${servers[2]}" || exit 2; sleep 0.2; done

# A client that is connected already asks once more after these shell commands.
ask_after() { psql -XAtp 2 -d postgres -c "SELECT 1" -c "\\! $1" -c "SELECT 'served'" 2>&1 | sed -n 2p; }
reconnect="psql -Xqp 2 -d pgbouncer -c RECONNECT; sleep 0.7"

before=$(ask_after "$reconnect")
echo "after RECONNECT without a login in progress: $before"
after=$(ask_after "$reconnect; psql -Xp 2 -d postgres -c 'SELECT 1' >/dev/null 2>&1 & sleep 0.7; $reconnect")
echo "after RECONNECT during a login: $after"
[ "$before" = served ] && [[ $after == *"server_login_retry"* ]]
