//! The sample workload of `corelog dev --demo`: the producers and consumers of a small web shop.

mod shop;

use std::error::Error;
use std::sync::mpsc;
use std::time::Duration;

use client::quota::{EntityName, QuotaEntity};
use client::{
    AcknowledgeType, Admin, ClientError, Cluster, ClusterConfig, Compression, ConfigChange,
    ErrorCode, GroupConfig, GroupConsumer, GroupOffset, Header, Isolation, NewTopic, Producer,
    ProducerConfig, Record, ShareConfig, ShareConsumer,
};
use runtime::{IoBackend, ShardsConfig, TaskClass, World};
use serde_json::Value;

use self::shop::{CLICKS, DEAD_LETTERS, EMAILS, IMAGES, INVENTORY, ORDERS, PAYMENTS, TOPICS};
use crate::support::error::CliError;
use crate::support::registry_client::{Definition, RegistryClient};

const RETRY_BACKOFF: Duration = Duration::from_secs(2);
const POLL_TIMEOUT: Duration = Duration::from_secs(5);
/// Short, because commits wait behind a fetch on the same connection.
const FETCH_WAIT: Duration = Duration::from_millis(100);
/// The client that exceeds its quota, which gives the Latency page an incident to explain.
const IMPORTER: &str = "image-import";

type Outcome<T = ()> = Result<T, Box<dyn Error>>;

/// The thread of the workload. It runs until the process exits.
pub(crate) struct Demo(mpsc::SyncSender<ClusterConfig>);

impl Demo {
    /// Starts the thread, which waits for [`Demo::start`].
    pub(crate) fn new(registry_url: Option<&str>, io: Option<IoBackend>) -> Result<Self, CliError> {
        let needs_registry = "--demo needs the schema registry; remove --registry off";
        let url = registry_url.ok_or_else(|| CliError::Usage(needs_registry.to_owned()))?;
        let registry = RegistryClient::at(url, None)?;
        let (start, started) = mpsc::sync_channel(1);
        let thread = std::thread::Builder::new().name("demo".to_owned()).spawn(move || {
            let engine = ShardsConfig { io, ..ShardsConfig::default() };
            let run = || -> Outcome {
                runtime::block_stop_signals()?;
                let Ok(config) = started.recv() else { return Ok(()) };
                runtime::block_on_with(&engine, |world| Shop { world, config }.run(&registry))?
            };
            if let Err(error) = run() {
                tracing::error!(%error, "the demo workload did not start");
            }
        });
        thread.map_err(CliError::Runtime)?;
        Ok(Self(start))
    }

    pub(crate) fn start(&self, cluster: ClusterConfig) {
        drop(self.0.try_send(cluster));
    }
}

#[derive(Clone)]
struct Shop {
    world: World,
    config: ClusterConfig,
}

#[derive(Clone, Copy)]
enum Client {
    Checkout {
        schema_id: i32,
    },
    Storefront,
    Payments,
    Importer,
    /// Spends `work` on each record.
    Consumer {
        group: &'static str,
        topic: &'static str,
        work: Duration,
    },
    Mailer,
}

impl Shop {
    async fn run(self, registry: &RegistryClient) -> Outcome {
        let schema_id = self.set_up(registry).await?;
        let consumer =
            |group, topic, ms| Client::Consumer { group, topic, work: Duration::from_millis(ms) };
        for (id, client) in [
            ("checkout", Client::Checkout { schema_id }),
            ("storefront", Client::Storefront),
            ("payment-gateway", Client::Payments),
            (IMPORTER, Client::Importer),
            ("billing-1", consumer("billing", ORDERS, 0)),
            ("billing-2", consumer("billing", ORDERS, 0)),
            ("ledger", consumer("ledger", PAYMENTS, 0)),
            ("analytics", consumer("analytics", CLICKS, 25)),
            ("mailer", Client::Mailer),
        ] {
            let config = ClusterConfig { client_id: id.to_owned(), ..self.config.clone() };
            let shop = Self { world: self.world.clone(), config };
            self.world.spawn(TaskClass::Serve, async move {
                // A visitor can delete a topic, or abort a transaction.
                while let Err(error) = shop.run_client(client).await {
                    tracing::debug!(client = id, %error, "a demo client failed; restarting it");
                    shop.world.sleep(RETRY_BACKOFF).await;
                }
            });
        }
        tracing::info!("the demo workload is running");
        std::future::pending().await
    }

