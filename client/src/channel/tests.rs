use protocol::native::fetch::{FetchOutcome, FetchResponse};
use protocol::native::{self, Encoder};
use protocol::{ErrorCode, PartitionIndex, TopicId, TopicPartition};
use runtime::sim::Sim;
use runtime::{BLOCK_BYTES, ListenOptions};

use super::*;

const KAFKA: Framing = Framing::Kafka { bytes_max: 100 };

#[test]
fn response_length_is_bounded_before_reading() {
    // Received bytes and the expected frame size: `None` if not yet known, 0 if rejected.
    let cases: [(&[u8], Option<usize>); 7] = [
        (&[], None),
        (&[0, 0, 0], None),
        (&[0, 0, 0, 4], Some(8)),
        (&[0, 0, 0, 100], Some(104)),
        (&[0, 0, 0, 101], Some(0)),
        (&[0, 0, 0, 3], Some(0)),
        (&[0x80, 0, 0, 0], Some(0)),
    ];
    for (bytes, expected) in cases {
        assert_eq!(KAFKA.frame_bytes(bytes).unwrap_or(Some(0)), expected, "{bytes:?}");
    }
}

#[test]
fn garbage_is_rejected_as_native_frame() {
    let native = Framing::Native { bytes_max: 1 << 20 };
    assert_eq!(native.frame_bytes(&[1; 23]), Ok(None));
    assert!(native.frame_bytes(&[0xff; 24]).is_err());
    assert!(native.correlation(&[7; 64]).is_err());
}

/// Encodes a native fetch response with `batch_bytes` bytes of payload.
fn fetch_response(correlation: u64, batch_bytes: usize) -> Vec<u8> {
    let outcome = FetchOutcome {
        partition: TopicPartition { topic: TopicId::new([7; 16]), index: PartitionIndex::ZERO },
        error: ErrorCode::None,
        high_watermark: 9,
        last_stable_offset: 9,
        log_start_offset: 0,
        leader: -1,
        leader_epoch: -1,
        batch_bytes: batch_bytes as u32,
    };
    let mut encoder = Encoder::new();
    let response = FetchResponse { outcomes: &[outcome], aborted: &[] };
    let mut bytes = response.encode(correlation, &mut encoder).unwrap().to_vec();
    bytes.extend((0..batch_bytes).map(|at| (at * 7 + correlation as usize) as u8));
    bytes
}

#[test]
fn large_response_payloads_are_block_aligned() {
    const ADDRESS: &str = "10.0.0.1:9500";
    let framing = Framing::Native { bytes_max: native::FRAME_BYTES_MAX };
    let sizes = [100, 300_000, 1_000_000, 70_000, 0, 1_000_000, 10];
    let responses: Vec<Vec<u8>> =
        sizes.iter().enumerate().map(|(at, bytes)| fetch_response(at as u64, *bytes)).collect();
    let stream = responses.concat();
    let sim = Sim::new(1);
    let found = sim.run(async |world| {
        let listener = world.listen(ADDRESS.parse().unwrap(), ListenOptions::default());
        let listener = listener.await.unwrap();
        world.spawn(TaskClass::Serve, async move {
            let (_, mut sender) = listener.accept().await.unwrap().split();
            // Writes end at arbitrary positions, including inside frame prefixes.
            for piece in stream.chunks(33_333) {
                sender.send_all(piece).await.unwrap();
            }
        });
        let stream = world.connect(ADDRESS.parse().unwrap()).await.unwrap();
        let (receiver, _sender) = stream.split();
        let mut receiver = Receiver::Plain(receiver);
        let (mut receive_buffer, mut found) = (ReceiveBuffer::new(), Vec::new());
        loop {
            if let Some(frame) = receive_buffer.take(&world, framing).unwrap() {
                found.push(frame);
            } else if receive_buffer.read(&mut receiver).await.unwrap() == 0 {
                assert!(receive_buffer.is_empty());
                break found;
            }
        }
    });
    let found = found.expect("the peer closes the connection");
    assert!(found == responses, "received frames differ from those sent");
    for (frame, bytes) in found.iter().zip(sizes).filter(|(_, bytes)| *bytes >= 300_000) {
        let payload = native::Frame::parse(frame).unwrap().payload();
        assert_eq!((payload.len(), payload.as_ptr().addr() % BLOCK_BYTES), (bytes, 0));
    }
}

#[test]
fn batched_responses_are_read_when_a_later_one_is_awaited() {
    let scenario = |world: World| async move {
        let listener = world.listen("127.0.0.1:0".parse().unwrap(), ListenOptions::default());
        let listener = listener.await.unwrap();
        let address = listener.local_addr().to_string();
        // A request holds only its correlation id, so its echo is a valid response.
        world.spawn(TaskClass::Serve, async move {
            let (mut receiver, mut sender) = listener.accept().await.unwrap().split();
            let mut bytes = [0; 64];
            while let Ok(count @ 1..) = receiver.read(&mut bytes).await {
                sender.send_all(&bytes[..count]).await.unwrap();
            }
        });
        let config = ClusterConfig::default();
        let channel = Channel::connect(&world, &address, KAFKA, &config).await.unwrap();
        channel.read_in_batches();
        let submit = || {
            let encode = |id: i32| Ok(vec![[4i32.to_be_bytes(), id.to_be_bytes()].concat().into()]);
            channel.submit(channel.try_admit().unwrap(), Expect::Response, encode).unwrap()
        };
        let mut context = Context::from_waker(std::task::Waker::noop());
        let mut unawaited = submit();
        world.sleep(Duration::from_millis(50)).await;
        assert!(unawaited.poll(&mut context).is_pending());

        channel.response(&world, submit(), Duration::from_secs(30)).await.unwrap();
        assert!(matches!(unawaited.poll(&mut context), Poll::Ready(Some(_))));
    };
    runtime::block_on(scenario).unwrap();
}
