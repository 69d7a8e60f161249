//! The subset of the Kafka protocol that a producer needs.

use std::net::SocketAddr;

use protocol::ErrorCode;
use protocol::kafka::api_versions::{ApiVersion, ApiVersionsResponse};
use protocol::kafka::create_topics::{
    CreatableTopicResult, CreateTopicsRequest, CreateTopicsResponse,
};
use protocol::kafka::header::HeaderError;
use protocol::kafka::metadata::{
    MetadataRequest, MetadataResponse, MetadataResponseBroker, MetadataResponsePartition,
    MetadataResponseTopic,
};
use protocol::kafka::produce::walk::ProduceWalk;
use protocol::kafka::{Api, RequestHeader};
use protocol::reader::Reader;
use protocol::wire::{Version, Wire};

/// The advertised API versions. Flexible Produce versions are left out because they cost more to
/// handle.
const SERVED: [(Api, i16, i16); 6] = [
    (Api::Produce, 3, 8),
    // Never used, but librdkafka only writes magic 2 batches to brokers that advertise this Fetch
    // version.
    (Api::Fetch, 4, 4),
    // Never used, but librdkafka infers LZ4 support from FindCoordinator.
    (Api::FindCoordinator, 0, 0),
    (Api::Metadata, 1, 8),
    (Api::ApiVersions, 0, 3),
    (Api::CreateTopics, 2, 4),
];

/// Positions of the batch header fields that are read.
const BATCH_CRC: std::ops::Range<usize> = 17..21;
const BATCH_CHECKED_FROM: usize = 21;
const BATCH_LAST_OFFSET_DELTA: std::ops::Range<usize> = 23..27;

/// The state of the single broker. Every requested topic exists.
pub(crate) struct Topics {
    host: String,
    port: i32,
    /// The next offset of each partition index, shared by all topics.
    ends: Vec<i64>,
}

