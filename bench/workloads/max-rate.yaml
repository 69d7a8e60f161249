# Searches for the highest rate at which the producers and the consumers keep up.
name: 100 partitions, highest sustainable rate
topics: 1
partitionsPerTopic: 100
keyDistributor: NO_KEY
messageSize: 1024
useRandomizedPayloads: true
randomBytesRatio: 0.5
randomizedPayloadPoolSize: 1000
producersPerTopic: 8
subscriptionsPerTopic: 1
consumerPerSubscription: 8
producerRate: 0
consumerBacklogSizeGB: 0
warmupDurationMinutes: 1
testDurationMinutes: 5
