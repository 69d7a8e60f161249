// Command opentelemetry is the Go side of tests/latency-exports/run.
//
//	opentelemetry collector                   receives OTLP over HTTP; prints its address, then spans
//	opentelemetry traced BOOTSTRAP TOPIC      for each line of input, produces one compressed batch
//	                                          with a record for each traceparent on the line
//	opentelemetry steady BOOTSTRAP TOPIC      produces with default settings until its input ends
package main

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"log"
	"net"
	"net/http"
	"os"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"go.opentelemetry.io/collector/pdata/ptrace"
)

func main() {
	switch {
	case len(os.Args) == 2 && os.Args[1] == "collector":
		listener, err := net.Listen("tcp", "127.0.0.1:0")
		check(err)
		fmt.Println(listener.Addr())
		http.HandleFunc("POST /v1/traces", receive)
		check(http.Serve(listener, nil))
	case len(os.Args) == 4 && os.Args[1] == "traced":
		traced(os.Args[2], os.Args[3])
	case len(os.Args) == 4 && os.Args[1] == "steady":
		steady(os.Args[2], os.Args[3])
	default:
		log.Fatal("usage: opentelemetry collector | traced BOOTSTRAP TOPIC | steady BOOTSTRAP TOPIC")
	}
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

// receive decodes an export with the OpenTelemetry Collector's decoder, and prints it as one line.
func receive(_ http.ResponseWriter, request *http.Request) {
	if request.Header.Get("Content-Type") != "application/x-protobuf" {
		log.Fatal("unexpected content type")
	}
	body, err := io.ReadAll(request.Body)
	check(err)
	traces, err := (&ptrace.ProtoUnmarshaler{}).UnmarshalTraces(body)
	check(err)
	spans := []map[string]any{}
	for _, resource := range traces.ResourceSpans().All() {
		for _, scope := range resource.ScopeSpans().All() {
			for _, span := range scope.Spans().All() {
				links := []string{}
				for _, link := range span.Links().All() {
					links = append(links, link.TraceID().String()+"-"+link.SpanID().String())
				}
				spans = append(spans, map[string]any{
					"trace": span.TraceID().String(), "id": span.SpanID().String(),
					"parent": span.ParentSpanID().String(), "links": links,
					"name": span.Name(), "kind": span.Kind().String(),
					"start": span.StartTimestamp(), "end": span.EndTimestamp(),
					"attributes": span.Attributes().AsRaw(),
					"resource":   resource.Resource().Attributes().AsRaw(),
					"token":      request.Header.Get("X-Token"),
				})
			}
		}
	}
	check(json.NewEncoder(os.Stdout).Encode(spans))
}

// traced prints the codec of each batch once the broker has acknowledged the batch.
func traced(bootstrap, topic string) {
	client, err := kgo.NewClient(kgo.SeedBrokers(bootstrap), kgo.DefaultProduceTopic(topic),
		kgo.ClientID("traced"), kgo.ProducerBatchCompression(kgo.ZstdCompression()),
		kgo.ManualFlushing(), kgo.WithHooks(codecPrinter{}))
	check(err)
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		for _, parent := range strings.Fields(lines.Text()) {
			record := &kgo.Record{
				Value:   bytes.Repeat([]byte("value "), 200),
				Headers: []kgo.RecordHeader{{Key: "traceparent", Value: []byte(parent)}},
			}
			client.Produce(context.Background(), record, func(_ *kgo.Record, err error) { check(err) })
		}
		check(client.Flush(context.Background()))
	}
}

type codecPrinter struct{}

func (codecPrinter) OnProduceBatchWritten(_ kgo.BrokerMetadata, _ string, _ int32, batch kgo.ProduceBatchMetrics) {
	fmt.Println(batch.CompressionType)
}

func steady(bootstrap, topic string) {
	client, err := kgo.NewClient(kgo.SeedBrokers(bootstrap), kgo.ClientID("franz-go"))
	check(err)
	ended := make(chan struct{})
	go func() {
		_, _ = io.Copy(io.Discard, os.Stdin)
		close(ended)
	}()
	for {
		select {
		case <-ended:
			client.Close()
			return
		case <-time.After(200 * time.Millisecond):
			record := &kgo.Record{Topic: topic, Value: []byte("value")}
			check(client.ProduceSync(context.Background(), record).FirstErr())
		}
	}
}
