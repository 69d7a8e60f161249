# Four producers and four consumers at 20 MB/s: many small produces, fetches and commits.
name: 100 partitions, 20,000 records/s
topics: 1
partitionsPerTopic: 100
keyDistributor: NO_KEY
messageSize: 1024
useRandomizedPayloads: true
randomBytesRatio: 0.5
randomizedPayloadPoolSize: 1000
producersPerTopic: 4
subscriptionsPerTopic: 1
consumerPerSubscription: 4
producerRate: 20000
consumerBacklogSizeGB: 0
warmupDurationMinutes: 1
testDurationMinutes: 1
