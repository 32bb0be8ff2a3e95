#!/bin/bash
# After a clean switchover, the old primary does not copy the failover slots of the new primary. Its own
# slot from before is in the way, and also keeps a slot with another name from being copied.
#
# Seen with Postgres 18.6. On the old primary, the slot "old" has failover = true and synced = false.
# pg_sync_replication_slots() ends with 'exiting from slot synchronization because same name slot "old" already
# exists on the standby', and the later slot "new" does not arrive. Both arrive when "old" is dropped there.
#
# For you: drop the failover slots on the old primary when it has become a standby. Otherwise they keep its WAL,
# and after the next switchover your subscribers find a stale slot or none. matriarch drops them
# (blocks_slot_sync in coordinator/core/src/slots/mod.rs).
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
sql() { psql -XAtqp "$1" -c "$2"; }
create() { sql "$1" "SELECT pg_create_logical_replication_slot('$2', 'pgoutput', failover => true)" >/dev/null; }
# follow NUMBER PRIMARY: starts this server as a standby that copies the failover slots.
follow() {
    sql "$2" "SELECT pg_create_physical_replication_slot('standby$1', true)" >/dev/null || exit 2
    "${as[@]}" touch "server$1/standby.signal"
    start "$1" -c primary_slot_name="standby$1" -c primary_conninfo="host=$dir port=$2 user=postgres dbname=postgres"
}
# copied STANDBY PRIMARY SLOT: moves the slot on, as a reader does, until the standby has a lasting copy.
copied() {
    for _ in {1..20}; do
        sql "$2" "SELECT pg_log_standby_snapshot(), pg_replication_slot_advance('$3', pg_current_wal_lsn())" >/dev/null
        sleep 0.3
        sql "$1" "SELECT pg_sync_replication_slots()" >/dev/null 2>error
        sql "$1" "SELECT slot_name FROM pg_replication_slots WHERE synced AND NOT temporary" | grep -qx "$3" && return
    done
    return 1
}
slots() {
    sql 1 "SELECT string_agg(format('%s (synced: %s)', slot_name, synced), ', ' ORDER BY slot_name)
        FROM pg_replication_slots WHERE failover"
}

postgres --version || exit 2
"${as[@]}" initdb -N -D server1 -U postgres -A trust >/dev/null || exit 2
printf '%s\n' "wal_level = logical" "hot_standby_feedback = on" "autovacuum = off" >>server1/postgresql.conf
start 1
"${as[@]}" pg_basebackup -N -c fast -p 1 -D server2 || exit 2
follow 2 1
create 1 old && copied 2 1 old || exit 2

# A clean switchover, without pg_rewind.
kill -INT "${servers[1]}" && wait "${servers[1]}"
"${as[@]}" pg_ctl promote -D server2 >/dev/null || exit 2
follow 1 2
create 2 new || exit 2
copied 1 2 new
blocked=$(slots)
said=$(head -1 error)
echo "slots on the old primary: $blocked"
echo "$said"

sql 1 "SELECT pg_drop_replication_slot('old')" >/dev/null || exit 2
copied 1 2 old && copied 1 2 new || exit 2
echo "after the old slot was dropped there: $(slots)"
[ "$blocked" = "old (synced: f)" ] && [[ $said == *"same name slot"* ]]
