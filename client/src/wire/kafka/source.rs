//! The requests of a cluster link to its source. Every connection must lead to the same cluster,
//! because the source's address is moved to its mirror sooner or later.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use inspect::links::SourceAccess;
use metadata::acl::{Acl, AclFilter};
use metadata::image::ConfigMap;
use protocol::ErrorCode;
use protocol::kafka::Api;
use protocol::kafka::describe_configs::{DescribeConfigsRequest, DescribeConfigsResource};
use protocol::kafka::describe_share_group_offsets::{
    DescribeShareGroupOffsetsRequest, ShareOffsetsGroup,
};
use protocol::kafka::offset_fetch::OffsetFetchRequest;
use protocol::kafka::offset_for_leader_epoch::OffsetForLeaderPartition;
use runtime::World;

use super::{KafkaConnection, Reply, check_error_code, version_of};
use crate::call::{FetchPart, FetchedPart, OffsetPart, TopicSelection};
use crate::wire::transactions::{KeyType, find_coordinator};
use crate::{
    Broker, ClientError, Cluster, ClusterConfig, ClusterView, Credentials, FetchLimits, Isolation,
    SaslMechanism, Secret, TopicView, Trust,
};

const BROKERS_MAX: usize = 500;
/// Enough for a fetch response with the largest batch that can be replicated.
const RESPONSE_BYTES_MAX: usize = 20 << 20;
const TOPIC_RESOURCE: i8 = 2;
/// The last version of OffsetFetch that has one group, and the first with `require_stable`.
const SINGLE_GROUP_VERSION: i16 = 7;

/// The result for one topic or partition. One that the response omits has `UnknownServerError`.
type Outcome<T> = Result<T, ErrorCode>;

fn outcome<T>(found: Option<(ErrorCode, T)>) -> Outcome<T> {
    let (code, value) = found.ok_or(ErrorCode::UnknownServerError)?;
    if code.is_error() { Err(code) } else { Ok(value) }
}

/// A source cluster. Its methods fail with [`ClientError::Config`] if another cluster responds, and
/// otherwise as the request does. Nothing is retried.
pub struct Source {
    cluster: RefCell<Cluster>,
    cluster_id: RefCell<Option<String>>,
    shared: RefCell<BTreeMap<String, SourceConnection>>,
}

/// A source's response to a Metadata request.
pub struct SourceMetadata {
    /// The cluster id.
    pub cluster_id: String,
    /// The address of each broker.
    pub brokers: BTreeMap<i32, String>,
    /// The topics by name.
    pub topics: BTreeMap<Rc<str>, Outcome<Rc<TopicView>>>,
}

/// A partition of the source, as its metadata described it.
#[derive(Clone)]
pub struct SourcePartition {
    /// Its topic.
    pub topic: Rc<TopicView>,
    /// Its index.
    pub index: i32,
    /// Its current leader epoch, which the source checks (KIP-320).
    pub leader_epoch: i32,
}

/// A partition's part of a Fetch response.
pub struct SourceFetch {
    /// The log start offset, or -1 if it is unchanged.
    pub start: i64,
    /// The high watermark.
    pub end: i64,
    /// Unchecked batches, of which the last may be incomplete.
    pub records: Bytes,
}

/// A committed offset: the partition index, offset, leader epoch and metadata.
pub type SourceOffset = (i32, i64, i32, String);

