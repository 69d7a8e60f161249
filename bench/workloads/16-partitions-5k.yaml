# A tenth of the rate of 16-partitions-50k.yaml, which leaves two cores mostly idle.
name: 16 partitions, 5,000 records/s
topics: 1
partitionsPerTopic: 16
keyDistributor: NO_KEY
messageSize: 1024
useRandomizedPayloads: true
randomBytesRatio: 0.5
randomizedPayloadPoolSize: 1000
producersPerTopic: 1
subscriptionsPerTopic: 1
consumerPerSubscription: 1
producerRate: 5000
consumerBacklogSizeGB: 0
warmupDurationMinutes: 1
testDurationMinutes: 1
