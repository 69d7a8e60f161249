//! Sets up a run: creates the topic, finds the leaders and opens all connections before the first
//! record is due.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{SocketAddr, ToSocketAddrs};
use std::rc::Rc;
use std::time::Duration;

use client::{
    Admin, BatchConnection, ClientError, Cluster, ClusterConfig, NewTopic, OffsetQuery, Producer,
    TopicView,
};
use protocol::ErrorCode;
use runtime::World;

use crate::consume::Position;
use crate::{BenchError, Plan, transactions};

/// Timeout for a new topic's partitions to get leaders, and for a broker to be able to allocate
/// producer IDs.
const SETUP_TIMEOUT: Duration = Duration::from_secs(30);

/// Delay between retries.
const RETRY_BACKOFF: Duration = Duration::from_millis(50);

/// A producer's connection to each broker, and its producer ID and epoch.
pub(crate) struct ProducerSetup {
    pub(crate) connections: Vec<BatchConnection>,
    pub(crate) identity: (i64, i16),
}

/// A consumer's connection to one broker, and its fetch positions.
pub(crate) struct Reader {
    pub(crate) connection: BatchConnection,
    pub(crate) positions: Vec<Position>,
}

/// The topic and the connections of a run.
pub(crate) struct Stage {
    pub(crate) bootstrap: SocketAddr,
    pub(crate) producers: Vec<ProducerSetup>,
    /// Transactional producers, used instead of `producers`.
    pub(crate) writers: Vec<Producer>,
    pub(crate) readers: Vec<Reader>,
    /// For each partition, the index of the producer connection to its leader.
    pub(crate) lane_of: Vec<usize>,
    pub(crate) connections: Vec<BatchConnection>,
}

impl Stage {
    /// Opens all connections. Creates the topic first if the run produces.
    pub(crate) async fn set_up(world: &World, plan: &Plan) -> Result<Self, BenchError> {
        let config = ClusterConfig {
            bootstrap: plan.bootstrap.clone(),
            wire_protocol: plan.protocol,
            client_id: "corelog-bench".to_owned(),
            trust: plan.trust.clone(),
            credentials: plan.credentials.clone(),
            mechanism: plan.mechanism,
            token: plan.token.clone(),
            ..ClusterConfig::default()
        };
        // A stall of the broker must show in the latencies, not end the run.
        let request_timeout = plan.warm_up + plan.duration + SETUP_TIMEOUT;
        let in_flight_max =
            config.in_flight_max + plan.produce.as_ref().map_or(0, |it| it.in_flight as usize);
        let for_load = ClusterConfig { request_timeout, in_flight_max, ..config.clone() };
        let cluster = Cluster::connect(world, for_load).await?;
        let view = topic(world, &cluster, plan).await?;
        let first = plan.bootstrap.first().map(String::as_str).unwrap_or_default();
        let (lane_of, leaders) = leaders(&view, plan);
        let mut stage = Self {
            bootstrap: resolve(world, first, plan.protocol.default_port()).await?,
            producers: Vec::new(),
            writers: Vec::new(),
            readers: Vec::new(),
            lane_of,
            connections: Vec::new(),
        };
        let mut connect = async |broker| {
            let connection = BatchConnection::open(&cluster, broker, &view).await?;
            stage.connections.push(connection.clone());
            Ok::<_, ClientError>(connection)
        };
        if let Some(produce) = &plan.produce {
            for _ in 0..produce.producers {
                if produce.transaction_records > 0 {
                    stage
                        .writers
                        .push(transactions::connect(world, config.clone(), produce).await?);
                    continue;
                }
                let mut connections = Vec::new();
                for leader in &leaders {
                    connections.push(connect(*leader).await?);
                }
                let identity = match connections.first() {
                    Some(connection) if produce.idempotent => identity(world, connection).await?,
                    Some(_) | None => (-1, -1),
                };
                stage.producers.push(ProducerSetup { connections, identity });
            }
        }
        if let Some(consume) = &plan.consume {
            let admin = Admin::new(&cluster);
            for number in 0..consume.consumers {
                let mine = (0..plan.partitions).filter(|it| it % consume.consumers == number);
                let mut shares: BTreeMap<usize, Vec<Position>> = BTreeMap::new();
                for partition in mine {
                    let position = position(&admin, plan, partition).await?;
                    shares.entry(stage.lane_of[partition as usize]).or_default().push(position);
                }
                for (lane, positions) in shares {
                    let connection = connect(leaders[lane]).await?;
                    stage.readers.push(Reader { connection, positions });
                }
            }
        }
        Ok(stage)
    }
}

