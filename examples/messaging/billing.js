// Charges each order and publishes a payment. Start more instances to share the work.
const { Kafka, Partitioners, logLevel } = require('kafkajs');

const PRICE_CENTS = 250;

const kafka = new Kafka({
  clientId: 'billing',
  brokers: process.env.CORELOG_BOOTSTRAP.split(','),
  logLevel: logLevel.WARN,
});
const consumer = kafka.consumer({ groupId: 'billing', maxWaitTimeInMs: 500 });
const producer = kafka.producer({ createPartitioner: Partitioners.DefaultPartitioner });

async function main() {
  await producer.connect();
  await consumer.connect();
  await consumer.subscribe({ topics: ['orders'], fromBeginning: true });
  await consumer.run({
    // The order's offset is committed only after this function has returned.
    eachMessage: async ({ message }) => {
      const order = JSON.parse(message.value);
      const payment = { order: order.id, cents: order.quantity * PRICE_CENTS };
      await producer.send({
        topic: 'payments',
        messages: [{ key: order.customer, value: JSON.stringify(payment) }],
      });
      console.log(`charged order ${order.id}`);
    },
  });
}

process.once('SIGTERM', () => consumer.disconnect().then(() => producer.disconnect()));
main();