    /// Creates the topics, schemas and groups that are missing. Returns the orders' schema id.
    async fn set_up(&self, registry: &RegistryClient) -> Outcome<i32> {
        let admin = Admin::new(&Cluster::connect(&self.world, self.config.clone()).await?);
        for (name, partitions, (setting, value)) in TOPICS {
            let topic = NewTopic::named(name).partitions(partitions).config(setting, value);
            match admin.create_topic(&topic).await {
                Err(ClientError::Rejected { code: ErrorCode::TopicAlreadyExists, .. }) => {}
                created => created?,
            }
        }
        let mut schema_id = 0;
        for (subject, schema_type, schema) in shop::schemas() {
            let definition =
                Definition { schema_type: Some(schema_type.to_owned()), references: None, schema };
            let registered: Value =
                registry.post(&format!("/subjects/{subject}/versions"), &definition)?;
            schema_id = registered["id"].as_i64().unwrap_or(0).try_into()?;
        }
        let queue = [
            ("share.auto.offset.reset", "earliest"),
            ("errors.deadletterqueue.topic.name", DEAD_LETTERS),
            ("errors.deadletterqueue.copy.record.enable", "true"),
        ];
        let queue = queue.map(|(name, value)| ConfigChange::Set(name.to_owned(), value.to_owned()));
        admin.alter_group_configs("mailer", &queue).await?;
        // A group whose consumers have stopped.
        if admin.group_offsets("warehouse-sync").await?.is_empty() {
            let start = |partition| GroupOffset { topic: ORDERS.to_owned(), partition, offset: 0 };
            admin.set_group_offsets("warehouse-sync", &[0, 1, 2, 3, 4, 5].map(start)).await?;
        }
        let client_id = Some(EntityName::Exactly(IMPORTER.to_owned()));
        let entity = QuotaEntity { client_id, ..QuotaEntity::default() };
        admin.alter_quotas(&entity, &[("producer_byte_rate".to_owned(), Some(2048.0))]).await?;
        Ok(schema_id)
    }

    async fn run_client(&self, client: Client) -> Outcome {
        let cluster = Cluster::connect(&self.world, self.config.clone()).await?;
        let producer = |compression, transactional_id: Option<&str>| {
            let transactional_id = transactional_id.map(str::to_owned);
            let config = ProducerConfig { auto_create_topics: false, ..ProducerConfig::default() };
            Producer::new(&cluster, ProducerConfig { compression, transactional_id, ..config })
        };
        match client {
            Client::Checkout { schema_id } => {
                self.checkout(&producer(Compression::None, None)?, schema_id).await
            }
            Client::Storefront => self.storefront(&producer(Compression::Lz4, None)?).await,
            Client::Payments => {
                self.payments(&producer(Compression::None, Some("payment-gateway-1"))?).await
            }
            Client::Importer => self.import(&producer(Compression::None, None)?).await,
            Client::Consumer { group, topic, work } => {
                self.consume(&cluster, (group, topic), work).await
            }
            Client::Mailer => mail(&cluster).await,
        }
    }

    /// Sleeps for about `mean_ms`. The traffic rises and falls every few minutes.
    async fn pause(&self, mean_ms: f64) {
        let wave = 1.0 + 0.4 * (self.world.wall_ms() as f64 / 25_000.0).sin();
        let jitter = 0.75 + (self.world.random() % 50) as f64 / 100.0;
        self.world.sleep(Duration::from_secs_f64(mean_ms * wave * jitter / 1000.0)).await;
    }

