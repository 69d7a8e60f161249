// Publishes the orders FIRST to LAST: node checkout.js FIRST LAST
const { Kafka, Partitioners } = require('kafkajs');

const kafka = new Kafka({ clientId: 'checkout', brokers: process.env.CORELOG_BOOTSTRAP.split(',') });
const producer = kafka.producer({ createPartitioner: Partitioners.DefaultPartitioner });

async function main(first, last) {
  await producer.connect();
  for (let id = first; id <= last; id++) {
    const order = { id, customer: `customer-${id % 10}`, quantity: (id % 3) + 1 };
    // Records with the same key go to the same partition, so a customer's orders stay in order.
    await producer.send({
      topic: 'orders',
      messages: [{ key: order.customer, value: JSON.stringify(order) }],
    });
  }
  await producer.disconnect();
}

main(Number(process.argv[2]), Number(process.argv[3]));
