#!/bin/bash
# A server_login_retry below a third of a second does not make a waiting client go on sooner.
#
# Seen with PgBouncer 1.18.0. The setting is the time until the next try after a failed login, and it takes
# fractions. But no timer ends it: an idle PgBouncer looks again three times a second. With 0.01 s, one
# waiting client causes about 10 tries in 3 s, not 300.
#
# For you: if the delay has not passed at a RESUME, and all clients wait already, they wait up to 0.33 s longer.
# So choose a value that is shorter than the outage. With pgbouncer: in its configuration, matriarch sets 0.01 s
# for a while after each failure (coordinator/services/src/pgbouncer/link.rs).
set -u
dir=$(mktemp -d) || exit 2
server=
finish() {
    [ -z "$server" ] || kill -INT "$server" 2>/dev/null
    wait
    rm -rf "$dir"
}
trap finish EXIT
micromamba create -qy -p "$dir/pg" -c conda-forge postgresql=18.6 >&2 || exit 2
cd "$dir" || exit 2
export PATH="$dir/pg/bin:$PATH" HOME="$dir" PGHOST="$dir" PGUSER=postgres PGPORT=2
as=(env)
if [ "$(id -u)" = 0 ]; then
    as=(setpriv --reuid=nobody --regid="$(id -g nobody)" --clear-groups)
    chown nobody "$dir"
fi
apt-get download -q pgbouncer=1.18.0-1+deb12u2 libc-ares2=1.18.1-3 libevent-2.1-7=2.1.12-stable-8+deb12u1 >&2 || exit 2
for package in ./*.deb; do dpkg -x "$package" pgbouncer || exit 2; done
bouncer=(env LD_LIBRARY_PATH="$dir/pgbouncer/usr/lib/x86_64-linux-gnu" pgbouncer/usr/sbin/pgbouncer)

"${bouncer[@]}" --version | head -1 || exit 2
# No server listens on port 1.
cat >pgbouncer.ini <<END
[databases]
postgres = host=$dir port=1 user=postgres
[pgbouncer]
unix_socket_dir = $dir
listen_port = 2
auth_type = any
admin_users = postgres
server_login_retry = 0.01
END
"${as[@]}" "${bouncer[@]}" pgbouncer.ini 2>log &
server=$!
until pg_isready -q -d pgbouncer; do kill -0 "$server" || exit 2; sleep 0.2; done

echo "setting in force: $(psql -XAtd pgbouncer -c 'SHOW CONFIG' | grep '^server_login_retry')"
timeout 3 psql -Xd postgres -c 'SELECT 1'
tries=$(grep -c 'closing because: connect failed' log)
echo "tries to log in while one client waited for 3 s: $tries"
[ "$tries" -ge 6 ] && [ "$tries" -le 20 ]