fn config_of(access: SourceAccess) -> Result<ClusterConfig, String> {
    let identity = access.identity.as_ref().map(|(chain, key)| (chain.as_bytes(), key.as_bytes()));
    let trust = match &access.ca {
        Some(ca) => Some(Trust::new(ca.as_bytes(), identity)?),
        None if access.tls || identity.is_some() => Some(Trust::system(identity)?),
        None => None,
    };
    let config = ClusterConfig {
        client_id: "corelog-link".to_owned(),
        connect_timeout: Duration::from_secs(5),
        request_timeout: Duration::from_secs(20),
        response_bytes_max: RESPONSE_BYTES_MAX,
        trust,
        mechanism: match access.credentials.as_ref().map(|it| it.0.as_str()) {
            Some("PLAIN") => SaslMechanism::Plain,
            Some("SCRAM-SHA-256") => SaslMechanism::ScramSha256,
            Some("SCRAM-SHA-512") | None => SaslMechanism::ScramSha512,
            Some(_) => return Err("the SASL mechanism is not supported".to_owned()),
        },
        credentials: access
            .credentials
            .map(|(_, user, password)| Credentials { user, password: Secret::new(password) }),
        token: access.token.map(Secret::new).map(crate::oauth::TokenSource::fixed),
        ..ClusterConfig::kafka(&access.bootstrap)
    };
    match config.bootstrap.len() {
        1..=BROKERS_MAX => Ok(config),
        _ => Err(format!("the source needs 1 to {BROKERS_MAX} bootstrap addresses")),
    }
}

impl Source {
    /// Does not connect yet. Without `cluster_id`, the first cluster that responds is the source.
    ///
    /// # Errors
    /// [`ClientError::Config`] if `access` is invalid.
    pub async fn new(
        world: &World,
        access: SourceAccess,
        cluster_id: Option<String>,
    ) -> Result<Self, ClientError> {
        let config =
            world.blocking(|| config_of(access)).await.unwrap_or_else(|it| Err(it.to_string()));
        let cluster = Cluster::unconnected(world, config.map_err(ClientError::Config)?);
        Ok(Self {
            cluster: cluster.into(),
            cluster_id: cluster_id.into(),
            shared: RefCell::default(),
        })
    }

    fn check(&self, view: &ClusterView) -> Result<String, ClientError> {
        let is_valid = |id: &&String| {
            (1..=256).contains(&id.len()) && id.bytes().all(|it| it.is_ascii_graphic())
        };
        let Some(found) =
            view.cluster_id.as_ref().filter(is_valid).filter(|_| view.brokers.len() <= BROKERS_MAX)
        else {
            return Err(ClientError::Config(format!(
                "the source has no valid cluster id, or more than {BROKERS_MAX} brokers"
            )));
        };
        match self.cluster_id.borrow_mut().get_or_insert_with(|| found.clone()) {
            expected if expected == found => Ok(found.clone()),
            expected => Err(ClientError::Config(format!(
                "the address leads to cluster {found}, but the source is cluster {expected}"
            ))),
        }
    }

    /// Describes these topics, or all.
    pub async fn metadata(&self, names: Option<&[&str]>) -> Result<SourceMetadata, ClientError> {
        let cluster = self.cluster.borrow().clone();
        let found = match names {
            Some(names) => cluster.named_topics(names).await,
            None => cluster.all_topics().await,
        };
        cluster.shrink();
        let checked = found.and_then(|it| Ok((self.check(&it.cluster)?, it)));
        let (cluster_id, found) = checked.inspect_err(|error| {
            if matches!(error, ClientError::Config(_)) {
                // It has cached the brokers of the other cluster.
                self.cluster
                    .replace(Cluster::unconnected(cluster.world(), cluster.config().clone()));
            }
        })?;
        let brokers = BTreeMap::from_iter(
            found.cluster.brokers.iter().map(|it| (it.id, Broker::address(it))),
        );
        self.shared.borrow_mut().retain(|address, _| brokers.values().any(|it| it == address));
        let topics =
            found.topics.into_iter().map(|it| (it.name, it.outcome.map(Rc::new))).collect();
        Ok(SourceMetadata { cluster_id, brokers, topics })
    }

    /// Opens a new connection to a broker.
    pub async fn connect(&self, address: &str) -> Result<SourceConnection, ClientError> {
        let cluster = self.cluster.borrow().clone();
        let connection =
            KafkaConnection::connect(cluster.world(), address, cluster.config()).await?;
        self.check(
            &connection
                .metadata(TopicSelection::Named { names: &[], auto_create: false })
                .await?
                .cluster,
        )?;
        // All connections to the source may share one slow line.
        connection.channel().allow_slow_responses();
        Ok(SourceConnection(connection))
    }