/// The reason that a request gets no response.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RequestError {
    #[error(transparent)]
    Decode(#[from] protocol::reader::DecodeError),
    #[error(transparent)]
    Encode(#[from] protocol::wire::EncodeError),
    #[error(transparent)]
    Header(#[from] HeaderError),
    #[error("unsupported API or version")]
    NotServed,
    #[error("length is too large to encode")]
    TooLong,
    /// A disk error, which terminates the server.
    #[error("disk error: {0}")]
    Disk(#[from] std::io::Error),
}

/// The result of handling a request.
pub(crate) enum Reply {
    /// The response is encoded and can be sent immediately.
    Now,
    /// The response is encoded and can be sent once the write with this sequence number completes.
    After(u64),
    /// The write buffers are full; the request must be retried later.
    Full,
}

/// The destination of produced batches.
pub(crate) trait Sink {
    fn has_capacity(&self, bytes: usize) -> bool;
    /// Appends a batch. Returns the sequence number of the write that contains the end of the
    /// batch.
    fn append(&mut self, batch: &[u8]) -> std::io::Result<u64>;
}

impl Topics {
    pub(crate) fn new(addr: SocketAddr, partitions: i32) -> Self {
        Self {
            host: addr.ip().to_string(),
            port: i32::from(addr.port()),
            ends: vec![0; usize::try_from(partitions).unwrap_or(0)],
        }
    }

    /// Handles one request frame, given without its length prefix, and appends the response to
    /// `out`.
    pub(crate) fn handle(
        &mut self,
        frame: &[u8],
        sink: &mut impl Sink,
        out: &mut Vec<u8>,
    ) -> Result<Reply, RequestError> {
        let mut reader = Reader::request(frame);
        let header = match RequestHeader::decode(&mut reader) {
            Ok(header) => header,
            // A client's first ApiVersions request may use a newer version than this server
            // supports.
            Err(HeaderError::UnsupportedVersion { api: Api::ApiVersions, head }) => {
                versions(head.correlation_id, Version { number: 0, flexible: false }, out)?;
                return Ok(Reply::Now);
            }
            Err(error) => return Err(error.into()),
        };
        match header.api {
            Api::Produce => {
                if !sink.has_capacity(frame.len()) {
                    return Ok(Reply::Full);
                }
                self.produce(&header, &mut reader, sink, out)
            }
            Api::Metadata => self.metadata(&header, &mut reader, out),
            Api::ApiVersions => {
                versions(header.correlation_id, header.version, out).map(|()| Reply::Now)
            }
            Api::CreateTopics => self.create(&header, &mut reader, out),
            _ => Err(RequestError::NotServed),
        }
    }

    fn produce(
        &mut self,
        header: &RequestHeader<'_>,
        reader: &mut Reader<'_>,
        sink: &mut impl Sink,
        out: &mut Vec<u8>,
    ) -> Result<Reply, RequestError> {
        let version = header.version.number;
        let walk = ProduceWalk::new(reader, header.version)?;
        let start = begin(header.correlation_id, out);
        let mut write = 0;
        out.extend_from_slice(&count(walk.topic_count));
        for topic in walk.topics() {
            let name_bytes = i16::try_from(topic.name.len()).or(Err(RequestError::TooLong))?;
            out.extend_from_slice(&name_bytes.to_be_bytes());
            out.extend_from_slice(topic.name.as_bytes());
            out.extend_from_slice(&count(topic.partition_count));
            for partition in topic.partitions() {
                let batch = partition.records.unwrap_or_default();
                let (error, base) = match self.assign_offsets(partition.index, batch) {
                    Ok(base) => {
                        write = sink.append(batch)?;
                        (ErrorCode::None, base)
                    }
                    Err(error) => (error, -1),
                };
                out.extend_from_slice(&partition.index.to_be_bytes());
                out.extend_from_slice(&error.code().to_be_bytes());
                out.extend_from_slice(&base.to_be_bytes());
                out.extend_from_slice(&(-1_i64).to_be_bytes());
                if version >= 5 {
                    out.extend_from_slice(&0_i64.to_be_bytes());
                }
                if version >= 8 {
                    out.extend_from_slice(&0_i32.to_be_bytes());
                    out.extend_from_slice(&(-1_i16).to_be_bytes());
                }
            }
        }
        out.extend_from_slice(&0_i32.to_be_bytes());
        if walk.acks == 0 {
            out.truncate(start);
            return Ok(Reply::Now);
        }
        end(start, out)?;
        Ok(Reply::After(write))
    }

    /// Validates a batch and returns the base offset assigned to it.
    fn assign_offsets(&mut self, partition: i32, batch: &[u8]) -> Result<i64, ErrorCode> {
        let end = usize::try_from(partition).ok().and_then(|index| self.ends.get_mut(index));
        let end = end.ok_or(ErrorCode::UnknownTopicOrPartition)?;
        let field = |range| batch.get(range).and_then(|bytes: &[u8]| bytes.try_into().ok());
        let (Some(crc), Some(last)) = (field(BATCH_CRC), field(BATCH_LAST_OFFSET_DELTA)) else {
            return Err(ErrorCode::CorruptMessage);
        };
        if protocol::crc::crc32c(&batch[BATCH_CHECKED_FROM..]) != u32::from_be_bytes(crc) {
            return Err(ErrorCode::CorruptMessage);
        }
        let base = *end;
        *end += i64::from(i32::from_be_bytes(last).max(0)) + 1;
        Ok(base)
    }

    fn metadata(
        &self,
        header: &RequestHeader<'_>,
        reader: &mut Reader<'_>,
        out: &mut Vec<u8>,
    ) -> Result<Reply, RequestError> {
        let request = MetadataRequest::decode(reader, header.version)?;
        let partitions: Vec<MetadataResponsePartition> = (0..self.ends.len())
            .map(|index| MetadataResponsePartition {
                partition_index: i32::try_from(index).unwrap_or(i32::MAX),
                replica_nodes: vec![1],
                isr_nodes: vec![1],
                leader_id: 1,
                leader_epoch: 0,
                ..MetadataResponsePartition::default()
            })
            .collect();
        let topics = request.topics.unwrap_or_default();
        let body = MetadataResponse {
            brokers: vec![MetadataResponseBroker {
                node_id: 1,
                host: &self.host,
                port: self.port,
                rack: None,
            }],
            cluster_id: Some("floor"),
            controller_id: 1,
            topics: topics
                .iter()
                .map(|topic| MetadataResponseTopic {
                    name: topic.name,
                    partitions: partitions.clone(),
                    ..MetadataResponseTopic::default()
                })
                .collect(),
            ..MetadataResponse::default()
        };
        respond(header, &body, out)
    }

    fn create(
        &self,
        header: &RequestHeader<'_>,
        reader: &mut Reader<'_>,
        out: &mut Vec<u8>,
    ) -> Result<Reply, RequestError> {
        let request = CreateTopicsRequest::decode(reader, header.version)?;
        let fits = |partitions: i32| {
            usize::try_from(partitions).is_ok_and(|partitions| partitions <= self.ends.len())
        };
        let body = CreateTopicsResponse {
            topics: request
                .topics
                .iter()
                .map(|topic| CreatableTopicResult {
                    name: topic.name,
                    error_code: if fits(topic.num_partitions) {
                        ErrorCode::None
                    } else {
                        ErrorCode::InvalidPartitions
                    },
                    ..CreatableTopicResult::default()
                })
                .collect(),
            ..CreateTopicsResponse::default()
        };
        respond(header, &body, out)
    }
}

fn versions(correlation_id: i32, version: Version, out: &mut Vec<u8>) -> Result<(), RequestError> {
    let api_keys = SERVED.map(|(api, min_version, max_version)| ApiVersion {
        api_key: api.key(),
        min_version,
        max_version,
    });
    let body = ApiVersionsResponse { api_keys: api_keys.to_vec(), ..Default::default() };
    let start = begin(correlation_id, out);
    body.encode(out, version)?;
    end(start, out)
}

fn respond<'a>(
    header: &RequestHeader<'_>,
    body: &impl Wire<'a>,
    out: &mut Vec<u8>,
) -> Result<Reply, RequestError> {
    // ApiVersions is the only API advertised with a flexible version.
    if header.version.flexible {
        return Err(RequestError::NotServed);
    }
    let start = begin(header.correlation_id, out);
    body.encode(out, header.version)?;
    end(start, out)?;
    Ok(Reply::Now)
}

/// Writes a response header and returns its position in `out`.
fn begin(correlation_id: i32, out: &mut Vec<u8>) -> usize {
    let start = out.len();
    out.extend_from_slice(&[0; 4]);
    out.extend_from_slice(&correlation_id.to_be_bytes());
    start
}

/// Fills in the length prefix of the response at `start`.
fn end(start: usize, out: &mut [u8]) -> Result<(), RequestError> {
    let bytes = i32::try_from(out.len() - start - 4).or(Err(RequestError::TooLong))?;
    out[start..start + 4].copy_from_slice(&bytes.to_be_bytes());
    Ok(())
}

fn count(items: usize) -> [u8; 4] {
    i32::try_from(items).unwrap_or(i32::MAX).to_be_bytes()
}

#[cfg(test)]
mod tests;
