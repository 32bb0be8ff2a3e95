#!/bin/bash
# A standby that pg_basebackup has made, and that is promoted soon after, archives a WAL segment that the
# old primary has archived already. With the archive_command from the manual of Postgres, which replaces
# no file, its archiver then stops at this segment for ever.
#
# Seen with Postgres 18.6, and the same with 15 and 17. pg_basebackup does not mark the last segment of the
# backup as archived. A checkpoint after the promotion finds it without a mark, and queues it.
#
# For you: let archive_command succeed if the archive has an identical file. matriarch marks the segments of
# a new copy (coordinator/node/src/jobs/archive.rs).
set -u
dir=$(mktemp -d) || exit 2
servers=()
finish() {
    [ ${#servers[@]} = 0 ] || kill -QUIT "${servers[@]}" 2>/dev/null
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
# start NUMBER: runs the server in the folder serverNUMBER, on the port NUMBER.
start() {
    "${as[@]}" postgres -D "server$1" -p "$1" -k "$dir" -c listen_addresses= -c archive_mode=on \
        -c archive_command="test ! -f $dir/archive/%f && cp %p $dir/archive/%f" 2>>"log$1" &
    servers[$1]=$!
    until pg_isready -q -p "$1"; do
        kill -0 "${servers[$1]}" || { cat "log$1"; exit 2; }
        sleep 0.2
    done
}
# answer NUMBER SQL: waits up to 30 s until the query has an answer, and prints it.
answer() {
    for _ in $(seq 150); do
        psql -XAtp "$1" -c "$2" | grep . && return
        sleep 0.2
    done
}

postgres --version
"${as[@]}" mkdir archive
"${as[@]}" initdb -D server1 -U postgres -A trust >/dev/null || exit 2
start 1
"${as[@]}" pg_basebackup -p 1 -D server2 --write-recovery-conf --checkpoint=fast || exit 2
last=$(basename server2/pg_wal/0*)
start 2
psql -Xqp 1 -c "CREATE TABLE later ()"
answer 2 "SELECT 1 FROM pg_class WHERE relname = 'later'" >/dev/null
answer 1 "SELECT 1 FROM pg_stat_archiver WHERE last_archived_wal >= '$last'" >/dev/null
kill -QUIT "${servers[1]}"

psql -Xqp 2 -c "SELECT pg_promote()" -c CHECKPOINT -c "SELECT pg_switch_wal()" -c CHECKPOINT >/dev/null
failed=$(answer 2 "SELECT last_failed_wal FROM pg_stat_archiver")
echo "The last segment of the backup is $last. The archiver of the promoted copy fails at $failed."
[ "$failed" = "$last" ] && cmp "archive/$last" "server2/pg_wal/$last" && echo "The archive has the same file."
