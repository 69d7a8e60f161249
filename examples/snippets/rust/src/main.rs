//! Writes one record and reads it back.

use rdkafka::consumer::{BaseConsumer, CommitMode, Consumer};
use rdkafka::producer::{FutureProducer, FutureRecord};
use rdkafka::util::Timeout;
use rdkafka::{ClientConfig, Message};

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let servers = std::env::var("CORELOG_BOOTSTRAP").unwrap_or("127.0.0.1:9092".into());

    let producer: FutureProducer = ClientConfig::new()
        .set("bootstrap.servers", &servers)
        .set("enable.idempotence", "true")
        .create()?;
    let record = FutureRecord::to("greetings").key("rust").payload("Hello from Rust");
    let delivery = producer.send(record, Timeout::Never);
    futures_executor::block_on(delivery).map_err(|(error, _)| error)?;

    let consumer: BaseConsumer = ClientConfig::new()
        .set("bootstrap.servers", &servers)
        .set("group.id", "hello-rust")
        .set("auto.offset.reset", "earliest")
        .create()?;
    consumer.subscribe(&["greetings"])?;
    for message in consumer.iter() {
        let message = message?;
        let key = String::from_utf8_lossy(message.key().unwrap_or_default());
        let value = String::from_utf8_lossy(message.payload().unwrap_or_default());
        println!("{key}: {value}");
        if key == "rust" {
            consumer.commit_message(&message, CommitMode::Sync)?;
            break;
        }
    }
    Ok(())
}
