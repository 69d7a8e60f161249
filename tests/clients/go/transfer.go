package main

import (
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
)

const transferTimeout = 20 * time.Second

// runTransfer replicationFactor a topic in transactions with franz-go, or reads the committed records.
//
// copy aborts every second transaction, and prints "C count" after a commit and "A" after an abort.
// It exits when everything is copied, or on the first error; the test then restarts it. read prints
// "partition value" for each record.
func runTransfer(arguments []string) {
	if arguments[0] == "copy" {
		copyTopic(arguments[1], arguments[2], arguments[3], arguments[4])
	} else {
		readCommitted(arguments[1], arguments[2])
	}
}

func copyTopic(bootstrap, id, from, to string) {
	ctx := context.Background()
	session, err := kgo.NewGroupTransactSession(
		kgo.SeedBrokers(strings.Split(bootstrap, ",")...),
		kgo.TransactionalID(id),
		kgo.TransactionTimeout(10*time.Second),
		kgo.RecordPartitioner(kgo.ManualPartitioner()),
		kgo.ConsumerGroup(id),
		kgo.ConsumeTopics(from),
		kgo.SessionTimeout(6*time.Second),
		kgo.HeartbeatInterval(500*time.Millisecond),
		kgo.FetchIsolationLevel(kgo.ReadCommitted()),
		kgo.RequireStableFetchOffsets(),
		kgo.ConsumeResetOffset(kgo.NewOffset().AtStart()),
	)
	exitOn(err)
	admin := kadm.NewClient(session.Client())
	for round := 1; ; {
		poll, done := context.WithTimeout(ctx, 200*time.Millisecond)
		fetches := session.PollRecords(poll, 10)
		done()
		if fetches.NumRecords() == 0 {
			if isCopied(ctx, admin, id, from) {
				session.Close()
				return
			}
			continue
		}
		exitOn(session.Begin())
		failed := kgo.AbortingFirstErrPromise(session.Client())
		fetches.EachRecord(func(r *kgo.Record) {
			record := &kgo.Record{Topic: to, Partition: r.Partition, Value: r.Value}
			session.Produce(ctx, record, failed.Promise())
		})
		commit := kgo.TransactionEndTry(failed.Err() == nil && round%2 != 0)
		round++
		end, done := context.WithTimeout(ctx, transferTimeout)
		committed, err := session.End(end, commit)
		done()
		exitOn(err)
		if committed {
			fmt.Println("C", fetches.NumRecords())
		} else {
			fmt.Println("A")
		}
	}
}

// isCopied returns whether the group has committed the end offset of every partition.
func isCopied(ctx context.Context, admin *kadm.Client, group, topic string) bool {
	committed, err := admin.FetchOffsets(ctx, group)
	if err != nil {
		return false
	}
	ends, err := admin.ListEndOffsets(ctx, topic)
	if err != nil || ends.Error() != nil {
		return false
	}
	copied := true
	ends.Each(func(end kadm.ListedOffset) {
		at, known := committed.Lookup(topic, end.Partition)
		copied = copied && known && at.At >= end.Offset
	})
	return copied
}

func readCommitted(bootstrap, topic string) {
	ctx := context.Background()
	client, err := kgo.NewClient(kgo.SeedBrokers(strings.Split(bootstrap, ",")...))
	exitOn(err)
	ends, err := kadm.NewClient(client).ListCommittedOffsets(ctx, topic)
	exitOn(err)
	exitOn(ends.Error())
	client.Close()
	starts, left := map[int32]kgo.Offset{}, map[int32]int64{}
	ends.Each(func(end kadm.ListedOffset) {
		starts[end.Partition] = kgo.NewOffset().At(0)
		if end.Offset > 0 {
			left[end.Partition] = end.Offset
		}
	})
	// Keep control records, because the last offset of a partition may be a transaction marker.
	reader, err := kgo.NewClient(
		kgo.SeedBrokers(strings.Split(bootstrap, ",")...), kgo.ConsumePartitions(map[string]map[int32]kgo.Offset{topic: starts}),
		kgo.FetchIsolationLevel(kgo.ReadCommitted()), kgo.KeepControlRecords(),
	)
	exitOn(err)
	defer reader.Close()
	for len(left) > 0 {
		reader.PollFetches(ctx).EachRecord(func(r *kgo.Record) {
			if !r.Attrs.IsControl() {
				fmt.Println(r.Partition, string(r.Value))
			}
			if r.Offset+1 >= left[r.Partition] {
				delete(left, r.Partition)
			}
		})
	}
}
