//! Encodes a Produce request without its record bytes, so that the batches can be sent without
//! copying. See [`crate::kafka::fetch::head`] for the equivalent in a Fetch response.

use super::ProduceRequest;
use crate::kafka::RequestHeader;
use crate::kafka::header::end_frame;
use crate::wire::{EncodeError, Version, Wire, put_array_count, put_bytes_length};

/// Appends a request frame without the bytes of its `records` fields, which the frame's length
/// includes. Returns the position in `into` at which to insert each partition's records, in order.
///
/// # Errors
/// Fails if a length exceeds the format's limit, or the version has no transactional id and the
/// request has one. `into` is then unchanged.
pub fn write(
    into: &mut Vec<u8>,
    header: &RequestHeader<'_>,
    request: &ProduceRequest<'_>,
) -> Result<Vec<usize>, EncodeError> {
    let (start, mut positions) = (into.len(), Vec::new());
    into.extend_from_slice(&[0; 4]);
    let written = header
        .encode(into)
        .and_then(|()| write_body(into, header.version, request, &mut positions));
    let partitions = request.topic_data.iter().flat_map(|topic| &topic.partition_data);
    let records_bytes = partitions.map(|it| it.records.map_or(0, <[u8]>::len)).sum();
    end_frame(into, start, records_bytes, written).map(|()| positions)
}

fn write_body(
    into: &mut Vec<u8>,
    version: Version,
    request: &ProduceRequest<'_>,
    positions: &mut Vec<usize>,
) -> Result<(), EncodeError> {
    let no_tags: &[u8] = if version.flexible { &[0] } else { &[] };
    if version.number >= 3 {
        request.transactional_id.encode(into, version)?;
    } else if request.transactional_id.is_some() {
        let field = "transactional_id";
        return Err(EncodeError::NotInVersion { field, version: version.number });
    }
    request.acks.encode(into, version)?;
    request.timeout_ms.encode(into, version)?;
    put_array_count(into, version, request.topic_data.len())?;
    for topic in &request.topic_data {
        if version.number >= 13 {
            topic.topic_id.encode(into, version)?;
        } else {
            topic.name.encode(into, version)?;
        }
        put_array_count(into, version, topic.partition_data.len())?;
        for partition in &topic.partition_data {
            partition.index.encode(into, version)?;
            put_bytes_length(into, version, partition.records.map(<[u8]>::len))?;
            positions.push(into.len());
            into.extend_from_slice(no_tags);
        }
        into.extend_from_slice(no_tags);
    }
    into.extend_from_slice(no_tags);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::super::{PartitionProduceData, TopicProduceData};
    use super::*;
    use crate::ids::TopicId;
    use crate::kafka::Api;

    #[test]
    fn output_with_inserted_records_equals_the_encoded_request() {
        let records: [Option<&[u8]>; 4] = [Some(b"one"), None, Some(&[7; 300]), Some(b"")];
        let topic = |name, records: &[Option<&'static [u8]>]| {
            let data = |(records, index): (&Option<_>, i32)| PartitionProduceData {
                index,
                records: *records,
            };
            let partition_data = records.iter().zip(5..).map(data).collect();
            TopicProduceData { name, topic_id: TopicId::new([9; 16]), partition_data }
        };
        let topic_data =
            vec![topic("a", &records[..3]), topic("b", &[]), topic("c", &records[3..])];
        for (number, transactional_id) in
            Api::Produce.served().flat_map(|number| [(number, None), (number, Some("id"))])
        {
            let topic_data = topic_data.clone();
            let request = ProduceRequest { transactional_id, acks: -1, timeout_ms: 8, topic_data };
            let (api, version) = (Api::Produce, Api::Produce.version(number).unwrap());
            let header = RequestHeader { api, version, correlation_id: 3, client_id: Some("c") };
            let (mut expected, mut bytes) = (b"before".to_vec(), b"before".to_vec());
            let encoded = header.encode_frame(&mut expected, &request);
            let written = write(&mut bytes, &header, &request).map(|positions| {
                assert_eq!(positions.len(), records.len());
                for (at, records) in positions.into_iter().zip(records).rev() {
                    bytes.splice(at..at, records.unwrap_or_default().iter().copied());
                }
            });
            assert_eq!((written, bytes), (encoded, expected), "version {number}");
        }
    }
}
