#!/bin/bash
# A primary whose tablespace is an empty directory, as with a volume that is not mounted, finishes crash recovery and
# takes writes. Recovery creates each table that the WAL mentions again, with zeros in place of all other pages. Queries
# return the few rows that are left, without an error, even with checksums. After a vacuum, inserts reuse the empty
# pages, and so overwrite the intact rows of a standby.
#
# Seen with Postgres 18.6 and 15.18: of 10000 rows, the primary has 56, and then so has the standby.
#
# For you: before a start, check that each link in pg_tblspc leads to the directory PG_<major>_<catalog version>.
set -u
dir=$(mktemp -d) || exit 2
as=(env)
finish() {
    for data in primary standby; do "${as[@]}" pg_ctl -s -D "$dir/$data" stop -m immediate; done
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
sql() { timeout 60 psql -XqAt -p "${2:-5432}" -c "$1" || exit 2; }
start() { "${as[@]}" pg_ctl -s -D "$1" -l "$1.log" -o "-k $dir -c listen_addresses= -c autovacuum=off ${2:-}" start || exit 2; }
counts() { for port in 5432 5433; do sql "SELECT count(*) FROM orders WHERE id > 0" $port; done | xargs; }

postgres --version || exit 2
"${as[@]}" initdb -N -D primary -U postgres -A trust --data-checksums >/dev/null || exit 2
"${as[@]}" mkdir space
start primary
sql "CREATE TABLESPACE space LOCATION '$dir/space'"
sql "CREATE TABLE orders TABLESPACE space AS SELECT generate_series(1, 10000) AS id"
sql "VACUUM orders"
"${as[@]}" pg_basebackup -NR -c fast -D standby -T "$dir/space=$dir/space2" || exit 2
start standby "-p 5433"
sql "INSERT INTO orders VALUES (0)"
"${as[@]}" pg_ctl -s -D primary stop -m immediate
mv space volume && "${as[@]}" mkdir space
start primary "-c synchronous_standby_names=walreceiver -c synchronous_commit=remote_apply"
before=$(counts)
sql "VACUUM (DISABLE_PAGE_SKIPPING) orders"
sql "INSERT INTO orders SELECT -generate_series(1, 20000)"
after=$(counts)
echo "rows on the primary and the standby: $before; after a vacuum and inserts: $after"
[ "$before, $after" = "56 10000, 56 56" ]
