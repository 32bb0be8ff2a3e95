#!/bin/bash
# pg_rewind stops half-way if the source server has its socket in the data directory, and the server
# that it should have repaired does not start any more.
#
# Seen with Postgres 18.6. pg_rewind asks the source for every file there, and the source cannot read
# a socket. By then pg_rewind has already emptied files of the target, such as pg_hba.conf.
#
# For you: set unix_socket_directories to a folder outside the data directory before you need
# pg_rewind. After this error, only a new copy of the source helps. matriarch refuses to rewind from
# such a server, before anything is changed (coordinator/daemon/src/jobs/rewind.rs).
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
start 1
psql -Xqp 1 -c "CREATE TABLE written_on_1 ()"
stop 1
"${as[@]}" touch server2/standby.signal
start 2 -c "unix_socket_directories=$dir,."
"${as[@]}" pg_ctl promote -D server2 >/dev/null || exit 2
psql -Xqp 2 -c CHECKPOINT

rewound=$("${as[@]}" pg_rewind -D server1 --source-server="port=2" 2>&1)
code=$?
echo "pg_rewind ended with $code and said:" "$rewound"
started=$("${as[@]}" timeout 60 postgres -D server1 -p 1 -k "$dir" -c listen_addresses= 2>&1)
echo "The target ended with $? and said:" "$started"
[ $code = 1 ] && [[ $rewound == *'could not open file ".s.PGSQL.2"'* && $started == *FATAL* ]]
