#!/bin/bash
# A promotion writes a whole WAL segment before the server takes writes, even if the segment is almost empty
# and wal_init_zero is off. So the work of a failover grows with initdb's --wal-segsize.
#
# Seen with Postgres 18.6. The new timeline begins with a copy of the last segment, and Postgres fills the rest
# of the copy with zeros. With segments of 256 MB and 424 bytes in use, the old file takes 12 kB on disk, and
# its copy 256 MB. The script needs a file system with sparse files and without compression.
#
# For you: large segments make failovers and switchovers longer. A disk that writes 200 MB/s needs 0.08 s for
# the default of 16 MB, and 5 s for 1 GB.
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
# promote MEGABYTES: promotes a standby with WAL segments of this size, and looks at the new timeline's file.
promote() {
    "${as[@]}" initdb -N -D server1 -U postgres -A trust --wal-segsize="$1" >/dev/null || exit 2
    echo "wal_init_zero = off" >>server1/postgresql.conf
    start 1
    psql -Xqp 1 -c "SELECT pg_switch_wal()" >/dev/null || exit 2
    stop
    "${as[@]}" touch server1/standby.signal
    start 1
    local file used ordinary copy
    "${as[@]}" pg_ctl promote -t 300 -D server1 >/dev/null || exit 2
    read -r file used < <(psql -XAtF ' ' -p 1 -c "SELECT * FROM pg_walfile_name_offset(pg_current_wal_lsn())")
    ordinary=$(du -k "server1/pg_wal/00000001${file:8}" | cut -f1)
    copy=$(du -k "server1/pg_wal/$file" | cut -f1)
    echo "segments of $1 MB, $used bytes in use: $ordinary kB on disk before the promotion, $copy kB in its copy"
    # Without sparse files, or with compression, the blocks tell nothing.
    [ "$ordinary" -lt 4096 ] || exit 2
    [ "$copy" -ge $(($1 * 1024)) ] || changed=1
    stop
    rm -rf server1
}
stop() { kill -INT "${servers[1]}" && wait "${servers[1]}"; servers=(); }

postgres --version || exit 2
changed=0
promote 16
promote 256
exit $changed
