// Prints the committed values of a topic with kafka-go, in the way that docs/guides/consuming.md
// describes. Arguments: broker, topic.
package main

import (
	"context"
	"fmt"
	"log"
	"os"

	"github.com/segmentio/kafka-go"
)

const abort, commit = "\x00\x00\x00\x00", "\x00\x00\x00\x01"

func main() {
	ctx := context.Background()
	reader := kafka.NewReader(kafka.ReaderConfig{
		Brokers:        []string{os.Args[1]},
		Topic:          os.Args[2],
		GroupID:        "kafka-go",
		IsolationLevel: kafka.ReadCommitted,
	})

	open := map[int][]kafka.Message{}
	for {
		message, err := reader.FetchMessage(ctx)
		if err != nil {
			log.Fatal(err)
		}
		held := open[message.Partition]
		if len(held) > 0 && message.Offset <= held[len(held)-1].Offset {
			held = nil // A rebalance has restarted the partition.
		}
		key := string(message.Key)
		if len(message.Value) != 6 || (key != abort && key != commit) {
			open[message.Partition] = append(held, message)
			continue
		}

		if key == commit {
			process(held)
		}
		delete(open, message.Partition)
		if err := reader.CommitMessages(ctx, message); err != nil {
			log.Fatal(err)
		}
	}
}

func process(messages []kafka.Message) {
	for _, message := range messages {
		fmt.Printf("value: %s\n", message.Value)
	}
}
