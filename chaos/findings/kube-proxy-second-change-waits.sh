#!/bin/bash
# Since Kubernetes 1.34, kube-proxy holds back the second of two quick changes of a Service for about a second. 1.33 has
# the same default of --iptables-min-sync-period, but applies both at once. The change has no release note
# (kubernetes/kubernetes#131615).
#
# Seen with kube-proxy 1.33.4 and 1.34.3 in iptables mode. The second change was in the rules after 0.07 s and 0.8 s.
#
# For you: a failover is two such changes, the old primary's crash and the new selector. Clients can wait a second
# longer (docs/src/operate/kubernetes.md).
#
# Needs root and iptables. It runs in a network namespace of its own.
set -eu
if [ $$ != 1 ]; then
    dir=$(mktemp -d)
    trap 'rm -rf "$dir"' EXIT
    micromamba create -y -q -p "$dir/1.34.3" -c conda-forge kubernetes-{server,node,client}=1.34.3 etcd=3.4.9 >&2
    micromamba create -y -q -p "$dir/1.33.4" -c conda-forge kubernetes-node=1.33.4 >&2
    unshare -np --mount-proc --kill-child "$0" "$dir"
    exit
fi
cd "$1" && export PATH=$PWD/1.34.3/bin:$PATH KUBECONFIG=$PWD/kubeconfig HOME=$PWD
soon() { timeout 120 bash -c "until $1 &>/dev/null; do sleep 0.02; done"; }
ip link set lo up
openssl genrsa -out accounts.key 2048
echo "token,admin,1,system:masters" >tokens
cat >kubeconfig <<END
current-context: c
clusters: [{name: c, cluster: {server: "https://127.0.0.1:6443", insecure-skip-tls-verify: true}}]
users: [{name: c, user: {token: token}}]
contexts: [{name: c, context: {cluster: c, user: c}}]
END
etcd &>etcd.log &
kube-apiserver --etcd-servers=http://127.0.0.1:2379 --cert-dir=certs --advertise-address=10.1.0.1 \
    --service-account-{,signing-}key-file=accounts.key --service-account-issuer=issuer --token-auth-file=tokens &>api.log &
soon "kubectl create service clusterip db --tcp=5432"
kubectl create -f - >&2 <<END
---
{apiVersion: v1, kind: Node, metadata: {name: node}, status: {addresses: [{type: InternalIP, address: 10.1.0.1}]}}
---
{apiVersion: discovery.k8s.io/v1, kind: EndpointSlice, metadata: {name: db, labels: {kubernetes.io/service-name: db}},
 addressType: IPv4, ports: [{name: "5432", port: 5432}], endpoints: []}
END
# Gives the Service this endpoint, and prints the milliseconds until it is in the rules.
lead_to() {
    kubectl patch endpointslice db -p "{\"endpoints\": [{\"addresses\": [\"$1\"]}]}" >/dev/null
    local began=${EPOCHREALTIME/./}
    soon "iptables-save -t nat | grep -F $1:5432"
    echo $(((${EPOCHREALTIME/./} - began) / 1000))
}
for minor in 33.4 34.3; do
    1.$minor/bin/kube-proxy --kubeconfig kubeconfig --hostname-override node --oom-score-adj=0 \
        --conntrack-{max-per-core,min}=0 --conntrack-tcp-timeout-{established,close-wait}=0s &>proxy.log &
    lead_to 10.$minor.1 >/dev/null && sleep 4
    first=$(lead_to 10.$minor.2) second=$(lead_to 10.$minor.3)
    echo "kube-proxy 1.$minor: first change after $first ms, second after $second ms"
    kill $! && { wait $! || :; }
    waits+=("$second")
done
[ "${waits[0]}" -lt 400 ] && [ "${waits[1]}" -gt 500 ]
