#!/bin/bash
# A standby has followed a promotion, and has replayed commits of the new timeline. When its primary is
# gone, no SQL function tells that timeline: pg_control_checkpoint() and pg_control_recovery() both still
# say 1, and pg_stat_wal_receiver has no row. Only IDENTIFY_SYSTEM, over a replication connection, says 2.
#
# Seen with Postgres 15.4. The control file changes only when the standby writes a page or a restart point.
#
# For you: do not compare standbys for a failover by the timeline in the control file. The one with the
# last commits can look older than the others. matriarch reads the names of the WAL files
# (later_timeline in coordinator/postgres/src/replication.rs).
set -u
dir=$(mktemp -d) || exit 2
as=(env)
if [ "$(id -u)" = 0 ]; then
    as=(setpriv --reuid=nobody --regid="$(id -g nobody)" --clear-groups)
    chown nobody "$dir"
fi
finish() {
    for data in "$dir"/data?; do "${as[@]}" pg_ctl -s -D "$data" -m immediate stop 2>/dev/null; done
    rm -rf "$dir"
}
trap finish EXIT
cd "$dir" || exit 2
micromamba create -qy -p "$dir/pg" -c conda-forge postgresql=15.4 >&2 || exit 2
export PATH="$dir/pg/bin:$PATH" HOME="$dir" PGHOST="$dir" PGUSER=postgres
start() { "${as[@]}" pg_ctl -s -D "data$1" -l "log$1" -o "-p 600$1 -k $dir -c listen_addresses=" start || exit 2; }
ask() { psql -XAtq -p "600$1" -c "$2"; }
wait_for() {
    for _ in $(seq 150); do [ "$(ask "$1" "$2" 2>/dev/null)" = "$3" ] && return; sleep 0.2; done
    exit 2
}

postgres --version
"${as[@]}" initdb -D data1 -U postgres -A trust >/dev/null || exit 2
echo 'bgwriter_lru_maxpages = 0' >>data1/postgresql.conf
start 1
ask 1 'CREATE TABLE orders (id int)'
# Server 3 follows server 2, which follows server 1.
for server in 2 3; do
    "${as[@]}" pg_basebackup -p "600$((server - 1))" -D "data$server" -R -c fast || exit 2
    start $server
done
"${as[@]}" pg_ctl -s -D data1 stop
ask 2 'SELECT pg_promote()' >/dev/null
ask 2 'INSERT INTO orders VALUES (1)'
wait_for 3 'SELECT count(*) FROM orders' 1
"${as[@]}" pg_ctl -s -D data2 -m immediate stop
wait_for 3 'SELECT count(*) FROM pg_stat_wal_receiver' 0

by_sql=$(ask 3 'SELECT timeline_id, min_recovery_end_timeline FROM pg_control_checkpoint(), pg_control_recovery()')
by_protocol=$(psql -XAt 'port=6003 replication=1' -c IDENTIFY_SYSTEM | cut -d'|' -f2)
echo "The standby has the row of timeline 2. SQL says $by_sql, and IDENTIFY_SYSTEM says $by_protocol."
[ "$by_sql" = '1|1' ] && [ "$by_protocol" = 2 ]
