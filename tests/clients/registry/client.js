// Runs a job of tests/registry-clients/run with @confluentinc/schemaregistry or with kafkajs'
// registry client. kafkajs produces and consumes the records.
const fs = require("fs");
const path = require("path");
const protobuf = require("@bufbuild/protobuf");
const { FileDescriptorSetSchema } = require("@bufbuild/protobuf/wkt");
const confluent = require("@confluentinc/schemaregistry");
const { Kafka, logLevel } = require("kafkajs");

const job = JSON.parse(fs.readFileSync(0));
const descriptors = fs.readFileSync(path.join(job.generated, "descriptors"));
const types = protobuf.createFileRegistry(protobuf.fromBinary(FileDescriptorSetSchema, descriptors));
const kafka = new Kafka({ brokers: [job.bootstrap], logLevel: logLevel.NOTHING, connectionTimeout: 30000 });
const producer = kafka.producer();

const SERDES = {
  AVRO: [confluent.AvroSerializer, confluent.AvroDeserializer],
  PROTOBUF: [confluent.ProtobufSerializer, confluent.ProtobufDeserializer],
  JSON: [confluent.JsonSerializer, confluent.JsonDeserializer],
};

// Each task gets a client with an empty cache, so that it sends its own requests.
const client = () => new confluent.SchemaRegistryClient({ baseURLs: [job.registry] });

async function write({ topic, format, message, header, values }) {
  const conf = { autoRegisterSchemas: true };
  if (header) conf.schemaIdSerializer = confluent.HeaderSchemaIdSerializer;
  const serializer = new SERDES[format][0](client(), confluent.SerdeType.VALUE, conf);
  if (format === "PROTOBUF") {
    serializer.registry.add(types.getMessage(message));
    values = values.map((value) => protobuf.fromJson(types.getMessage(message), value));
  }
  const messages = [];
  for (const value of values) {
    const headers = {};
    messages.push({ value: await serializer.serialize(topic, value, headers), headers });
  }
  await producer.send({ topic, messages });
  return messages.length;
}

// Returns the records of each task's topic. One consumer reads all topics, because kafkajs can only
// consume in a group and joining one takes time.
async function consume(tasks) {
  const records = new Map(tasks.map(({ topic }) => [topic, []]));
  if (tasks.length === 0) return records;
  const consumer = kafka.consumer({ groupId: `node-${process.pid}`, maxWaitTimeInMs: 100 });
  await consumer.connect();
  await consumer.subscribe({ topics: [...records.keys()], fromBeginning: true });
  await new Promise((resolve, reject) => {
    const eachMessage = async ({ topic, message }) => {
      records.get(topic).push(message);
      if (tasks.every((task) => records.get(task.topic).length >= task.count)) resolve();
    };
    consumer.run({ autoCommit: false, eachMessage }).catch(reject);
  });
  await consumer.disconnect();
  return records;
}

async function read({ topic, format, message }, records) {
  const deserializer = new SERDES[format][1](client(), confluent.SerdeType.VALUE, {});
  const values = [];
  for (const { value, headers } of records.get(topic)) {
    values.push(await deserializer.deserialize(topic, value, headers));
  }
  if (format !== "PROTOBUF") return values;
  return values.map((value) => protobuf.toJson(types.getMessage(message), value));
}

// Registers a schema and encodes a value with one kafkajs client, and decodes it with another.
async function register({ module, subject, format, schema, value }) {
  const { SchemaRegistry } = require(module);
  const [writer, reader] = [0, 1].map(() => new SchemaRegistry({ host: job.registry }));
  const { id } = await writer.register({ type: format, schema }, { subject });
  const decoded = await reader.decode(await writer.encode(id, value));
  return { id, latest: await reader.getLatestSchemaId(subject), value: { ...decoded } };
}

async function main() {
  await producer.connect();
  const records = await consume(job.tasks.filter(({ action }) => action === "read"));
  const outcomes = [];
  for (const task of job.tasks) {
    const outcome = { write, read, register }[task.action](task, records);
    outcomes.push(await outcome.then((result) => ({ result }), (error) => ({ error: String(error) })));
  }
  await producer.disconnect();
  console.log(JSON.stringify(outcomes));
}

main();
