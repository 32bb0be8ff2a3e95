#!/bin/bash
# With a plain password in auth_file, each SCRAM login costs PgBouncer many times more CPU than with the
# SCRAM secret of the same password.
#
# Seen with PgBouncer 1.18.0 and Postgres 18.6: 529 ms against 58 ms for 100 logins. PgBouncer has one
# thread, so all other clients and the admin console wait during that time. Both forms are documented as valid.
#
# For you: after a switchover, many clients and servers log in at once, and PAUSE and RESUME wait behind
# them. Write SCRAM secrets into auth_file (docs/src/operate/proxies.md#your-own-pgbouncer).
set -u
dir=$(mktemp -d) || exit 2
started=()
finish() {
    [ ${#started[@]} = 0 ] || kill -INT "${started[@]}" 2>/dev/null
    wait
    rm -rf "$dir"
}
trap finish EXIT
micromamba create -qy -p "$dir/pg" -c conda-forge postgresql=18.6 >&2 || exit 2
cd "$dir" || exit 2
export PATH="$dir/pg/bin:$PATH" HOME="$dir" PGHOST="$dir" PGUSER=postgres PGPASSWORD=example
as=(env)
if [ "$(id -u)" = 0 ]; then
    as=(setpriv --reuid=nobody --regid="$(id -g nobody)" --clear-groups)
    chown nobody "$dir"
fi
apt-get download -q pgbouncer=1.18.0-1+deb12u2 libc-ares2=1.18.1-3 libevent-2.1-7=2.1.12-stable-8+deb12u1 >&2 || exit 2
for package in ./*.deb; do dpkg -x "$package" pgbouncer || exit 2; done
bouncer=(env LD_LIBRARY_PATH="$dir/pgbouncer/usr/lib/x86_64-linux-gnu" pgbouncer/usr/sbin/pgbouncer)
# wait_for PORT: waits until the program that was started last answers.
wait_for() { until pg_isready -q -p "$1"; do kill -0 "${started[-1]}" || exit 2; sleep 0.2; done; }

postgres --version && "${bouncer[@]}" --version | head -1 || exit 2
echo "$PGPASSWORD" >password
"${as[@]}" initdb -D server -U postgres -A scram-sha-256 --pwfile password >/dev/null || exit 2
"${as[@]}" postgres -D server -p 1 -k "$dir" -c listen_addresses= 2>log1 &
started+=($!)
wait_for 1
# measure PORT TEXT: starts a PgBouncer with this text in auth_file. Sets ms to its CPU time for 100 logins.
measure() {
    echo "\"postgres\" \"$2\"" >"users$1"
    printf '%s\n' '[databases]' "postgres = host=$dir port=1" '[pgbouncer]' "unix_socket_dir = $dir" \
        "listen_port = $1" 'auth_type = scram-sha-256' "auth_file = users$1" >"$1.ini"
    "${as[@]}" "${bouncer[@]}" "$1.ini" 2>"log$1" &
    started+=($!)
    wait_for "$1"
    for _ in $(seq 100); do psql -Xqp "$1" -c '' || exit 2; done
    ms=$(($(cut -d ' ' -f 1 "/proc/${started[-1]}/schedstat") / 1000000))
}
measure 2 "$PGPASSWORD"
plain=$ms
measure 3 "$(psql -XAtp 1 -c "SELECT rolpassword FROM pg_authid WHERE rolname = 'postgres'")"
echo "CPU time of PgBouncer for 100 logins: $plain ms with the plain password, $ms ms with its SCRAM secret"
[ "$plain" -gt $((3 * ms)) ]
