#!/bin/bash
# pg_rewind says "no rewind required" and succeeds, although the two servers hold different data.
#
# Seen with Postgres 18.6. It compares the numbers of the timelines, not their histories. Two
# standbys that were promoted apart from each other both call their new timeline 2.
#
# For you: after a split brain, exit code 0 of pg_rewind does not prove that a server can follow the
# other one. Compare the newest pg_wal/*.history of both; if they differ, clone the server again.
# matriarch never calls pg_rewind for such twins (coordinator/core/src/replica/rejoin.rs), and reserves
# the number of a timeline before a promotion (coordinator/postgres/src/promote.rs).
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
"${as[@]}" initdb -D server1 -U postgres -A trust >/dev/null || exit 2
"${as[@]}" cp -a server1 server2
for server in 1 2; do
    "${as[@]}" touch "server$server/standby.signal"
    start "$server"
    "${as[@]}" pg_ctl promote -D "server$server" >/dev/null || exit 2
    psql -Xqp "$server" -c "CREATE TABLE written_on_$server ()" -c CHECKPOINT
done

stop 2
said=$("${as[@]}" pg_rewind -D server2 --source-server="port=1" 2>&1)
code=$?
echo "pg_rewind ended with $code and said:" "$said"
start 2
tables="SELECT relname FROM pg_class WHERE relname LIKE 'written_on_%'"
source=$(psql -XAtp 1 -c "$tables") target=$(psql -XAtp 2 -c "$tables")
echo "The source has the table $source, the target still has $target."
[ $code = 0 ] && [[ $said == *"no rewind required"* && "$source $target" = "written_on_1 written_on_2" ]]
