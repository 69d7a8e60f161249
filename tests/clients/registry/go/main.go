// Runs a job of tests/registry-clients/run with confluent-kafka-go or franz-go's registry client.
package main

import (
	"context"
	"encoding/json"
	"fmt"
	"log"
	"os"
	"path/filepath"
	"time"

	"github.com/confluentinc/confluent-kafka-go/v2/kafka"
	"github.com/confluentinc/confluent-kafka-go/v2/schemaregistry"
	"github.com/confluentinc/confluent-kafka-go/v2/schemaregistry/rules/cel"
	"github.com/confluentinc/confluent-kafka-go/v2/schemaregistry/serde"
	"github.com/confluentinc/confluent-kafka-go/v2/schemaregistry/serde/avrov2"
	"github.com/confluentinc/confluent-kafka-go/v2/schemaregistry/serde/jsonschema"
	"github.com/confluentinc/confluent-kafka-go/v2/schemaregistry/serde/protobuf"
	"github.com/twmb/franz-go/pkg/sr"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protodesc"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/types/descriptorpb"
	"google.golang.org/protobuf/types/dynamicpb"
)

const timeout = 60 * time.Second

type job struct {
	Registry, Bootstrap, Generated string
	Tasks                          []task
}

type task struct {
	Action, Topic, Format, Message string
	Header, Registered             bool
	Metadata                       map[string]string
	Values                         []json.RawMessage
	Count                          int
	Subject                        string
	Schema                         sr.Schema
}

// The Avro and JSON Schema serializers derive their schemas from these types.
type Order struct {
	ID       int32    `avro:"id" json:"id"`
	Customer string   `avro:"customer" json:"customer"`
	Tags     []string `avro:"tags" json:"tags"`
	Total    Money    `avro:"total" json:"total"`
	Note     *string  `avro:"note" json:"note" jsonschema:"nullable"`
}

type Money struct {
	Currency string `avro:"currency" json:"currency"`
	Cents    int32  `avro:"cents" json:"cents"`
}

// must ends the current task on an error; run reports it.
func must[T any](value T, err error) T {
	check(err)
	return value
}

func check(err error) {
	if err != nil {
		panic(err)
	}
}

func (j job) newMessage(t task) any {
	if t.Format != "PROTOBUF" {
		return &Order{}
	}
	var set descriptorpb.FileDescriptorSet
	check(proto.Unmarshal(must(os.ReadFile(filepath.Join(j.Generated, "descriptors"))), &set))
	message := must(must(protodesc.NewFiles(&set)).FindDescriptorByName(protoreflect.FullName(t.Message)))
	return dynamicpb.NewMessage(message.(protoreflect.MessageDescriptor))
}

func (j job) client() schemaregistry.Client {
	return must(schemaregistry.NewClient(schemaregistry.NewConfig(j.Registry)))
}

func (j job) serializer(t task) serde.Serializer {
	var serializer serde.Serializer
	var base *serde.BaseSerializer
	switch t.Format {
	case "AVRO":
		s := must(avrov2.NewSerializer(j.client(), serde.ValueSerde, avrov2.NewSerializerConfig()))
		serializer, base = s, &s.BaseSerializer
	case "PROTOBUF":
		s := must(protobuf.NewSerializer(j.client(), serde.ValueSerde, protobuf.NewSerializerConfig()))
		serializer, base = s, &s.BaseSerializer
	case "JSON":
		s := must(jsonschema.NewSerializer(j.client(), serde.ValueSerde, jsonschema.NewSerializerConfig()))
		serializer, base = s, &s.BaseSerializer
	}
	base.Conf.AutoRegisterSchemas = !t.Registered
	base.Conf.UseLatestWithMetadata = t.Metadata
	if t.Header {
		base.SchemaIDSerializer = serde.HeaderSchemaIDSerializer
	}
	return serializer
}

