#!/usr/bin/env bash
# Cluster settings and quotas are changed without Kafka's tools. Completions and manual pages exist.
. "$(dirname "$0")/../common.sh"
start dev dev --dir data $(ports 1); ready dev || exit 2
expect 0 created corelog topic create t
expect 0 'changed 1 setting of the cluster' corelog cluster config --set log.retention.ms=7200000
expect 0 '^log.retention.ms +7200000 +cluster' corelog cluster config
expect 0 '^retention.ms +7200000 +cluster' corelog topic describe t --all
expect 0 'of broker 1' corelog cluster config --broker 1 --set log.retention.ms=60000
expect 0 '^\{"source":"broker","value":"60000"\}$' json '.configs["log.retention.ms"]' cluster config --all
expect 0 changed corelog cluster config --reset log.retention.ms
expect 0 '^null$' json '.configs["log.retention.ms"]' cluster config
expect 1 "did you mean 'log.retention.ms'" corelog cluster config --set log.retention.m=1
expect 1 "set 'log.retention.ms' instead" corelog cluster config --set log.retention.hours=1
expect 1 "for all topics it is 'log.retention.ms'" corelog cluster config --set retention.ms=1
expect 1 "each coordinator's file" corelog cluster config --set num.partitions=3

expect 0 'set 2 quotas of user:alice' corelog quota set user:alice producer_byte_rate=10MiB request_percentage=12.5
expect 0 'set 1 quota' corelog quota set 'user:*,client-id:etl' consumer_byte_rate=1024
expect 0 '^user:alice +producer_byte_rate +10.0 MiB/s' corelog quota list
expect 0 '^\{"client-id":"etl","user":null\}$' json .entity quota list
expect 2 'valid quotas: producer_byte_rate' corelog quota set user:alice rate=1
expect 1 INVALID_REQUEST corelog quota set ip:10.0.0.7 producer_byte_rate=1
expect 0 'removed 1 quota' corelog quota remove user:alice producer_byte_rate
expect 0 '^\{"request_percentage":12.5\}$' json .quotas quota list
expect 0 'removed 1 quota' corelog quota remove user:alice
expect 1 'has no such quota' corelog quota remove user:alice

corelog completions bash > completions || fail "no completions"
mkdir bin; ln -s "$bin" bin/corelog
complete_words() {
    PATH=$PWD/bin:$PATH bash -c '. ./completions; COMP_WORDS=(corelog "$@") COMP_CWORD=$# COMP_TYPE=9
        _clap_complete_corelog corelog "${!#}"; echo "${COMPREPLY[*]}"' - "$@"
}
expect 0 '^decommission$' complete_words cluster deco
expect 0 created corelog topic create orders
expect 0 offsets corelog group reset billing -t orders --to earliest --create
expect 0 '^orders$' complete_words consume or
expect 0 '^billing$' complete_words group describe bi
CORELOG_BOOTSTRAP=127.0.0.1:1 expect 0 '^orders$' complete_words topic describe -b 127.0.0.1 : $((base+10)) or
expect 0 '^\.TH corelog 1' corelog man
corelog man --dir man || fail "no manual pages"
expect 0 . grep -F '\-\-stop' man/corelog-cluster-health.1
