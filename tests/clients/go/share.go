package main

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"os"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
)

// runShare runs a franz-go share group member. Its output and acknowledgements are the same as
// those of tests/clients/java/ShareMember.java.
func runShare(bootstrap, group, topic string) {
	out := bufio.NewWriter(os.Stdout)
	var lock sync.Mutex
	printLine := func(format string, values ...any) {
		lock.Lock()
		defer lock.Unlock()
		fmt.Fprintf(out, format+"\n", values...)
		out.Flush()
	}
	ctx, cancel := context.WithCancel(context.Background())
	go func() {
		_, _ = io.Copy(io.Discard, os.Stdin)
		cancel()
	}()
	// Partitions with a failed acknowledgement since the last check.
	failed := map[int32]bool{}
	client, err := kgo.NewClient(
		kgo.SeedBrokers(bootstrap),
		kgo.ShareGroup(group),
		kgo.ShareMaxRecords(50),
		kgo.ConsumeTopics(topic),
		kgo.ShareAckCallback(func(_ *kgo.Client, results kgo.ShareAckResults) {
			for _, one := range results {
				if one.Err != nil {
					printLine("E %d %v", one.Partition, one.Err)
					lock.Lock()
					failed[one.Partition] = true
					lock.Unlock()
				}
			}
		}),
	)
	exitOn(err)
	for ctx.Err() == nil {
		poll, done := context.WithTimeout(ctx, 200*time.Millisecond)
		fetches := client.PollFetches(poll)
		done()
		now := time.Now().UnixMicro()
		type acknowledgement struct {
			partition int32
			line      string
		}
		var acknowledgements []acknowledgement
		fetches.EachRecord(func(r *kgo.Record) {
			printLine("R %d %d %d %d %s", r.Partition, r.Offset, r.DeliveryCount(), now, r.Key)
			status, word := kgo.AckAccept, "K"
			if r.Offset%100 == 99 {
				status, word = kgo.AckReject, "X"
			} else if r.Offset%10 == 7 && r.DeliveryCount() == 1 {
				status, word = kgo.AckRelease, "L"
			}
			sent := time.Now().UnixMicro()
			r.Ack(status)
			acknowledgements = append(acknowledgements, acknowledgement{r.Partition, fmt.Sprintf("%s %d %d %d", word, r.Partition, r.Offset, sent)})
		})
		if len(acknowledgements) == 0 {
			continue
		}
		flush, flushed := context.WithTimeout(context.Background(), 10*time.Second)
		err := client.FlushAcks(flush)
		flushed()
		if err != nil {
			printLine("E %v", err)
			continue
		}
		lock.Lock()
		failedPartitions := failed
		failed = map[int32]bool{}
		lock.Unlock()
		for _, one := range acknowledgements {
			if !failedPartitions[one.partition] {
				printLine("%s", one.line)
			}
		}
	}
	client.Close()
}