    /// Returns a connection to a broker that stays open for later calls.
    pub async fn shared(&self, address: &str) -> Result<SourceConnection, ClientError> {
        let known =
            self.shared.borrow().get(address).filter(|it| it.0.channel().is_alive()).cloned();
        let connection = match known {
            Some(known) => known,
            None => self.connect(address).await?,
        };
        self.shared.borrow_mut().insert(address.to_owned(), connection.clone());
        Ok(connection)
    }
}

/// A connection to one broker of a [`Source`]. Lists of results are in the order of the request.
#[derive(Clone)]
pub struct SourceConnection(KafkaConnection);

impl SourceConnection {
    /// Fetches each partition from its offset, in the connection's fetch session. Returns `None` if
    /// the response says nothing about any partition, as when it is throttled.
    pub async fn fetch<'a>(
        &self,
        limits: FetchLimits,
        parts: impl Iterator<Item = (&'a SourcePartition, i64)>,
    ) -> Result<Option<Vec<Outcome<SourceFetch>>>, ClientError> {
        let parts = parts.map(|(it, offset)| FetchPart {
            topic: Rc::clone(&it.topic.topic),
            partition: it.index,
            offset,
            leader_epoch: it.leader_epoch,
            last_fetched_epoch: -1,
        });
        let found = self.0.fetch(limits, &Vec::from_iter(parts)).await?;
        if found.iter().all(Option::is_none) {
            return Ok(None);
        }
        let convert = |it: FetchedPart| {
            (
                it.error,
                SourceFetch { start: it.log_start, end: it.readable_end, records: it.records },
            )
        };
        Ok(Some(found.into_iter().map(|it| outcome(it.map(convert))).collect()))
    }

