#!/bin/bash
# "pgbackrest info --output=json" ends with 0 and prints something that is no JSON, if the configuration
# file has an option that this version does not know.
#
# Seen with pgBackRest 2.60.0. The warning about the option goes to the standard output, before the JSON,
# also with --log-level-console=off --log-level-stderr=warn. With the same options, version 2.45 prints
# it to the standard error.
#
# For you: after an upgrade, a check of the backups that reads this JSON fails because of a misspelt option
# that did no harm before. matriarch looks for the warning in both outputs, and skips it before the JSON
# (coordinator/services/src/backup/pgbackrest.rs).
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
printf '%s\n' "[global]" "repo1-path=$dir/repository" "compres-level=1" > settings
said=$("${pgbackrest[@]}" --config="$dir/settings" --log-level-console=off --log-level-stderr=warn info --output=json 2>errors)
code=$?
printf 'exit code: %s\nstandard output:\n%s\nstandard error:\n%s\n' $code "$said" "$(cat errors)"
[ $code = 0 ] && [ ! -s errors ] && [[ $said == *"WARN: configuration file contains invalid option"*"[]" ]]
