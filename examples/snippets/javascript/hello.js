const { Kafka, Partitioners, logLevel } = require('kafkajs');

const servers = process.env.CORELOG_BOOTSTRAP ?? '127.0.0.1:9092';
const kafka = new Kafka({ brokers: servers.split(','), logLevel: logLevel.WARN });

async function main() {
  const producer = kafka.producer({ createPartitioner: Partitioners.DefaultPartitioner });
  await producer.connect();
  await producer.send({
    topic: 'greetings',
    messages: [{ key: 'javascript', value: 'Hello from JavaScript' }],
  });
  await producer.disconnect();

  const consumer = kafka.consumer({ groupId: 'hello-javascript' });
  await consumer.connect();
  await consumer.subscribe({ topics: ['greetings'], fromBeginning: true });
  await new Promise((resolve, reject) => {
    const eachMessage = async ({ message }) => {
      console.log(`${message.key}: ${message.value}`);
      if (String(message.key) === 'javascript') resolve();
    };
    consumer.run({ eachMessage }).catch(reject);
  });
  await consumer.disconnect(); // Waits until the offsets are committed.
}

main();