    /// Returns the leader epoch and offset for a ListOffsets timestamp: -1 for the high watermark,
    /// -2 for the log start offset.
    pub async fn offsets<'a>(
        &self,
        timestamp: i64,
        parts: impl Iterator<Item = &'a SourcePartition>,
    ) -> Result<Vec<Outcome<(i32, i64)>>, ClientError> {
        let parts = parts.map(|it| OffsetPart {
            topic: Rc::clone(&it.topic.topic),
            partition: it.index,
            timestamp,
        });
        let found =
            self.0.list_offsets(Isolation::Uncommitted, &Vec::from_iter(parts)).await?.into_iter();
        Ok(found.map(|it| outcome(it.map(|it| (it.error, (it.leader_epoch, it.offset))))).collect())
    }

    /// Returns the highest epoch up to the given one and its end offset, or -1 for both (KIP-101).
    pub async fn epoch_ends(
        &self,
        parts: &[(&SourcePartition, i32)],
    ) -> Result<Vec<Outcome<(i32, i64)>>, ClientError> {
        let parts = parts.iter().map(|&(it, leader_epoch)| {
            let (partition, current_leader_epoch) = (it.index, it.leader_epoch);
            (
                it.topic.name(),
                OffsetForLeaderPartition { partition, current_leader_epoch, leader_epoch },
            )
        });
        crate::wire::epochs::epoch_ends(&self.0, &Vec::from_iter(parts)).await
    }

    /// Returns the effective values of those of `keys` that each topic has.
    pub async fn configs(
        &self,
        topics: &[&str],
        keys: &[&str],
    ) -> Result<Vec<Outcome<ConfigMap>>, ClientError> {
        let resources = topics.iter().map(|name| DescribeConfigsResource {
            resource_type: TOPIC_RESOURCE,
            resource_name: name,
            configuration_keys: Some(keys.to_vec()),
        });
        let reply = self
            .0
            .shared
            .call(&DescribeConfigsRequest { resources: resources.collect(), ..Default::default() })
            .await?;
        let body = self.0.shared.read(&reply, Reply::body)?;
        let mut found = BTreeMap::from_iter(body.results.iter().take(topics.len()).map(|it| {
            let wanted = it.configs.iter().filter(|it| keys.contains(&it.name)).take(keys.len());
            let values = wanted.filter_map(|it| {
                Some((it.name.to_owned(), it.value.filter(|it| it.len() <= 64)?.to_owned()))
            });
            (it.resource_name, (it.error_code, values.collect()))
        }));
        Ok(topics.iter().map(|name| outcome(found.remove(name))).collect())
    }

    /// Lists all ACLs.
    pub async fn acls(&self) -> Result<Vec<Acl>, ClientError> {
        self.0.list_acls_up_to(&AclFilter::default(), 2 * RESPONSE_BYTES_MAX).await
    }

    /// Lists the share groups that this broker coordinates, or all others.
    pub async fn groups(&self, shares: bool) -> Result<Vec<String>, ClientError> {
        let all = self.0.list_groups().await?.into_iter();
        Ok(all.filter(|it| (it.protocol_type == "share") == shares).map(|it| it.id).collect())
    }

    /// Returns the broker that would coordinate a group.
    pub async fn coordinator_of(&self, group: &str) -> Result<i32, ClientError> {
        find_coordinator(&self.0, group, KeyType::Group).await
    }

    /// Returns the start offsets of a share group that this broker coordinates, by topic (KIP-932).
    /// A partition without one has -1.
    pub async fn share_offsets(
        &self,
        group_id: &str,
    ) -> Result<Vec<(String, Outcome<Vec<SourceOffset>>)>, ClientError> {
        let groups = vec![ShareOffsetsGroup { group_id, topics: None }];
        let reply = self
            .0
            .shared
            .call(&DescribeShareGroupOffsetsRequest { groups, ..Default::default() })
            .await?;
        let body = self.0.shared.read(&reply, Reply::body)?;
        let group = body
            .groups
            .first()
            .ok_or_else(|| self.0.channel().malformed("the response contains no group"))?;
        check_error_code(group.error_code, None)?;
        let topics = group.topics.iter().map(|topic| {
            let offsets = topic.partitions.iter().map(|it| {
                outcome(Some((
                    it.error_code,
                    (it.partition_index, it.start_offset, -1, String::new()),
                )))
            });
            (topic.topic_name.to_owned(), offsets.collect())
        });
        Ok(topics.collect())
    }

    /// Returns all committed offsets of a group that this broker coordinates, by topic. With
    /// `require_stable`, a topic for which a transaction has pending offsets has an error
    /// (KIP-447).
    pub async fn group_offsets(
        &self,
        group_id: &str,
        require_stable: bool,
    ) -> Result<Vec<(String, Outcome<Vec<SourceOffset>>)>, ClientError> {
        let version = version_of(
            Api::OffsetFetch,
            self.0.shared.version(Api::OffsetFetch)?.number.min(SINGLE_GROUP_VERSION),
        );
        let reply = self
            .0
            .shared
            .call_with_version(
                &OffsetFetchRequest {
                    group_id,
                    topics: None,
                    require_stable: require_stable && version.number == SINGLE_GROUP_VERSION,
                    ..Default::default()
                },
                version,
            )
            .await?;
        let body = self.0.shared.read(&reply, Reply::body)?;
        check_error_code(body.error_code, None)?;
        let topics = body.topics.iter().map(|topic| {
            let offsets = topic.partitions.iter().map(|it| {
                outcome(Some((it.error_code, ())))?;
                Ok((
                    it.partition_index,
                    it.committed_offset,
                    it.committed_leader_epoch,
                    it.metadata.unwrap_or_default().to_owned(),
                ))
            });
            (topic.name.to_owned(), offsets.collect())
        });
        Ok(topics.collect())
    }
}
