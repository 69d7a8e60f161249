// A member of a consumer group: kafkajs_member.js BOOTSTRAP GROUP TOPIC
//
// Prints one line per event: "A" after an assignment, "R partition offset key" for a record, "C"
// after a commit and "E reason" for a non-fatal error. Leaves the group when standard input is
// closed.
'use strict'

const path = require('path')
const { Kafka, logLevel } = require(path.join(process.env.NODE_MODULES, 'kafkajs'))

const printLine = (line) => process.stdout.write(line + '\n')

async function main() {
  const [bootstrap, groupId, topic] = process.argv.slice(2)
  const retry = { retries: 100, maxRetryTime: 1000 }
  const kafka = new Kafka({ clientId: 'kafkajs', brokers: [bootstrap], logLevel: logLevel.NOTHING, retry })
  // A commit retries the same coordinator, also one that has stopped. The consumer looks for the new
  // one only when it restarts after the last retry.
  const consumer = kafka.consumer({
    groupId, sessionTimeout: 6000, heartbeatInterval: 500, maxWaitTimeInMs: 200, retry: { ...retry, retries: 3 },
  })
  consumer.on(consumer.events.GROUP_JOIN, () => printLine('A'))
  consumer.on(consumer.events.CRASH, ({ payload }) => printLine('E ' + payload.error))
  process.stdin.resume()
  process.stdin.on('end', async () => {
    await consumer.disconnect()
    process.exit(0)
  })
  await consumer.connect()
  await consumer.subscribe({ topic, fromBeginning: true })
  await consumer.run({
    autoCommit: false,
    eachBatch: async ({ batch, resolveOffset, heartbeat, isRunning, isStale }) => {
      let next = null
      for (const message of batch.messages) {
        if (!isRunning() || isStale()) break
        printLine(`R ${batch.partition} ${message.offset} ${message.key}`)
        resolveOffset(message.offset)
        next = String(BigInt(message.offset) + 1n)
      }
      if (next !== null) {
        // kafkajs rejoins after a rejected commit only if it gets the original error. See
        // findings/kafkajs-commit-stops-consumer.sh.
        await consumer.commitOffsets([{ topic, partition: batch.partition, offset: next }]).catch((error) => {
          throw error.cause ?? error
        })
        printLine('C')
      }
      await heartbeat()
    },
  })
}

main().catch((error) => {
  printLine('E ' + error)
  process.exit(1)
})
