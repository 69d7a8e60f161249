#!/usr/bin/env bash
# Slow: a schema that is registered while a node is down must not leave `_schemas` with two replicas.
. "$(dirname "$0")/../common.sh"
node() { start n$1 server --id $1 --dir n$1 --quorum $quorum --memory 64MiB $(ports $1) "${@:2}"; pid[$1]=$!; }
export CORELOG_REGISTRY=127.0.0.1:$((base+4))
node 1 --registry $CORELOG_REGISTRY; node 2; node 3
ready n1 && ready n2 && ready n3 || exit 2
kill -9 ${pid[3]}
eventually 1 'broker 3 is down' corelog cluster health
echo '"long"' >id.avsc
corelog schema register ids-value id.avsc
node 3
eventually 0 'version 1' corelog schema register ids-value id.avsc
expect 0 '^3$' json '.partitions[0].replicas | length' topic describe _schemas
