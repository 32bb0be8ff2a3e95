#!/bin/bash
# Postgres recovers up to the second before a table was dropped, and pauses there. The table is back,
# but every query on it waits: the DROP, which was never committed, still holds its lock.
#
# Seen with Postgres 18.6. Recovery stops right before the commit of the DROP. Its lock was already
# replayed, and only the end of recovery releases it. "Look at the data while recovery is paused, then
# decide" so works for every table but the one that was dropped.
#
# For you: promote the copy before you read the table. matriarch does so with a copy of an earlier state
# (coordinator/daemon/src/backup).
set -u
dir=$(mktemp -d) || exit 2
servers=()
finish() {
    [ ${#servers[@]} = 0 ] || kill "${servers[@]}" 2>/dev/null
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
    until pg_isready -qp "$1"; do
        kill -0 "${servers[$1]}" || { cat "log$1"; exit 2; }
        sleep 0.2
    done
}

postgres --version || exit 2
"${as[@]}" mkdir archive
"${as[@]}" initdb -D server1 -U postgres -A trust >/dev/null || exit 2
start 1 -c archive_mode=on -c "archive_command=cp %p $dir/archive/%f"
psql -Xqp 1 -c "CREATE TABLE accounts AS SELECT generate_series(1, 3) AS id" || exit 2
"${as[@]}" pg_basebackup -p 1 -D server2 -c fast || exit 2
psql -Xqp 1 -c "INSERT INTO accounts VALUES (4)" || exit 2
target=$(psql -XAtp 1 -c "SELECT clock_timestamp()")
psql -Xqp 1 -c "DROP TABLE accounts" || exit 2
last=$(psql -XAtp 1 -c "SELECT pg_walfile_name(pg_switch_wal())")
until [ "$(psql -XAtp 1 -c "SELECT last_archived_wal >= '$last' FROM pg_stat_archiver")" = t ]; do sleep 0.2; done

"${as[@]}" touch server2/recovery.signal
start 2 -c "restore_command=cp $dir/archive/%f %p" -c "recovery_target_time=$target"
until [ "$(psql -XAtp 2 -c "SELECT pg_get_wal_replay_pause_state()")" = paused ]; do sleep 0.2; done
read_table() { PGOPTIONS="-c lock_timeout=2s" psql -XAtp 2 -c "SELECT count(*) FROM accounts" 2>&1 | head -1; }
paused=$(read_table)
echo "While recovery is paused: $paused"
psql -XAtqp 2 -c "SELECT pg_promote()" >/dev/null
promoted=$(read_table)
echo "After the promotion: $promoted"
[[ $paused == *"lock timeout"* && $promoted == 4 ]]
