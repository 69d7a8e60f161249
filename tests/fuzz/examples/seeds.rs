//! Writes the seed corpus for the Kafka fuzz targets: each message with every field set, in its
//! oldest, first flexible and newest version. Run `ci/fuzz --seeds` after changing a message.

use metadata::remote::objects::{Aborted, Block, Namespace, ObjectKey, SegmentIndex};
use metadata::remote::{RemoteSegment, SegmentName};
use protocol::kafka::{AnyRequest, AnyResponse, Api, RequestHeader};
use protocol::sample::Sampler;
use protocol::{TopicId, TopicPartition};

fn main() -> std::io::Result<()> {
    let root = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("seeds");
    for target in ["frame", "request", "response", "fetch_head", "remote_objects"] {
        std::fs::create_dir_all(root.join(target))?;
    }
    for (api, version) in fuzz::versions() {
        let served = api.served();
        let wanted = [*served.start(), *served.end(), api.first_flexible()];
        let [high, low] = api.key().to_be_bytes();
        let choice = [high, low, u8::try_from(version.number).expect("below 256")];
        assert_eq!(fuzz::choose(&choice), Some((api, version, &[][..])), "the fuzzer reaches it");
        let name = format!("{}_v{}", api.name(), version.number);
        let mut request = choice.to_vec();
        AnyRequest::sample(api, &mut Sampler::new(true, false), version)
            .encode(&mut request, version)
            .expect("a sample fits its version");
        let mut response = choice.to_vec();
        AnyResponse::sample(api, &mut Sampler::new(true, false), version)
            .encode(&mut response, version)
            .expect("a sample fits its version");
        if wanted.contains(&version.number) {
            std::fs::write(root.join("request").join(&name), &request)?;
            std::fs::write(root.join("response").join(&name), &response)?;
        }
        if api == Api::Fetch && wanted.contains(&version.number) {
            response[2] = u8::try_from(version.number - served.start()).expect("a small number");
            std::fs::write(root.join("fetch_head").join(&name), &response[2..])?;
        }
        if api == Api::ApiVersions && version.flexible {
            let header = RequestHeader { api, version, correlation_id: 1, client_id: Some("seed") };
            let mut frame = Vec::new();
            header.encode(&mut frame).expect("a short header");
            frame.extend_from_slice(&request[3..]);
            std::fs::write(
                root.join("request").join(format!("header_v{}", version.number)),
                &frame,
            )?;
            let mut stream = vec![1, 2, 3, 4];
            for _ in 0..3 {
                stream.extend_from_slice(&u32::try_from(frame.len()).expect("short").to_be_bytes());
                stream.extend_from_slice(&frame);
            }
            std::fs::write(root.join("frame").join(&name), &stream)?;
        }
    }
    std::fs::write(root.join("remote_objects/index"), segment_index())
}

/// A segment index after its key, without its header and checksum.
fn segment_index() -> Vec<u8> {
    let partition = TopicPartition { topic: TopicId::new([1; 16]), index: Default::default() };
    let name =
        SegmentName { generation: 0, base: 0, end: 9, leader_epoch: Default::default(), nonce: 1 };
    let segment = RemoteSegment {
        name,
        last_epoch: 0,
        max_timestamp: 1,
        uploaded_ms: 1,
        bytes: 99,
        parts: 1,
    };
    let blocks = vec![Block { end: 9, max_timestamp: 1, part: 0, position: 0, bytes: 99, crc: 0 }];
    let aborted = vec![Aborted { producer: 1, first: 2, marker: 3 }];
    let object = SegmentIndex { partition, segment, blocks, aborted }.encode();
    let key = ObjectKey::index(Namespace::Tiered, partition, name);
    [format!("{key}\n").as_bytes(), &object[12..object.len() - 4]].concat()
}
