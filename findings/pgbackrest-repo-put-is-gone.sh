#!/bin/bash
# pgBackRest can still read, list and remove any file of a repository (repo-get, repo-ls, repo-rm), but no longer
# write one.
#
# Seen with pgBackRest 2.60.0: "repo-put" ends with 48 and "invalid command 'repo-put'", while the other three
# commands run. Version 2.45 has all four.
#
# For you: a script that keeps its own files beside the backups, with the keys and the encryption of pgBackRest,
# stops at the upgrade. matriarch saves the settings of a cluster as an annotation of a backup instead
# (coordinator/daemon/src/backup/pgbackrest.rs).
set -u
dir=$(mktemp -d) || exit 2
trap 'rm -rf "$dir"' EXIT
cd "$dir" && chmod 755 . || exit 2
# Version 2.60.0 is in Debian's unstable distribution: it is taken with its libraries from the mirror that apt uses here.
mkdir -p lists/partial cache repository && : > status
site=$(apt-get indextargets --format '$(SITE)' 'Created-By: Packages' | grep -m 1 '/debian/*$') || exit 2
echo "deb $site sid main" > sources
apt=(-qq -o "Dir::Etc::SourceList=$dir/sources" -o Dir::Etc::SourceParts=/dev/null -o "Dir::State::status=$dir/status"
    -o "Dir::State::Lists=$dir/lists" -o "Dir::Cache=$dir/cache" -o APT::Sandbox::User=root)
apt-get "${apt[@]}" update >&2 || exit 2
libraries=$(apt-cache "${apt[@]}" depends --recurse --important pgbackrest | grep '^lib' | grep -v -e perl -e python)
# shellcheck disable=SC2086
apt-get "${apt[@]}" download pgbackrest=2.60.0-1 $libraries >&2 || exit 2
for package in ./*.deb; do dpkg -x "$package" . || exit 2; done

lib=$(dirname "$dir"/usr/lib/*/libc.so.6)
pgbackrest=("$lib"/ld-linux*.so.* --library-path "$lib" "$dir/usr/bin/pgbackrest")
[ "$(id -u)" != 0 ] || pgbackrest=(setpriv --reuid=nobody --regid=nogroup --clear-groups "${pgbackrest[@]}")
"${pgbackrest[@]}" version
chmod 777 repository && echo mine > repository/file
printf '%s\n' "[global]" "repo1-path=$dir/repository" > settings
run() { "${pgbackrest[@]}" --config="$dir/settings" "$@" 2>&1; }
said=$(echo other | run repo-put other)
code=$?
printf 'repo-put ends with %s: %s\n' $code "$said"
[ $code = 48 ] && [[ $said == *"invalid command 'repo-put'"* ]] && [ "$(run repo-get file)" = mine ] &&
    [ "$(run repo-ls)" = file ] && run repo-rm file && [ ! -e repository/file ]
