# Pauses the consumers until 10 GiB are unread, then drains them while the producers continue.
name: 100 partitions, 100,000 records/s, 10 GiB backlog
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
producerRate: 100000
consumerBacklogSizeGB: 10
warmupDurationMinutes: 1
testDurationMinutes: 1
