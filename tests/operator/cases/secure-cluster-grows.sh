#!/usr/bin/env bash
# Slow: a cluster from `cluster init` has a console and a registry, and gains a host and a coordinator.
. "$(dirname "$0")/../common.sh"
unset CORELOG_BOOTSTRAP
net=127.9.$((base / 50 % 250))
node() { start n$1 server --config cluster/node-$1/server.toml --shards 1 --memory 64MiB; }
api() { curl -s --noproxy '*' --cacert cluster/admin/ca.pem "${@:2}" "https://$net.4:8080/api/v1/$1"; }
expect 0 'sign in at' corelog cluster init $net.{1,2,3} --data-dir data
node 1; node 2; node 3
ready n1 && ready n2 && ready n3 || exit 2
expect 0 saved corelog profile create secure --config cluster/admin/client.toml
export CORELOG_PROFILE=secure
eventually 0 '^healthy' corelog cluster health
eventually 0 created corelog topic create orders -p 8
echo '"long"' >order.avsc
eventually 0 registered corelog schema register orders-value order.avsc

echo secret >password
expect 0 'created user shop' corelog user create shop --password-file password
expect 1 'user shop exists' corelog user create shop --password-file order.avsc
expect 0 added corelog acl create --allow shop --producer --consumer --topic orders --group g
shop=(--user shop --user-password-file password)
produce() { echo 7 | corelog produce orders --schema "${shop[@]}" --mechanism plain; }
eventually 0 produced produce
expect 0 '^7$' corelog consume orders --group g --decode --exit "${shop[@]}" --mechanism scram-sha-256
expect 0 '^0$' json .lag group list "${shop[@]}"
system_cas() { env -u CORELOG_PROFILE "$@" "$bin" topic list --tls -b $net.1:9093 "${shop[@]}"; }
expect 1 certificate system_cas
expect 0 orders system_cas SSL_CERT_FILE=cluster/admin/ca.pem

expect 1 'uthentication' corelog topic list --user-password-file password
expect 1 'listed twice' corelog cluster add-host $net.2
mv cluster/ca/members.key offline.key
expect 1 members.key corelog cluster add-host $net.4
[ ! -e cluster/node-4 ] || fail "a failed add-host left another node's keys"
mv offline.key cluster/ca/members.key
expect 0 node-4 corelog cluster add-host $net.4
node 4; ready n4 || fail "the new node did not start"
eventually 0 'broker 4 holds no replicas' corelog cluster health
expect 0 . corelog cluster reassign
expect 0 '^true$' json '.brokers[3].replicas > 0' cluster describe
! grep WARN n4.log | grep -i setting || fail "the new node warns about its settings"
eventually 0 '"error_code":401' api topics
eventually 0 orders-value api subjects -u shop:secret

# Node 4 becomes a coordinator, as in docs/user/coordinators.md, and keeps the quorum without node 1.
sed -i "/^quorum/s/\"\$/,4@$net.4:9292\"/" cluster/node-4/server.toml
expect 0 issued corelog cluster rotate certificates
kill "${pids[3]}"; wait "${pids[3]}"; rm n4.out
node 4; ready n4 || fail "node 4 did not start as a coordinator"
expect 0 'is now a voter' corelog cluster add-coordinator "4@$net.4:9292"
kill -9 "${pids[0]}"
eventually 1 "remove-coordinator 1'" corelog cluster health
eventually 0 'not in the quorum now' corelog cluster remove-coordinator 1
kill -9 "${pids[1]}"
eventually 0 created corelog topic create after -r 2
eventually 1 'coordinator 2 .* is down' corelog cluster health
sleep 3
expect 1 'no majority would be up' corelog cluster remove-coordinator 3

# A node whose directory is deleted is retired, and its host can be used again.
rm -r cluster/node-2
expect 0 node-5 corelog cluster add-host $net.2
expect 1 'has no node 2' corelog cluster add-host $net.9 --replace 2
expect 0 'added new CAs' corelog cluster rotate add-ca
expect 1 'new CAs are being added' corelog cluster add-host $net.9 --replace 1
