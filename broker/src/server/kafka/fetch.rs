//! Fetch (key 1), versions 4 to 18: reads record batches from partitions, optionally waiting for
//! them.
//!
//! `read_committed` consumers get records up to the last stable offset, plus the list of aborted
//! transactions (KIP-98). Version 7 adds fetch sessions (KIP-227, `fetch/incremental.rs`); version
//! 11 redirects consumers to a follower in their rack (KIP-392); version 12 is flexible and reports
//! diverging epochs (KIP-595); version 13 identifies topics by id.

use std::time::Duration;

use metadata::Image;
use metadata::acl::Operation;
use protocol::kafka::fetch::head::{FetchHead, FetchWriter};
use protocol::kafka::fetch::{
    self, FetchPartition, FetchRequest, LeaderIdAndEpoch, NodeEndpoint, PartitionData,
};
use protocol::{BrokerId, ErrorCode, PartitionIndex, TopicId, TopicPartition};
use runtime::sync::Permit;
use storage::AbortedTransaction;

use super::{Request, RequestError, with_length};
use crate::partitions::closest_replica::{self, ReadSource};
use crate::partitions::read::session::{PartitionResponse, TopicKey};
use crate::partitions::read::{self, FetchLimits, PartitionFetch, PartitionFetchResult, WAIT_MAX};
use crate::partitions::response::EncodedResponse;
use crate::partitions::scatter;
use crate::server::authorizer::Authorizer;
use crate::server::client_quotas::ClientQuotas;
use crate::server::endpoints::{BrokerEndpoint, LeaderHints};
use crate::shard::metrics::Count;

mod incremental;

use incremental::FetchKind;

/// The wire value of the `read_committed` isolation level.
const READ_COMMITTED: i8 = 1;
/// The usual size of a partition in a response, without its records.
const PARTITION_BYTES: usize = 48;
/// The number of partitions of a large request or session that are planned without yielding.
const PARTITIONS_PER_STEP: usize = 1024;

/// Reads the partitions, waits for records if necessary, and builds the response.
pub(super) async fn handle(
    request: &Request,
    authorizer: &Authorizer,
) -> Result<EncodedResponse, RequestError> {
    request.shard.metrics.add(Count::FetchRequests, 1);
    let body = request.decode::<FetchRequest<'_>>()?;
    let fetch = Fetch { request, authorizer, body: &body };
    let kind = incremental::classify(&fetch);
    if request.caller.stats.wants_fetch_sample() {
        fetch.sample_offsets(&kind);
    }
    match kind {
        FetchKind::Session(session) => incremental::fetch(&fetch, session).await,
        FetchKind::Sessionless => fetch.without_session().await,
        FetchKind::Empty(error_code) => {
            fetch.respond(FetchHead { error_code, ..FetchHead::default() }, Vec::new(), None)
        }
    }
}

/// A decoded request and its sender.
struct Fetch<'a> {
    request: &'a Request,
    authorizer: &'a Authorizer,
    body: &'a FetchRequest<'a>,
}