func (j job) deserializer(format string) serde.Deserializer {
	switch format {
	case "AVRO":
		return must(avrov2.NewDeserializer(j.client(), serde.ValueSerde, avrov2.NewDeserializerConfig()))
	case "PROTOBUF":
		return must(protobuf.NewDeserializer(j.client(), serde.ValueSerde, protobuf.NewDeserializerConfig()))
	default:
		return must(jsonschema.NewDeserializer(j.client(), serde.ValueSerde, jsonschema.NewDeserializerConfig()))
	}
}

func (j job) write(t task) any {
	serializer := j.serializer(t)
	producer := must(kafka.NewProducer(&kafka.ConfigMap{"bootstrap.servers": j.Bootstrap}))
	defer producer.Close()
	delivered := make(chan kafka.Event, 1)
	for _, value := range t.Values {
		message := j.newMessage(t)
		if m, ok := message.(proto.Message); ok {
			check(protojson.Unmarshal(value, m))
		} else {
			check(json.Unmarshal(value, message))
		}
		headers, payload, err := serializer.SerializeWithHeaders(t.Topic, message)
		check(err)
		partition := kafka.TopicPartition{Topic: &t.Topic}
		check(producer.Produce(&kafka.Message{TopicPartition: partition, Value: payload, Headers: headers}, delivered))
		check((<-delivered).(*kafka.Message).TopicPartition.Error)
	}
	return len(t.Values)
}

func (j job) read(t task) any {
	deserializer := j.deserializer(t.Format)
	consumer := must(kafka.NewConsumer(&kafka.ConfigMap{
		"bootstrap.servers": j.Bootstrap, "group.id": "go", "enable.auto.commit": false, "fetch.wait.max.ms": 10,
	}))
	defer consumer.Close()
	check(consumer.Assign([]kafka.TopicPartition{{Topic: &t.Topic}}))
	var values []any
	for range t.Count {
		record := must(consumer.ReadMessage(timeout))
		message := j.newMessage(t)
		if t.Format == "AVRO" {
			// A struct would have to match the writer's schema in whether each field is nullable.
			message = &map[string]any{}
		}
		check(deserializer.DeserializeWithHeadersInto(t.Topic, record.Headers, record.Value, message))
		if m, ok := message.(proto.Message); ok {
			message = json.RawMessage(must(protojson.Marshal(m)))
		}
		if m, ok := message.(*map[string]any); ok {
			// In a map, the value of a union is wrapped in a map from its type.
			if union, ok := (*m)["note"].(map[string]any); ok {
				(*m)["note"] = union["string"]
			}
		}
		values = append(values, message)
	}
	return values
}

// register registers a schema with franz-go, and reads it back by id and by version.
func (j job) register(t task) any {
	ctx := context.Background()
	client := must(sr.NewClient(sr.URLs(j.Registry)))
	created := must(client.CreateSchema(ctx, t.Subject, t.Schema))
	return map[string]any{
		"created": created,
		"by_id":   must(client.SchemaByID(ctx, created.ID)),
		"latest":  must(client.SchemaByVersion(ctx, t.Subject, -1)),
		"found":   must(client.LookupSchema(ctx, t.Subject, t.Schema)),
	}
}

func (j job) run(t task) (outcome map[string]any) {
	defer func() {
		if err := recover(); err != nil {
			outcome = map[string]any{"error": fmt.Sprint(err)}
		}
	}()
	actions := map[string]func(task) any{"write": j.write, "read": j.read, "register": j.register}
	return map[string]any{"result": actions[t.Action](t)}
}

func main() {
	cel.Register()
	var j job
	if err := json.NewDecoder(os.Stdin).Decode(&j); err != nil {
		log.Fatal(err)
	}
	outcomes := []any{}
	for _, t := range j.Tasks {
		outcomes = append(outcomes, j.run(t))
	}
	check(json.NewEncoder(os.Stdout).Encode(outcomes))
}
