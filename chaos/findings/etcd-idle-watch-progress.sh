#!/bin/bash
# etcd sends no progress for a watch that begins at the next revision, until something is written. That is
# the usual way to watch after a read. A client that asks for progress to test its stream takes it for dead.
#
# Seen with etcd 3.5.30, at revision 2. A watch from revision 2 gets "progress notify: 2". A watch from
# revision 3 gets no answer and no error. After the next write, it gets "progress notify: 3".
#
# For you: watch from the revision that you have read, and skip its events. matriarch does so
# (dcs/src/store/etcd/watch.rs).
set -u
dir=$(mktemp -d) || exit 2
server=
finish() {
    [ -z "$server" ] || kill "$server" 2>/dev/null
    wait
    rm -rf "$dir"
}
trap finish EXIT
cd "$dir" || exit 2
# Version 3.5.30 is in Debian's unstable distribution: it is taken from the mirror that apt uses here.
mkdir -p lists/partial cache
site=$(apt-get indextargets --format '$(SITE)' 'Created-By: Packages' | grep -m 1 '/debian/*$') || exit 2
echo "deb $site sid main" > sources
apt=(apt-get -q -o "Dir::Etc::SourceList=$dir/sources" -o Dir::Etc::SourceParts=/dev/null
    -o "Dir::State::Lists=$dir/lists" -o "Dir::Cache=$dir/cache" -o APT::Sandbox::User=root)
"${apt[@]}" update >&2 && "${apt[@]}" download etcd-server=3.5.30-2 etcd-client=3.5.30-2 >&2 || exit 2
for package in ./*.deb; do dpkg -x "$package" . || exit 2; done

export ETCDCTL_API=3 ETCDCTL_ENDPOINTS=unix://client:0
usr/bin/etcd --version | head -1
usr/bin/etcd --data-dir data --listen-client-urls unix://client:0 --advertise-client-urls unix://client:0 \
    --listen-peer-urls unix://peer:0 --initial-advertise-peer-urls unix://peer:0 \
    --initial-cluster default=unix://peer:0 2>log &
server=$!
ctl() { usr/bin/etcdctl "$@" 2>&1 | grep -v '^{'; return "${PIPESTATUS[0]}"; }
until ctl endpoint health >/dev/null; do kill -0 $server || { cat log; exit 2; }; sleep 0.2; done
ctl put key first >/dev/null || exit 2

# progress REVISION [COMMAND…]: watches from this revision, runs the command, and prints the answer to "progress".
progress() {
    { echo "watch --rev=$1 key"; sleep 2; "${@:2}" >/dev/null; echo progress; sleep 4; } |
        timeout 5 usr/bin/etcdctl watch -i | grep progress
}
present=$(progress 2) next=$(progress 3) written=$(progress 3 ctl put other second)
echo "from revision 2: $present"
echo "from revision 3: ${next:-no answer}"
echo "from revision 3, after a write: $written"
[ "$present" = "progress notify: 2" ] && [ -z "$next" ] && [ "$written" = "progress notify: 3" ]
