#!/bin/bash
# A point-in-time recovery follows timeline 2, the latest one, but reaches its target on timeline 1, before the switch.
# The history file of the new timeline 3 then runs backwards: it says that timeline 1 ended at the switch, which this
# server never reached, and that timeline 2 ended at the earlier target.
#
# Seen with Postgres 18.6. Postgres copies the history of recovery_target_timeline and appends one line for it.
#
# For you: do not assume that the positions in a history file rise, or that the server has WAL of each listed timeline.
# matriarch repairs the file before it is archived (repair_history in coordinator/postgres/src/replication.rs).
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
micromamba create -qy -p "$dir/pg" -c conda-forge postgresql=18.6 >&2 || exit 2
export PATH="$dir/pg/bin:$PATH" HOME="$dir" PGHOST="$dir" PGUSER=postgres
start() { "${as[@]}" pg_ctl -s -D "data$1" -l "log$1" -o "-p 600$1 -k $dir -c listen_addresses=" start || exit 2; }
ask() { psql -XAtq -p "600$1" -c "$2"; }
await() {
    for _ in $(seq 150); do "$@" && return; sleep 0.2; done
    exit 2
}
is_primary() { [ "$(ask "$1" "SELECT pg_is_in_recovery()")" = f ]; }

postgres --version
"${as[@]}" mkdir archive
"${as[@]}" initdb -N -D data1 -U postgres -A trust >/dev/null || exit 2
cat >>data1/postgresql.conf <<END
archive_mode = on
archive_command = 'cp %p $dir/archive/%f'
restore_command = 'cp $dir/archive/%f %p 2>/dev/null'
END
start 1
"${as[@]}" pg_basebackup -N -p 6001 -D data2 -c fast || exit 2
echo "the target is at $(ask 1 "SELECT pg_create_restore_point('early')")"
ask 1 "CREATE TABLE later (); SELECT pg_switch_wal()" >/dev/null

# The primary goes on as timeline 2.
"${as[@]}" pg_ctl -s -D data1 stop || exit 2
"${as[@]}" touch data1/standby.signal
start 1
"${as[@]}" pg_ctl -s -D data1 promote || exit 2
await test -e archive/00000002.history

printf "recovery_target_name = early\nrecovery_target_action = promote\n" >>data2/postgresql.conf
"${as[@]}" touch data2/recovery.signal
start 2
await is_primary 2
grep . data2/pg_wal/00000003.history || exit 2
read -r first second <<<"$(awk 'NF { printf "%s ", $2 }' data2/pg_wal/00000003.history)"
[ "$(ask 2 "SELECT '$first'::pg_lsn > '$second'")" = t ]
