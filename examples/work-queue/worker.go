// A worker that takes email jobs from a share group and acknowledges each job individually.
package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log"
	"os"
	"os/signal"
	"strings"
	"syscall"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
)

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	client, err := kgo.NewClient(
		kgo.SeedBrokers(strings.Split(os.Getenv("CORELOG_BOOTSTRAP"), ",")...),
		kgo.ShareGroup("mailers"),
		kgo.ConsumeTopics("emails"),
		// Take one job at a time, so that no job waits at a busy worker.
		kgo.ShareMaxRecords(1),
		kgo.ShareMaxRecordsStrict(),
	)
	if err != nil {
		log.Fatal(err)
	}
	defer client.Close() // Sends the remaining acknowledgements.

	for ctx.Err() == nil {
		fetches := client.PollFetches(ctx)
		if err := fetches.Err(); err != nil && ctx.Err() == nil {
			log.Print(err)
		}
		fetches.EachRecord(func(record *kgo.Record) {
			status, result := process(record)
			now := time.Now().UnixMilli()
			fmt.Printf("%d %s attempt %d: %s\n", now, record.Key, record.DeliveryCount(), result)
			record.Ack(status)
		})
	}
}

func process(record *kgo.Record) (kgo.AckStatus, string) {
	var email struct{ To string }
	if err := json.Unmarshal(record.Value, &email); err != nil {
		// A retry cannot help. The broker moves the job to the dead-letter queue.
		return kgo.AckReject, "rejected"
	}
	if err := send(email.To, record.DeliveryCount()); err != nil {
		// The broker delivers the job again after a backoff, up to the delivery limit.
		return kgo.AckRelease, "released"
	}
	return kgo.AckAccept, "sent"
}

// send simulates three mail servers: one works, one fails twice, and one always fails.
func send(to string, attempt int32) error {
	time.Sleep(100 * time.Millisecond)
	_, domain, _ := strings.Cut(to, "@")
	if domain == "down.example" || (domain == "busy.example" && attempt < 3) {
		return errors.New("the mail server is unavailable")
	}
	return nil
}
