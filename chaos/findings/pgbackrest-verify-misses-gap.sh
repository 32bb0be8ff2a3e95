#!/bin/bash
# pgbackrest verify says "status: ok" and ends with 0, although a WAL segment after the last backup is
# missing in the archive. No restore from that backup passes this segment. It says the same if the newest
# backup has lost its manifest, or its whole folder, while the catalogue still lists it.
#
# Seen with pgBackRest 2.45 (Debian 12) and Postgres 15. It checks only the files that are there.
#
# For you: a good result of verify does not prove that you can restore to the present. Compare the names
# of the archived segments, or restore as a test. matriarch does both
# (coordinator/services/src/backup/archive_gaps.rs, verify_report.rs and drill.rs).
set -u
dir=$(mktemp -d) || exit 2
finish() {
    [ -z "${server:-}" ] || kill -INT "$server"
    wait
    rm -rf "$dir"
}
trap finish EXIT
cd "$dir" || exit 2
apt-get download pgbackrest=2.45-1 >&2 && dpkg -x pgbackrest_*.deb . || exit 2
micromamba create -qy -p "$dir/pg" -c conda-forge postgresql=15.4 >&2 || exit 2
export PATH="$dir/usr/bin:$dir/pg/bin:$PATH" HOME="$dir" PGHOST="$dir" PGUSER=postgres
export PGBACKREST_STANZA=shop PGBACKREST_REPO1_PATH="$dir/repository" PGBACKREST_CONFIG="$dir/settings"
as=(env)
if [ "$(id -u)" = 0 ]; then
    as=(setpriv --reuid=nobody --regid="$(id -g nobody)" --clear-groups)
    chown nobody "$dir"
fi
printf '%s\n' '[global]' log-level-file=off "lock-path=$dir" start-fast=y repo1-retention-full=9 \
    '[shop]' "pg1-path=$dir/data" "pg1-socket-path=$dir" >settings

pgbackrest version
"${as[@]}" initdb -D data -U postgres -A trust >/dev/null || exit 2
"${as[@]}" postgres -D data -k "$dir" -c listen_addresses= -c archive_mode=on \
    -c archive_command='pgbackrest archive-push %p' 2>log &
server=$!
until pg_isready -q; do
    kill -0 $server || { cat log; exit 2; }
    sleep 0.2
done
"${as[@]}" pgbackrest stanza-create && "${as[@]}" pgbackrest backup --type=full || exit 2
for round in 1 2 3; do
    segments[round]=$(psql -XAtc "SELECT pg_walfile_name(pg_create_restore_point('$round'))")
    "${as[@]}" pgbackrest check || exit 2
done

rm repository/archive/shop/*/*/"${segments[2]}"-* || exit 2
echo "The archive has ${segments[1]} and ${segments[3]}, but not ${segments[2]}."
passes() {
    said=$("${as[@]}" pgbackrest verify --output=text --verbose 2>&1)
    code=$?
    echo "verify ended with $code and said:" "$said"
    [ $code = 0 ] && [[ $said == *"status: ok"* ]]
}
passes || exit 1

"${as[@]}" pgbackrest backup --type=full || exit 2
newest=$(readlink -f repository/backup/shop/latest)
rm "$newest"/backup.manifest*
echo "The backup ${newest##*/} has no manifest."
passes || exit 1
rm -r "$newest"
echo "It has no folder, and the catalogue lists it:" "$("${as[@]}" pgbackrest info | grep -F "${newest##*/}")"
passes
