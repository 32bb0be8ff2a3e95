#!/bin/bash
# A promotion deletes the recycled WAL segments of the standby before the server takes writes. So the work of a
# failover grows with min_wal_size and max_wal_size, even if there is nothing to replay.
#
# Seen with Postgres 18.6. A standby has 201 segments of 1 MB, nearly all of them recycled. Its startup process
# deletes 190, one by one, before "database system is ready to accept connections". Only log_min_messages = debug2
# shows this. The usual log has a gap after "archive recovery complete".
#
# For you: after heavy writes a standby has hundreds of such files, and each costs an unlink and a sync of pg_wal.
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
export PATH="$dir/pg/bin:$PATH" HOME="$dir" PGHOST="$dir" PGUSER=postgres
as=(env)
if [ "$(id -u)" = 0 ]; then
    as=(setpriv --reuid=nobody --regid="$(id -g nobody)" --clear-groups)
    chown nobody "$dir"
fi
start() {
    "${as[@]}" postgres -D data -k "$dir" -c listen_addresses= -c min_wal_size=1GB -c max_wal_size=2GB "$@" 2>log &
    server=$!
    until pg_isready -q; do
        kill -0 "$server" || { cat log; exit 2; }
        sleep 0.2
    done
}
segments() { find data/pg_wal -maxdepth 1 -size 1024k | wc -l; }

postgres --version || exit 2
"${as[@]}" initdb -N -D data -U postgres -A trust --wal-segsize=1 >/dev/null || exit 2
start
for _ in {1..200}; do echo "SELECT pg_logical_emit_message(true, '', ''), pg_switch_wal();"; done | psql -Xq >/dev/null
# The last checkpoint recycles these segments.
kill -INT "$server" && wait "$server"

"${as[@]}" touch data/standby.signal
start -c log_min_messages=debug2
before=$(segments)
"${as[@]}" pg_ctl promote -t 300 -D data >/dev/null || exit 2
until grep -q "ready to accept connections" log; do sleep 0.2; done
deleted=$(sed -n '/archive recovery complete/,/ready to accept connections/p' log | grep -c "removing write-ahead log file")
echo "$before segments before the promotion, $deleted deleted before it ended, $(segments) left"
[ "$deleted" -ge 150 ]
