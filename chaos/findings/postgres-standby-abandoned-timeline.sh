#!/bin/bash
# A standby with recovery_target_timeline = 'latest' finds the history file of timeline 2, but never replays a record of
# it. That timeline is abandoned, and the next primary goes on from timeline 1 as timeline 3. The standby is still on
# timeline 1, before both switches, yet it never follows. It logs "new timeline 3 is not a child of database system
# timeline 1", although 3 is a child of 1. After a restart it follows at once.
#
# Seen with Postgres 15.4. The check uses the target timeline, and the message prints the one that is replayed.
#
# For you: this happens if a promoted server archives its history file and dies. Restart such a standby; it needs no
# rewind. matriarch does that (knows_abandoned_timeline in coordinator/postgres/src/timeline_switch.rs).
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
"${as[@]}" mkdir archive
"${as[@]}" initdb -D data1 -U postgres -A trust >/dev/null || exit 2
cat >>data1/postgresql.conf <<END
archive_mode = on
archive_command = 'case %f in *.history) cp %p $dir/archive;; esac'
restore_command = 'cp $dir/archive/%f %p 2>/dev/null'
wal_retrieve_retry_interval = 200ms
wal_keep_size = 200MB
END
start 1
for server in 2 3; do
    "${as[@]}" pg_basebackup -p 6001 -D "data$server" -R -c fast || exit 2
    start $server
done
"${as[@]}" pg_ctl -s -D data1 stop
logs() {
    for _ in $(seq 150); do grep -q "$1" log3 && return; sleep 0.2; done
    return 1
}
ask 2 'SELECT pg_promote()' >/dev/null
logs 'new target timeline is 2' || exit 2
"${as[@]}" pg_ctl -s -D data2 -m immediate stop
# The first server comes back, and is promoted without timeline 2.
echo "recovery_target_timeline = 'current'" >>data1/postgresql.conf
"${as[@]}" touch data1/standby.signal
start 1
ask 1 'SELECT pg_promote()' >/dev/null
ask 1 'CREATE TABLE later ()'

has_table="SELECT count(*) FROM pg_class WHERE relname = 'later'"
logs 'new timeline 3 is not a child of database system timeline 1' || exit 1
sleep 3
before=$(ask 3 "$has_table")
grep -m1 -o 'new timeline 3 .*' log3
echo "The parent of timeline 3 is $(cut -f1 data1/pg_wal/00000003.history). Tables of timeline 3 on the standby: $before."
"${as[@]}" pg_ctl -s -D data3 stop
start 3
wait_for 3 "$has_table" 1
echo "After a restart it has the table."
[ "$before" = 0 ]
