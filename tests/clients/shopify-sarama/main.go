// Shopify/sarama 1.38.1, the last release under that name. It commits with OffsetCommit version 1
// and leaves the max timestamp of its batches at -1.
//
// Usage: sarama BROKER TOPIC GROUP PRODUCE CONSUME
//
// Produces PRODUCE compressed records, consumes CONSUME of them as a member of GROUP and commits.
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"strconv"
	"time"

	"github.com/Shopify/sarama"
)

type handler struct {
	count int64
	stop  context.CancelFunc
}

func (handler) Setup(sarama.ConsumerGroupSession) error   { return nil }
func (handler) Cleanup(sarama.ConsumerGroupSession) error { return nil }

func (h handler) ConsumeClaim(session sarama.ConsumerGroupSession, claim sarama.ConsumerGroupClaim) error {
	for message := range claim.Messages() {
		session.MarkMessage(message, "")
		if message.Offset+1 >= h.count {
			session.Commit()
			h.stop()
			break
		}
	}
	return nil
}

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

func main() {
	brokers, topic, group := []string{os.Args[1]}, os.Args[2], os.Args[3]
	produce, consume := must(strconv.Atoi(os.Args[4])), must(strconv.Atoi(os.Args[5]))
	config := sarama.NewConfig()
	config.Producer.Return.Successes = true
	config.Producer.Compression = sarama.CompressionGZIP
	config.Consumer.Offsets.Initial = sarama.OffsetOldest

	producer := must(sarama.NewSyncProducer(brokers, config))
	for number := 0; number < produce; number++ {
		message := &sarama.ProducerMessage{Topic: topic, Value: sarama.StringEncoder(fmt.Sprint(number))}
		if _, _, err := producer.SendMessage(message); err != nil {
			log.Fatal(err)
		}
	}

	ctx, stop := context.WithTimeout(context.Background(), 90*time.Second)
	defer stop()
	member := must(sarama.NewConsumerGroup(brokers, group, config))
	for ctx.Err() == nil {
		if err := member.Consume(ctx, []string{topic}, handler{int64(consume), stop}); err != nil {
			log.Print(err)
			time.Sleep(200 * time.Millisecond)
		}
	}
	if ctx.Err() == context.DeadlineExceeded {
		log.Fatal("timed out while consuming")
	}
	if err := member.Close(); err != nil {
		log.Fatal(err)
	}
}
