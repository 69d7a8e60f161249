// Ships each order that has been paid.
const { Kafka, logLevel } = require('kafkajs');

const kafka = new Kafka({
  clientId: 'shipping',
  brokers: process.env.CORELOG_BOOTSTRAP.split(','),
  logLevel: logLevel.WARN,
});
const consumer = kafka.consumer({ groupId: 'shipping', maxWaitTimeInMs: 500 });

async function main() {
  await consumer.connect();
  // fromBeginning applies only while the group has no committed offset.
  await consumer.subscribe({ topics: ['payments'], fromBeginning: true });
  await consumer.run({
    eachMessage: async ({ message }) => {
      const payment = JSON.parse(message.value);
      console.log(`shipped to ${message.key}: order ${payment.order}, ${payment.cents} cents`);
    },
  });
}

// Commit the offsets and leave the group, so that another instance can take over at once.
process.once('SIGTERM', () => consumer.disconnect());
main();
