# 1 GB/s in and out. Needs large servers, and about 370 GB of disk for each replica.
name: 1,000 partitions, 1,000,000 records/s
topics: 1
partitionsPerTopic: 1000
keyDistributor: NO_KEY
messageSize: 1024
useRandomizedPayloads: true
randomBytesRatio: 0.5
randomizedPayloadPoolSize: 1000
producersPerTopic: 16
subscriptionsPerTopic: 1
consumerPerSubscription: 16
producerRate: 1000000
consumerBacklogSizeGB: 0
warmupDurationMinutes: 1
testDurationMinutes: 5
