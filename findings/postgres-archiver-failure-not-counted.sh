#!/bin/bash
# Postgres counts no failure in pg_stat_archiver if the program of archive_command does not exist. Nothing
# is archived, and monitoring that reads failed_count sees a healthy server.
#
# Seen with Postgres 18.6: archived_count 0, failed_count 0, one file waits, and the log has "archive command
# failed with exit code 127". With the command "false", failed_count grows. The manual says this in its
# chapter on WAL archiving, not where it describes the view.
#
# For you: also watch the age of the .ready files in pg_ls_archive_statusdir(). "matriarch doctor" does so.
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
# counts NUMBER COMMAND: sets $counts to archived files, whether a failure is counted, and waiting files.
counts() {
    "${as[@]}" initdb -D "server$1" -U postgres -A trust --no-sync >/dev/null || exit 2
    start "$1" -c archive_mode=on -c "archive_command=$2"
    psql -Xqp "$1" -c "create table t ()" -c "select pg_switch_wal()" >/dev/null || exit 2
    timeout 30 bash -c "until grep -o -m 1 'archive command failed.*' log$1; do sleep 0.2; done" || exit 2
    sleep 3
    counts=$(psql -XAtp "$1" -c "select archived_count, failed_count > 0,
        (select count(*) from pg_ls_archive_statusdir() where name like '%.ready') from pg_stat_archiver")
    echo "$2: archived, has failures, waiting: $counts"
}
counts 1 false
[ "$counts" = "0|t|1" ] || exit 1
counts 2 "no-such-backup-tool %p"
[ "$counts" = "0|f|1" ]
