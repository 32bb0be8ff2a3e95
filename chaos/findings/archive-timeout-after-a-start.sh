#!/bin/bash
# After a clean restart, Postgres ignores archive_timeout until something wakes its checkpointer.
#
# Seen with Postgres 18.6 and archive_timeout = 1s. A commit right after the start is not archived within
# 8 s. After pg_reload_conf() it is, at once. The checkpointer starts before the startup process has finished, so it
# goes to sleep for checkpoint_timeout, as it does during recovery.
#
# For you: for up to checkpoint_timeout (5 minutes) after a restart, a quiet server loses more with its host than
# archive_timeout says. Reload once after each start. matriarch does.
set -u
dir=$(mktemp -d) || exit 2
as=(env)
if [ "$(id -u)" = 0 ]; then
    as=(setpriv --reuid=nobody --regid="$(id -g nobody)" --clear-groups)
    chown nobody "$dir"
fi
finish() {
    "${as[@]}" pg_ctl -D "$dir/data" -m immediate stop >/dev/null 2>&1
    rm -rf "$dir"
}
trap finish EXIT
micromamba create -qy -p "$dir/pg" -c conda-forge postgresql=18.6 >&2 || exit 2
cd "$dir" || exit 2
export PATH="$dir/pg/bin:$PATH" HOME="$dir" PGHOST="$dir" PGUSER=postgres
"${as[@]}" initdb -U postgres -D data >/dev/null || exit 2
printf '%s\n' "listen_addresses = ''" "unix_socket_directories = '$dir'" "archive_mode = on" \
    "archive_command = 'true'" "archive_timeout = 1s" >>data/postgresql.conf
"${as[@]}" pg_ctl -D data -l log start >/dev/null || exit 2
archived() { psql -XAtc "SELECT archived_count FROM pg_stat_archiver"; }
psql -Xqc "CREATE TABLE orders (id int)" -c "INSERT INTO orders VALUES (1)"
sleep 8
waiting=$(archived)
psql -XAtc "SELECT pg_reload_conf()" >/dev/null
sleep 3
reloaded=$(archived)
echo "$(postgres -V): $waiting segments were archived after 8 s, and $reloaded after a reload"
[ "$waiting" = 0 ] && [ "$reloaded" -gt 0 ]
