package main

import (
	"bufio"
	"fmt"
	"os"
	"strings"

	"github.com/IBM/sarama"
)

// runReader consumes partition 0 from the beginning, preferring the replica in the given rack, and
// prints each record's offset until it is killed.
func runReader(bootstrap, topic, rack string) {
	config := saramaConfig()
	config.RackID = rack
	consumer, err := sarama.NewConsumer(strings.Split(bootstrap, ","), config)
	exitOn(err)
	reader, err := consumer.ConsumePartition(topic, 0, sarama.OffsetOldest)
	exitOn(err)
	out := bufio.NewWriter(os.Stdout)
	for message := range reader.Messages() {
		fmt.Fprintln(out, message.Offset)
		exitOn(out.Flush())
	}
}
