#!/bin/bash
# pg_basebackup copies the lock file of the server's socket if the socket lies in the data directory,
# and the copy may refuse to start because of it.
#
# Seen with Postgres 18.6. It leaves out the socket itself and postmaster.pid, but not
# .s.PGSQL.PORT.lock. That file holds the process number of the copied server. If the same user has a
# process of that number where the copy starts, Postgres takes it for another server.
#
# For you: a new standby may start on one host and fail on the next, more often in containers, where
# process numbers are low. Delete the copied lock file, or set unix_socket_directories to a folder
# outside the data directory. matriarch deletes lock files without a socket before each start
# (coordinator/postgres/src/paths.rs).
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

postgres --version
"${as[@]}" initdb -D server1 -U postgres -A trust >/dev/null || exit 2
start 1 -c "unix_socket_directories=$dir,."
"${as[@]}" pg_basebackup -p 1 -c fast -D server2 2>/dev/null || exit 2
echo "Copied:" "$(find server2 -name '.s.*' -o -name 'postmaster.*')"

# The process of that number is the copied server here.
said=$("${as[@]}" timeout 60 postgres -D server2 -p 1 -k . -c listen_addresses= 2>&1)
code=$?
echo "The copy ended with $code and said:" "$said"
rm server2/.s.PGSQL.1.lock
start 2
echo "Without the lock file it starts."
[ $code = 1 ] && [[ $said == *'lock file "./.s.PGSQL.1.lock" already exists'* ]]
