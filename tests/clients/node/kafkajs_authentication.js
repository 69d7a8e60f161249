// Authentication tests for kafkajs. Each line on standard input is a JSON object with an address
// and credentials. The client produces one record and prints "ok" or "E reason".
'use strict'

const fs = require('fs')
const path = require('path')
const readline = require('readline')
const { Kafka, logLevel } = require(path.join(process.env.NODE_MODULES, 'kafkajs'))

const printLine = (line) => process.stdout.write(line.replaceAll('\n', ' ') + '\n')

function settings(task) {
  const read = (file) => (file ? fs.readFileSync(file, 'utf-8') : undefined)
  const config = { clientId: 'kafkajs', brokers: [task.bootstrap], logLevel: logLevel.NOTHING, retry: { retries: 0 } }
  if (task.ca) config.ssl = { ca: [read(task.ca)], cert: read(task.certificate), key: read(task.key) }
  if (task.token) {
    config.sasl = { mechanism: 'oauthbearer', oauthBearerProvider: async () => ({ value: task.token }) }
  } else if (task.mechanism) {
    config.sasl = { mechanism: task.mechanism.toLowerCase(), username: task.user, password: task.password }
  }
  return config
}

async function main() {
  for await (const line of readline.createInterface({ input: process.stdin })) {
    const task = JSON.parse(line)
    const producer = new Kafka(settings(task)).producer()
    try {
      await producer.connect()
      await producer.send({ topic: task.topic, messages: [{ value: task.value }] })
      printLine('ok')
    } catch (error) {
      printLine('E ' + error)
    }
    await producer.disconnect().catch(() => {})
  }
}

main()
