<?php

$servers = getenv('CORELOG_BOOTSTRAP') ?: '127.0.0.1:9092';

$config = new RdKafka\Conf();
$config->set('bootstrap.servers', $servers);
$config->set('enable.idempotence', 'true');
$config->setDrMsgCb(function ($producer, $message) {
    if ($message->err !== RD_KAFKA_RESP_ERR_NO_ERROR) {
        throw new RuntimeException($message->errstr());
    }
});
$producer = new RdKafka\Producer($config);
$topic = $producer->newTopic('greetings');
$topic->produce(RD_KAFKA_PARTITION_UA, 0, 'Hello from PHP', 'php');
if ($producer->flush(30_000) !== RD_KAFKA_RESP_ERR_NO_ERROR) {
    throw new RuntimeException('the record was not delivered within 30 seconds');
}

$config = new RdKafka\Conf();
$config->set('bootstrap.servers', $servers);
$config->set('group.id', 'hello-php');
$config->set('auto.offset.reset', 'earliest');
$consumer = new RdKafka\KafkaConsumer($config);
$consumer->subscribe(['greetings']);
while (true) {
    $message = $consumer->consume(1000);
    if ($message->err === RD_KAFKA_RESP_ERR__TIMED_OUT) {
        continue;
    }
    if ($message->err !== RD_KAFKA_RESP_ERR_NO_ERROR) {
        throw new RuntimeException($message->errstr());
    }
    echo "{$message->key}: {$message->payload}\n";
    if ($message->key === 'php') {
        break;
    }
}
$consumer->close(); // Commits the offsets.
