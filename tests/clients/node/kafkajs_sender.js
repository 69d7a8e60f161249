// A long-lived producer. Usage: kafkajs_sender.js BOOTSTRAP
//
// For each line "TOPIC FIRST COUNT" on standard input, it produces COUNT numbers starting at FIRST
// to partition 0, waits for the results, and prints "ok" or "E reason".
'use strict'

const path = require('path')
const readline = require('readline')
const { Kafka, logLevel } = require(path.join(process.env.NODE_MODULES, 'kafkajs'))

const printLine = (line) => process.stdout.write(line.replaceAll('\n', ' ') + '\n')

async function main() {
  const kafka = new Kafka({ clientId: 'kafkajs', brokers: [process.argv[2]], logLevel: logLevel.NOTHING })
  const producer = kafka.producer({ idempotent: true })
  await producer.connect()
  for await (const line of readline.createInterface({ input: process.stdin })) {
    const [topic, first, count] = line.split(' ')
    const numbers = Array.from({ length: Number(count) }, (_, index) => Number(first) + index)
    try {
      // Send one record per request, because kafkajs puts the records of a request in one batch.
      for (const number of numbers) {
        await producer.send({ topic, messages: [{ value: String(number), partition: 0 }] })
      }
      printLine('ok')
    } catch (error) {
      printLine('E ' + error)
    }
  }
  await producer.disconnect()
}

main().catch((error) => {
  printLine('E ' + error)
  process.exit(1)
})
