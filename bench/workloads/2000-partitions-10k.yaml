# Most partitions are idle at any moment, so this shows the cost of an idle partition.
name: 2,000 partitions, 10,000 records/s
topics: 1
partitionsPerTopic: 2000
keyDistributor: NO_KEY
messageSize: 1024
useRandomizedPayloads: true
randomBytesRatio: 0.5
randomizedPayloadPoolSize: 1000
producersPerTopic: 4
subscriptionsPerTopic: 1
consumerPerSubscription: 4
producerRate: 10000
consumerBacklogSizeGB: 0
warmupDurationMinutes: 1
testDurationMinutes: 1
