#!/bin/bash
# pg_waldump can refuse the intact WAL of a healthy server. With --path and --start, it takes the segment size from the
# first file that the directory lists. A checkpoint late in a segment preallocates the next one, filled with zeros. If
# that file is listed first, pg_waldump says: invalid WAL segment size in WAL file "..." (0 bytes).
#
# Seen with Postgres 18.6, and with another message with 15.18. On ext4 the order of the files is a matter of chance.
#
# For you: name the first segment as an argument. The size is then read from that file.
set -u
dir=$(mktemp -d) || exit 2
as=(env)
finish() {
    "${as[@]}" pg_ctl -s -D "$dir/data" stop -m immediate
    rm -rf "$dir"
}
trap finish EXIT
micromamba create -qy -p "$dir/pg" -c conda-forge postgresql=18.6 >&2 || exit 2
cd "$dir" || exit 2
export PATH="$dir/pg/bin:$PATH" PGHOST="$dir" PGUSER=postgres LC_ALL=C
if [ "$(id -u)" = 0 ]; then
    as=(setpriv --reuid=nobody --regid="$(id -g nobody)" --clear-groups)
    chown nobody "$dir"
fi
sql() { psql -XqAt -c "$1" || exit 2; }

postgres --version || exit 2
"${as[@]}" initdb -N -D data -U postgres -A trust --wal-segsize=1 >/dev/null || exit 2
# A recycled segment has a valid header. Without recycling, each round gets a new file, as a growing pg_wal does.
"${as[@]}" pg_ctl -s -D data -l log -o "-k $dir -c listen_addresses= -c wal_recycle=off" start || exit 2
for _ in $(seq 60); do
    sql "SELECT pg_switch_wal(), pg_logical_emit_message(true, 'filler', repeat('x', 900000))" >/dev/null
    sql CHECKPOINT
    IFS='|' read -r start segment < <(sql "SELECT redo_lsn, redo_wal_file FROM pg_control_checkpoint()")
    said=$(pg_waldump --path data/pg_wal --start "$start" --limit 1 2>&1) && continue
    echo "$said"
    echo "with $segment as an argument:"
    pg_waldump --path data/pg_wal --start "$start" --limit 1 "$segment" && [[ $said = *"(0 bytes)"* ]]
    exit
done
echo "pg_waldump has read the WAL each time"
exit 1