/// Waits until every partition of the topic has a leader. Creates the topic first if the run
/// produces.
async fn topic(world: &World, cluster: &Cluster, plan: &Plan) -> Result<Rc<TopicView>, BenchError> {
    let admin = Admin::new(cluster);
    if plan.produce.is_some() {
        let partitions = i32::try_from(plan.partitions).unwrap_or(i32::MAX);
        let new = NewTopic::named(&plan.topic).partitions(partitions);
        match admin.create_topic(&new).await {
            Ok(()) | Err(ClientError::Rejected { code: ErrorCode::TopicAlreadyExists, .. }) => {}
            Err(error) => return Err(error.into()),
        }
    }
    let deadline = world.now() + SETUP_TIMEOUT;
    loop {
        let view = admin.describe_topic(&plan.topic).await;
        match view {
            Ok(view) if view.partitions.len() < plan.partitions as usize => {
                return Err(BenchError::Plan(format!(
                    "topic {:?} has {} partitions, not {}",
                    plan.topic,
                    view.partitions.len(),
                    plan.partitions
                )));
            }
            Ok(view) if view.partitions.iter().all(|partition| partition.leader.is_some()) => {
                return Ok(view);
            }
            Ok(_) if world.now() < deadline => {}
            Ok(_) => return Err(BenchError::Plan("some partitions have no leader".to_owned())),
            Err(ClientError::NoSuchTopic(_))
                if plan.produce.is_some() && world.now() < deadline => {}
            Err(error) => return Err(error.into()),
        }
        world.sleep(RETRY_BACKOFF).await;
    }
}

/// Returns the lane of each partition, and the broker id of each lane.
fn leaders(view: &TopicView, plan: &Plan) -> (Vec<usize>, Vec<i32>) {
    let partitions = view.partitions.iter().take(plan.partitions as usize);
    let leader_of = partitions.map(|it| it.leader.unwrap_or(-1));
    let leaders = Vec::from_iter(leader_of.clone().collect::<BTreeSet<_>>());
    (leader_of.map(|leader| leaders.partition_point(|it| *it < leader)).collect(), leaders)
}

/// Obtains a producer ID and epoch, retrying because a newly started broker may not be ready.
async fn identity(world: &World, connection: &BatchConnection) -> Result<(i64, i16), ClientError> {
    let deadline = world.now() + SETUP_TIMEOUT;
    loop {
        match connection.init_producer().await {
            Err(ClientError::Rejected { code, .. })
                if code.retriable() && world.now() < deadline =>
            {
                world.sleep(RETRY_BACKOFF).await;
            }
            outcome => return outcome,
        }
    }
}

async fn position(admin: &Admin, plan: &Plan, partition: u32) -> Result<Position, BenchError> {
    let index = i32::try_from(partition).unwrap_or(i32::MAX);
    let at = async |query| {
        let found = admin.list_offset(&plan.topic, index, query).await?;
        Ok::<_, ClientError>(found.offset.unwrap_or(0))
    };
    let end = at(OffsetQuery::Latest).await?;
    if plan.is_stamped() {
        return Ok(Position { partition, next: end, end: i64::MAX });
    }
    Ok(Position { partition, next: at(OffsetQuery::Earliest).await?, end })
}

async fn resolve(world: &World, address: &str, port: u16) -> Result<SocketAddr, BenchError> {
    if let Ok(addr) = address.parse() {
        return Ok(addr);
    }
    let has_port = address.rsplit_once(':').is_some_and(|(_, port)| port.parse::<u16>().is_ok());
    let text = if has_port { address.to_owned() } else { format!("{address}:{port}") };
    let wrong = |what: String| BenchError::Plan(format!("cannot resolve {address:?}: {what}"));
    // The system resolver blocks.
    let found = world
        .blocking(move || text.to_socket_addrs().map(Iterator::collect::<Vec<_>>))
        .await
        .map_err(|panic| wrong(panic.to_string()))?
        .map_err(|error| wrong(error.to_string()))?;
    found.first().copied().ok_or_else(|| wrong("no address found".to_owned()))
}
