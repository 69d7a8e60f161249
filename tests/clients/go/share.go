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

// A member of a share group with franz-go. It says the same as tests/clients/java/ShareMember.java, and does the same with its
// records.
func runShare(bootstrap, group, topic string) {
	out := bufio.NewWriter(os.Stdout)
	var lock sync.Mutex
	say := func(format string, values ...any) {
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
	// Partitions whose acknowledgements were refused since they were last looked at.
	refused := map[int32]bool{}
	client, err := kgo.NewClient(
		kgo.SeedBrokers(bootstrap),
		kgo.ShareGroup(group),
		kgo.ShareMaxRecords(50),
		kgo.ConsumeTopics(topic),
		kgo.ShareAckCallback(func(_ *kgo.Client, results kgo.ShareAckResults) {
			for _, one := range results {
				if one.Err != nil {
					say("E %d %v", one.Partition, one.Err)
					lock.Lock()
					refused[one.Partition] = true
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
		type verdict struct {
			partition int32
			line      string
		}
		var said []verdict
		fetches.EachRecord(func(r *kgo.Record) {
			say("R %d %d %d %d %s", r.Partition, r.Offset, r.DeliveryCount(), now, r.Key)
			status, word := kgo.AckAccept, "K"
			if r.Offset%100 == 99 {
				status, word = kgo.AckReject, "X"
			} else if r.Offset%10 == 7 && r.DeliveryCount() == 1 {
				status, word = kgo.AckRelease, "L"
			}
			sent := time.Now().UnixMicro()
			r.Ack(status)
			said = append(said, verdict{r.Partition, fmt.Sprintf("%s %d %d %d", word, r.Partition, r.Offset, sent)})
		})
		if len(said) == 0 {
			continue
		}
		flush, flushed := context.WithTimeout(context.Background(), 10*time.Second)
		err := client.FlushAcks(flush)
		flushed()
		if err != nil {
			say("E %v", err)
			continue
		}
		lock.Lock()
		gone := refused
		refused = map[int32]bool{}
		lock.Unlock()
		for _, one := range said {
			if !gone[one.partition] {
				say("%s", one.line)
			}
		}
	}
	client.Close()
}
