use std::net::TcpListener;

use super::*;

fn peer() -> Peer {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    Peer::new(TcpStream::connect(listener.local_addr().unwrap()).unwrap())
}

/// Simulates a completed receive.
fn receive(peer: &mut Peer, bytes: &[u8]) {
    peer.spare_capacity()[..bytes.len()].copy_from_slice(bytes);
    peer.received(bytes.len());
}

fn frame(peer: &Peer) -> std::ops::Range<usize> {
    let NextFrame::Frame(frame) = peer.next_frame() else { panic!("no whole frame") };
    frame
}

#[test]
fn frames_are_reassembled_across_reads() {
    let bytes = [&[0, 0, 0, 3], &b"abc"[..], &[0, 0, 0, 2], b"de"].concat();
    for cut in 0..bytes.len() {
        let mut peer = peer();
        let mut frames = Vec::new();
        for part in [&bytes[..cut], &bytes[cut..]] {
            receive(&mut peer, part);
            while let NextFrame::Frame(frame) = peer.next_frame() {
                frames.push(peer.buffers(&frame).0.to_vec());
                peer.handled(&frame, None);
            }
        }
        assert_eq!(frames, [b"abc".to_vec(), b"de".to_vec()], "cut at {cut}");
    }
}

#[test]
fn oversized_frame_is_detected_from_its_length_prefix() {
    let mut peer = peer();
    receive(&mut peer, &u32::MAX.to_be_bytes());
    assert!(matches!(peer.next_frame(), NextFrame::TooLarge));
}

#[test]
fn responses_are_sent_in_order_after_their_writes_complete() {
    let mut peer = peer();
    receive(&mut peer, &[&[0, 0, 0, 1, b'x'][..]; 4].concat());
    for (response, write) in [(b'1', Some(0)), (b'2', Some(1)), (b'3', None), (b'4', Some(1))] {
        let frame = frame(&peer);
        peer.buffers(&frame).1.push(response);
        peer.handled(&frame, write);
    }
    assert_eq!(peer.start_sending(), None);
    peer.release(|write| write == 0);
    assert_eq!(peer.start_sending(), Some(&b"1"[..]));
    peer.release(|_| true);
    // One send at a time.
    assert_eq!(peer.start_sending(), None);
    assert_eq!(peer.sent(1), None);
    assert_eq!(peer.start_sending(), Some(&b"234"[..]));
    assert_eq!(peer.sent(2), Some(&b"4"[..]));
    assert_eq!(peer.sent(1), None);
    assert_eq!(peer.start_sending(), None);
}