impl Fetch<'_> {
    fn has_topic_ids(&self) -> bool {
        self.request.version.number >= 13
    }

    fn is_committed(&self) -> bool {
        self.body.isolation_level == READ_COMMITTED
    }

    fn is_replica(&self) -> bool {
        self.body.replica_id >= 0 || self.body.replica_state.replica_id >= 0
    }

    /// Where the client reads a partition. `kafka-replica-verification.sh` reads every replica.
    fn source(&self, image: &Image, id: TopicPartition) -> ReadSource {
        const DEBUGGING_CONSUMER: i32 = -2;
        if self.body.replica_id.min(self.body.replica_state.replica_id) == DEBUGGING_CONSUMER {
            return ReadSource::Follower;
        }
        closest_replica::source(image, self.request.shard.node.broker_id, self.body.rack_id, id)
    }

    /// Selects the name or the id, whichever this version of the request has.
    fn topic_key<'k>(&self, name: &'k str, id: TopicId) -> TopicKey<'k> {
        if self.has_topic_ids() { TopicKey::Id(id) } else { TopicKey::Name(name) }
    }

    /// Looks up and authorizes a topic. Returns its id, or the error of all its partitions.
    fn resolve(&self, image: &Image, topic: TopicKey<'_>) -> Result<TopicId, ErrorCode> {
        let (name, known, unknown) = match topic {
            TopicKey::Id(id) => ("", image.topic(id), ErrorCode::UnknownTopicId),
            TopicKey::Name(name) => {
                (name, image.topic_by_name(name), ErrorCode::UnknownTopicOrPartition)
            }
        };
        // A replica may read every topic, so a client that claims to be one needs ClusterAction.
        let allowed = match self.is_replica() {
            true => self.authorizer.authorize_cluster(Operation::ClusterAction),
            false => self.authorizer.authorize_topic_name(Operation::Read, name, known),
        };
        if !allowed {
            return Err(ErrorCode::TopicAuthorizationFailed);
        }
        let id = known.ok_or(unknown)?.id;
        self.request.caller.stats.on_fetched(id);
        Ok(id)
    }

    #[cold]
    fn sample_offsets(&self, kind: &FetchKind) {
        let offsets: Box<dyn Iterator<Item = _>> = match kind {
            FetchKind::Session(session) => Box::new(session.offsets()),
            FetchKind::Sessionless => Box::new(self.body.topics.iter().flat_map(|topic| {
                let key = self.topic_key(topic.topic, topic.topic_id);
                topic.partitions.iter().map(move |it| (key, it.partition, it.fetch_offset))
            })),
            FetchKind::Empty(_) => return,
        };
        let image = self.request.shard.view.image();
        let offsets = offsets.take(inspect::fetchers::PARTITIONS_MAX);
        let offsets = offsets.filter_map(|(topic, partition, offset)| {
            let topic = match topic {
                TopicKey::Id(id) => image.topic(id)?,
                TopicKey::Name(name) => image.topic_by_name(name)?,
            };
            self.authorizer.can_read_topic(topic).then_some(((topic.id, partition), offset))
        });
        self.request.caller.stats.sample_fetch(self.is_committed(), offsets);
    }

    fn bounds(&self) -> FetchLimits {
        let Self { request, body, .. } = self;
        let limit = request.shard.config.limits.fetch_max_bytes;
        let wait = Duration::from_millis(u64::try_from(body.max_wait_ms).unwrap_or(0));
        let mut bounds = FetchLimits {
            max_bytes: u32::try_from(body.max_bytes).unwrap_or(0).min(limit),
            min_bytes: u32::try_from(body.min_bytes).unwrap_or(0),
            max_wait: wait.min(WAIT_MAX),
        };
        if let Some(client_quotas) = &request.client_quotas {
            client_quotas.limit_fetch(request.shard.world.now(), &mut bounds);
        }
        bounds
    }

    /// Charges the client's quota, which removes the records if the client has exceeded it.
    fn charge(&self, results: &mut [PartitionFetchResult]) {
        if let Some(client_quotas) = &self.request.client_quotas {
            client_quotas.charge_fetch(self.request.shard.world.now(), results);
        }
    }

    /// Reads and returns exactly the partitions of the request.
    async fn without_session(&self) -> Result<EncodedResponse, RequestError> {
        let Plan { fetches, rejected } = match self.request.is_large() {
            true => Box::pin(self.plan_large()).await,
            false => self.plan(),
        };
        let mut bounds = self.bounds();
        // The request that closes a session has no partitions.
        if !rejected.is_empty() || fetches.is_empty() {
            bounds.max_wait = Duration::ZERO;
        }
        let Request { shard, client, .. } = self.request;
        let (mut results, permit) = read::read(shard, &fetches, bounds, client).await;
        if self.authorizer.is_enabled() {
            self.authorize_again(&fetches, &mut results).await;
        }
        self.charge(&mut results);
        let mut partitions = Vec::with_capacity(fetches.len() + rejected.len());
        let (mut results, mut rejected) = (results.into_iter(), rejected.into_iter().peekable());
        for (topic_number, topic) in (0..).zip(&self.body.topics) {
            let key = self.topic_key(topic.topic, topic.topic_id);
            for partition in &topic.partitions {
                let result = match rejected.next_if(|(at, _)| *at == partitions.len()) {
                    Some((_, code)) => PartitionFetchResult::error(code),
                    None => results.next().expect("a partition that is not rejected has a result"),
                };
                let index = partition.partition;
                partitions.push(PartitionResponse { topic: key, topic_number, index, result });
            }
        }
        if self.request.is_large() {
            Box::pin(shard.world.yield_if_needed()).await;
        }
        self.respond(FetchHead::default(), partitions, permit)
    }

    fn plan(&self) -> Plan {
        let image = self.request.shard.view.image();
        let mut plan = Plan::for_request(self.body);
        for topic in &self.body.topics {
            let resolved = self.resolve(&image, self.topic_key(topic.topic, topic.topic_id));
            self.plan_partitions(&image, resolved, &topic.partitions, &mut plan);
        }
        plan
    }

    /// Like [`Self::plan`], but yields. Leadership is checked later, when a partition is read.
    async fn plan_large(&self) -> Plan {
        let shard = &self.request.shard;
        let image = shard.view.image();
        let mut plan = Plan::for_request(self.body);
        for (count, topic) in self.body.topics.iter().enumerate() {
            shard.world.yield_after(count).await;
            let resolved = self.resolve(&image, self.topic_key(topic.topic, topic.topic_id));
            for partitions in topic.partitions.chunks(PARTITIONS_PER_STEP) {
                self.plan_partitions(&image, resolved, partitions, &mut plan);
                if partitions.len() == PARTITIONS_PER_STEP {
                    shard.world.yield_if_needed().await;
                }
            }
        }
        plan
    }

    #[inline]
    fn plan_partitions(
        &self,
        image: &Image,
        resolved: Result<TopicId, ErrorCode>,
        partitions: &[FetchPartition],
        plan: &mut Plan,
    ) {
        for partition in partitions {
            let index = PartitionIndex::new(partition.partition);
            let id = resolved.and_then(|topic| {
                let index = index.ok_or(ErrorCode::UnknownTopicOrPartition)?;
                Ok(TopicPartition { topic, index })
            });
            match id {
                Ok(id) => plan.fetches.push(PartitionFetch {
                    partition: id,
                    offset: partition.fetch_offset,
                    max_bytes: u32::try_from(partition.partition_max_bytes).unwrap_or(0),
                    current_epoch: partition.current_leader_epoch,
                    last_fetched_epoch: partition.last_fetched_epoch,
                    source: self.source(image, id),
                    committed: self.is_committed(),
                    watch: None,
                }),
                Err(code) => {
                    plan.rejected.push((plan.fetches.len() + plan.rejected.len(), code));
                }
            }
        }
    }

    /// Removes the records of the topics to which the client lost access while the fetch waited.
    /// Call it after the last read. It checks the topics that were read, by id, because a name in
    /// the request may belong to another topic by now.
    async fn authorize_again(
        &self,
        fetches: &[PartitionFetch],
        results: &mut [PartitionFetchResult],
    ) {
        let (shard, mut resolved) = (&self.request.shard, (TopicId::ZERO, Ok(TopicId::ZERO)));
        let with_records = fetches.iter().zip(results).filter(|(_, result)| result.bytes > 0);
        for (count, (fetch, result)) in with_records.enumerate() {
            let topic = fetch.partition.topic;
            if count == 0 || resolved.0 != topic {
                resolved = (topic, self.resolve(&shard.view.image(), TopicKey::Id(topic)));
            }
            if let Err(code) = resolved.1 {
                let is_by_name = code == ErrorCode::UnknownTopicId && !self.has_topic_ids();
                let code = if is_by_name { ErrorCode::UnknownTopicOrPartition } else { code };
                let is_watched = result.is_watched;
                *result = PartitionFetchResult { is_watched, ..PartitionFetchResult::error(code) };
            }
            shard.world.yield_after(count).await;
        }
    }

    /// Encodes the response. `head` has its error code and session id, and `permit` covers the
    /// memory of the records.
    fn respond(
        &self,
        mut head: FetchHead,
        mut partitions: Vec<PartitionResponse<'_>>,
        permit: Option<Permit>,
    ) -> Result<EncodedResponse, RequestError> {
        let (request, shard) = (self.request, &self.request.shard);
        let same_topic =
            |a: &PartitionResponse<'_>, b: &PartitionResponse<'_>| a.topic_number == b.topic_number;
        request.count_outcome(head.error_code);
        head.throttle_time_ms = request.throttle_time_ms(ClientQuotas::throttle_time);
        head.topic_count = partitions.chunk_by(same_topic).count();
        let mut bytes = request.response_header();
        bytes.reserve((partitions.len() + head.topic_count) * PARTITION_BYTES);
        let mut writer = FetchWriter::begin(&mut bytes, request.version, head)?;
        let piece_count = partitions.iter().map(|it| it.result.pieces.len()).sum();
        let mut pieces = Vec::with_capacity(piece_count);
        let image = shard.view.image();
        let mut hints = LeaderHints::new(&image, &request.caller.listener.name);
        for topic in partitions.chunk_by_mut(same_topic) {
            let key = topic[0].topic;
            match key {
                TopicKey::Name(name) => writer.topic(name, TopicId::ZERO, topic.len())?,
                TopicKey::Id(id) => writer.topic("", id, topic.len())?,
            }
            let mut known = None;
            for PartitionResponse { index, result, .. } in topic {
                request.count_outcome(result.error);
                let mut data = self.partition_data(*index, result);
                if result.error != ErrorCode::None {
                    request.caller.stats.on_result(result.error);
                    let known = *known.get_or_insert_with(|| match key {
                        TopicKey::Name(name) => image.topic_by_name(name),
                        TopicKey::Id(id) => image.topic_by_name(&image.topic(id)?.name),
                    });
                    let id = scatter::find_in(known, *index);
                    if let Some((leader_id, leader_epoch)) = hints.leader(shard, id, result.error) {
                        data.current_leader = LeaderIdAndEpoch { leader_id, leader_epoch };
                    }
                }
                // A session keeps its last fetched epochs if a request has an older version.
                if let Some((epoch, end)) = result.diverging.filter(|_| request.version.flexible) {
                    data.diverging_epoch =
                        fetch::EpochEndOffset { epoch: epoch.get(), end_offset: end.get() };
                }
                let at = writer.partition(&data, result.bytes)?;
                pieces.extend(result.pieces.drain(..).map(|piece| (at, piece)));
            }
        }
        let more_bytes = writer.end(&hints.endpoints().map(endpoint).collect::<Vec<_>>())?;
        shard.metrics.add(Count::FetchBytes, more_bytes as u64);
        Ok(EncodedResponse::with_pieces(with_length(bytes, more_bytes), pieces, permit))
    }

    fn partition_data(&self, index: i32, result: &PartitionFetchResult) -> PartitionData<'static> {
        let aborted = |it: &AbortedTransaction| fetch::AbortedTransaction {
            producer_id: it.producer,
            first_offset: it.first.get(),
        };
        PartitionData {
            partition_index: index,
            error_code: result.error,
            high_watermark: result.high_watermark,
            last_stable_offset: result.last_stable_offset,
            log_start_offset: result.log_start_offset,
            // As in Kafka, `read_uncommitted` consumers get no list of aborted transactions.
            aborted_transactions: self
                .is_committed()
                .then(|| result.aborted.iter().map(aborted).collect()),
            preferred_read_replica: result.preferred.map_or(-1, BrokerId::get),
            ..PartitionData::default()
        }
    }
}

/// The partitions of a request without a session, in request order.
struct Plan {
    /// The partitions that can be read.
    fetches: Vec<PartitionFetch>,
    /// The request position and error code of each other partition.
    rejected: Vec<(usize, ErrorCode)>,
}

impl Plan {
    fn for_request(body: &FetchRequest<'_>) -> Self {
        let slots = body.topics.iter().map(|topic| topic.partitions.len()).sum();
        Self { fetches: Vec::with_capacity(slots), rejected: Vec::new() }
    }
}

fn endpoint<'a>(broker: &BrokerEndpoint<'a>) -> NodeEndpoint<'a> {
    NodeEndpoint {
        node_id: broker.id.get(),
        host: broker.host,
        port: broker.port.into(),
        rack: broker.rack,
    }
}
