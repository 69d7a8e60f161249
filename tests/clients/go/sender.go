package main

import (
	"bufio"
	"context"
	"fmt"
	"os"
	"strconv"
	"time"

	"github.com/IBM/sarama"
	"github.com/twmb/franz-go/pkg/kgo"
)

const senderTimeout = 60 * time.Second

// runSender runs a long-lived producer. For each line "TOPIC FIRST COUNT" on standard input, it
// produces COUNT numbers starting at FIRST to partition 0, waits for the results, and prints "ok"
// or "E reason".
func runSender(client, bootstrap string) {
	send := saramaSender
	if client == "franz-go" {
		send = franzSender
	}
	order := send(bootstrap)
	lines := bufio.NewScanner(os.Stdin)
	for lines.Scan() {
		var topic string
		var first, count int
		_, err := fmt.Sscan(lines.Text(), &topic, &first, &count)
		exitOn(err)
		values := make([]string, count)
		for index := range values {
			values[index] = strconv.Itoa(first + index)
		}
		if err := order(topic, values); err != nil {
			fmt.Printf("E %q\n", err.Error())
		} else {
			fmt.Println("ok")
		}
	}
}

// franz-go is idempotent by default. Compression is off because the test that reads these records
// cannot decompress its default, snappy.
func franzSender(bootstrap string) func(string, []string) error {
	client, err := kgo.NewClient(
		kgo.SeedBrokers(bootstrap),
		kgo.RecordPartitioner(kgo.ManualPartitioner()),
		kgo.ProducerBatchCompression(kgo.NoCompression()),
	)
	exitOn(err)
	return func(topic string, values []string) error {
		ctx, cancel := context.WithTimeout(context.Background(), senderTimeout)
		defer cancel()
		records := make([]*kgo.Record, len(values))
		for index, value := range values {
			records[index] = &kgo.Record{Topic: topic, Value: []byte(value)}
		}
		return client.ProduceSync(ctx, records...).FirstErr()
	}
}

func saramaSender(bootstrap string) func(string, []string) error {
	config := sarama.NewConfig()
	// Idempotence requires these settings.
	config.Producer.Idempotent = true
	config.Producer.RequiredAcks = sarama.WaitForAll
	config.Net.MaxOpenRequests = 1
	config.Producer.Return.Successes = true
	config.Producer.Partitioner = sarama.NewManualPartitioner
	producer, err := sarama.NewSyncProducer([]string{bootstrap}, config)
	exitOn(err)
	return func(topic string, values []string) error {
		messages := make([]*sarama.ProducerMessage, len(values))
		for index, value := range values {
			messages[index] = &sarama.ProducerMessage{Topic: topic, Value: sarama.StringEncoder(value)}
		}
		if err := producer.SendMessages(messages); err != nil {
			return err.(sarama.ProducerErrors)[0]
		}
		return nil
	}
}
