#!/bin/bash
# A commit that waits for a synchronous standby does not return when synchronous_standby_names is changed to
# a standby that has this commit already. It returns with the next reply of that standby. If no other session
# writes, that can take wal_receiver_status_interval, by default 10 s.
#
# Seen with Postgres 18.6. A new WAL record makes the standby reply. SELECT txid_current() writes one, and
# does not wait for a standby itself.
#
# For you: if all connections of a pool wait in their commits, nothing writes. So a tool that replaces a lost
# synchronous standby must write a record after the reload.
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
sql() { psql -XqAt -p 1 -c "$1" || exit 2; }
# await QUERY: waits until the query returns true on the primary.
await() {
    for _ in $(seq 200); do
        [ "$(sql "$1")" = t ] && return
        sleep 0.05
    done
    exit 2
}
set_names() {
    sql "ALTER SYSTEM SET synchronous_standby_names = '$1'"
    sql "SELECT pg_reload_conf()" >/dev/null
    await "SELECT sync_state = '$2' FROM pg_stat_replication"
}
# replace_standby QUERY: lets a commit wait for a lost standby, names the other one, and runs the query.
replace_standby() {
    set_names lost async
    sql "INSERT INTO orders VALUES (1)" &
    local commit=$! began
    await "SELECT count(*) = 1 FROM pg_stat_activity WHERE wait_event = 'SyncRep'"
    await "SELECT replay_lsn = pg_current_wal_flush_lsn() FROM pg_stat_replication"
    sleep 0.5
    began=$(date +%s%3N)
    set_names other sync
    sql "$1" >/dev/null
    wait "$commit" || exit 2
    waited=$(($(date +%s%3N) - began))
    echo "with $1 after the reload, the commit returned after $waited ms"
}

postgres --version || exit 2
"${as[@]}" initdb -N -D server1 -U postgres -A trust >/dev/null || exit 2
start 1
sql "CREATE TABLE orders (id int)"
"${as[@]}" pg_basebackup -N -c fast -R -D server2 -p 1 || exit 2
start 2 -c cluster_name=other
replace_standby "SELECT txid_current()"
with_record=$waited
replace_standby "SELECT 1"
[ "$with_record" -lt 2000 ] && [ "$waited" -gt 4000 ]
