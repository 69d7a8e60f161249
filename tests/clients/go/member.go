package main

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"os"
	"sync"
	"time"

	"github.com/IBM/sarama"
	"github.com/twmb/franz-go/pkg/kgo"
)

// member is a consumer group member. It prints one line per event: "A" after an assignment, "R
// partition offset key" for a record, "C" after a commit and "E reason" for a non-fatal error. It
// leaves the group when standard input is closed.
type member struct {
	out  *bufio.Writer
	lock sync.Mutex
}

func runMember(client, bootstrap, group, topic string) {
	m := &member{out: bufio.NewWriter(os.Stdout)}
	ctx, cancel := context.WithCancel(context.Background())
	go func() {
		_, _ = io.Copy(io.Discard, os.Stdin)
		cancel()
	}()
	if client == "franz-go" {
		m.franz(ctx, bootstrap, group, topic)
	} else {
		m.sarama(ctx, bootstrap, group, topic)
	}
}

func (m *member) printLine(format string, values ...any) {
	m.lock.Lock()
	defer m.lock.Unlock()
	fmt.Fprintf(m.out, format+"\n", values...)
	m.out.Flush()
}

func (m *member) franz(ctx context.Context, bootstrap, group, topic string) {
	client, err := kgo.NewClient(
		kgo.SeedBrokers(bootstrap),
		kgo.ConsumerGroup(group),
		kgo.ConsumeTopics(topic),
		kgo.SessionTimeout(6*time.Second),
		kgo.HeartbeatInterval(500*time.Millisecond),
		kgo.DisableAutoCommit(),
		kgo.BlockRebalanceOnPoll(),
		kgo.ConsumeResetOffset(kgo.NewOffset().AtStart()),
		kgo.OnPartitionsAssigned(func(context.Context, *kgo.Client, map[string][]int32) { m.printLine("A") }),
	)
	exitOn(err)
	for ctx.Err() == nil {
		poll, done := context.WithTimeout(ctx, 200*time.Millisecond)
		fetches := client.PollFetches(poll)
		done()
		count := 0
		fetches.EachRecord(func(r *kgo.Record) {
			m.printLine("R %d %d %s", r.Partition, r.Offset, r.Key)
			count++
		})
		if count > 0 {
			if err := client.CommitUncommittedOffsets(context.Background()); err != nil {
				m.printLine("E %v", err)
			} else {
				m.printLine("C")
			}
		}
		client.AllowRebalance()
	}
	client.CloseAllowingRebalance()
}

func (m *member) sarama(ctx context.Context, bootstrap, group, topic string) {
	config := saramaConfig()
	config.Consumer.Group.Session.Timeout = 6 * time.Second
	config.Consumer.Group.Heartbeat.Interval = 500 * time.Millisecond
	config.Consumer.Offsets.AutoCommit.Enable = false
	config.Consumer.Offsets.Initial = sarama.OffsetOldest
	config.Consumer.Return.Errors = true
	consumer, err := sarama.NewConsumerGroup([]string{bootstrap}, group, config)
	exitOn(err)
	go func() {
		for err := range consumer.Errors() {
			m.printLine("E %v", err)
		}
	}()
	for ctx.Err() == nil {
		if err := consumer.Consume(ctx, []string{topic}, m); err != nil && ctx.Err() == nil {
			m.printLine("E %v", err)
			time.Sleep(100 * time.Millisecond)
		}
	}
	exitOn(consumer.Close())
}

// Setup is called at the start of a generation.
func (m *member) Setup(sarama.ConsumerGroupSession) error {
	m.printLine("A")
	return nil
}

// Cleanup is called at the end of a generation.
func (m *member) Cleanup(sarama.ConsumerGroupSession) error { return nil }

// ConsumeClaim consumes one partition until the generation ends.
func (m *member) ConsumeClaim(session sarama.ConsumerGroupSession, claim sarama.ConsumerGroupClaim) error {
	for message := range claim.Messages() {
		m.printLine("R %d %d %s", message.Partition, message.Offset, message.Key)
		session.MarkMessage(message, "")
		// Commit only once the buffered messages have been processed.
		if len(claim.Messages()) == 0 {
			session.Commit()
			m.printLine("C")
		}
	}
	return nil
}