    async fn checkout(&self, producer: &Producer, schema_id: i32) -> Outcome {
        let schema = service_schemas::Schema::parse(
            service_schemas::SchemaType::Avro,
            &shop::order_schema(2),
            &[],
        )?;
        for count in 0_u64.. {
            let (customer, order) = shop::order(&self.world);
            let trace = format!("{:016x}", self.world.random());
            let headers = [Header { key: b"trace-id", value: Some(trace.as_bytes()) }];
            let value = schema.encode(schema_id, &order, None)?;
            drop(
                producer
                    .send(Record::to(ORDERS).key(&customer).value(&value).headers(&headers))
                    .await?,
            );
            let (product, stock) = shop::stock(&self.world);
            let value = stock.as_deref().map(str::as_bytes);
            drop(producer.send(Record { value, ..Record::to(INVENTORY).key(product) }).await?);
            let email = shop::email(&customer, count % 40 == 3);
            producer.send(Record::to(EMAILS).key(&customer).value(&email)).await?.await?;
            // A backlog at the start gives the first visitor records to browse.
            if count >= 100 {
                self.pause(250.0).await;
            }
        }
        Ok(())
    }

    async fn storefront(&self, producer: &Producer) -> Outcome {
        loop {
            for _ in 0..8 + self.world.random() % 8 {
                let (session, click) = shop::click(&self.world);
                drop(producer.send(Record::to(CLICKS).key(&session).value(&click)).await?);
            }
            self.pause(150.0).await;
        }
    }

    async fn payments(&self, producer: &Producer) -> Outcome {
        for count in 0_u64.. {
            producer.begin().await?;
            for _ in 0..3 {
                let (customer, payment) = shop::payment(&self.world);
                drop(producer.send(Record::to(PAYMENTS).key(&customer).value(&payment)).await?);
                self.pause(1200.0).await;
            }
            if count % 5 == 1 { producer.abort().await? } else { producer.commit().await? }
        }
        Ok(())
    }

    async fn import(&self, producer: &Producer) -> Outcome {
        loop {
            for _ in 0..11 {
                let (name, image) = shop::image(&self.world);
                drop(producer.send(Record::to(IMAGES).key(&name).value(&image)).await?);
                self.world.sleep(Duration::from_millis(20)).await;
            }
            self.world.sleep(Duration::from_secs(30)).await;
        }
    }

    async fn consume(
        &self,
        cluster: &Cluster,
        (group, topic): (&str, &str),
        work: Duration,
    ) -> Outcome {
        let mut config = GroupConfig::default();
        config.consumer.isolation = Isolation::Committed;
        config.consumer.fetch_wait_max = FETCH_WAIT;
        config.consumer.partition_bytes_max = 4 << 10;
        let consumer = GroupConsumer::join(cluster, group, &[topic], config).await?;
        loop {
            if let Some(fetched) = consumer.poll(POLL_TIMEOUT).await? {
                self.world.sleep(work * u32::try_from(fetched.records().count())?).await;
                consumer.mark_processed(&fetched);
            }
        }
    }
}

/// Works on the queue, and rejects the records that have an invalid address.
async fn mail(cluster: &Cluster) -> Outcome {
    let config =
        ShareConfig { records_max: Some(1), fetch_wait_max: FETCH_WAIT, ..ShareConfig::default() };
    let consumer = ShareConsumer::join(cluster, "mailer", &[EMAILS], config).await?;
    loop {
        let Some(batch) = consumer.poll(POLL_TIMEOUT).await? else { continue };
        let is_valid = batch.records().all(|it| it.0.value.is_some_and(|it| it.contains(&b'@')));
        cluster.world().sleep(Duration::from_millis(100)).await;
        let outcome = if is_valid { AcknowledgeType::Accept } else { AcknowledgeType::Reject };
        consumer.acknowledge(&batch, outcome).await?;
    }
}
