#!/bin/bash
# pg_rewind succeeds and leaves a standby with fewer rows than its primary, if wal_log_hints was turned on only after
# the servers diverged.
#
# Seen with Postgres 18.6, without checksums. pg_rewind first refuses, and asks for wal_log_hints. One start with that
# setting satisfies it. A hint bit that says "deleted" then stays, although the DELETE never committed on the source:
# "The source has 100 rows, the rewound standby 50."
#
# For you: do not answer that error by changing the setting. Clone the server again. matriarch remembers until when the
# setting was off (coordinator/postgres/src/hint_bits.rs).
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

postgres --version
"${as[@]}" initdb -D server1 -U postgres -A trust --no-data-checksums -c wal_keep_size=1GB -c autovacuum=off >/dev/null || exit 2
start 1
# The copy is made while the DELETE is open. After its commit, the SELECT sets the hint bits.
psql -Xqp 1 -c 'CREATE TABLE t AS SELECT generate_series(1, 100) AS i' -c BEGIN -c 'DELETE FROM t WHERE i <= 50' \
    -c "\! ${as[*]} pg_basebackup -p 1 -D server2 -c fast" -c COMMIT -c 'SELECT count(*) FROM t' >/dev/null
stop 1
"${as[@]}" touch server2/standby.signal
start 2
"${as[@]}" pg_ctl promote -D server2 >/dev/null || exit 2
psql -Xqp 2 -c CHECKPOINT
rewind() { "${as[@]}" pg_rewind -R -D server1 --source-server=port=2; }
rewind && exit 1
start 1 -c wal_log_hints=on
stop 1
rewind || exit 1
start 1
source=$(psql -XAtp 2 -c 'SELECT count(*) FROM t') target=$(psql -XAtp 1 -c 'SELECT count(*) FROM t')
echo "The source has $source rows, the rewound standby $target."
[ "$source $target" = "100 50" ]
