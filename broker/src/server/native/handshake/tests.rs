//! Tests of the handshake's version and cluster id checks.

use super::*;

fn code(hello: &handshake::HandshakeRequest<'_>) -> Option<ErrorCode> {
    match check(hello, "home") {
        Ok(version) => {
            assert_eq!(version, VERSION);
            None
        }
        Err(NativeError::Rejected(api_error)) => Some(api_error.code),
        Err(NativeError::Frame(error)) => panic!("{error}"),
    }
}

#[test]
fn handshake_requires_common_version_and_matching_cluster() {
    let of = |version_min, version_max, cluster_id| handshake::HandshakeRequest {
        version_min,
        version_max,
        cluster_id,
        ..handshake::HandshakeRequest::default()
    };
    assert_eq!(code(&of(0, 9, None)), None);
    assert_eq!(code(&of(1, 1, Some("home"))), None);
    assert_eq!(code(&of(2, 9, Some("home"))), Some(ErrorCode::UnsupportedVersion));
    assert_eq!(code(&of(0, 0, None)), Some(ErrorCode::UnsupportedVersion));
    assert_eq!(code(&of(1, 1, Some("away"))), Some(ErrorCode::InconsistentClusterId));
    assert_eq!(code(&of(1, 1, Some(""))), Some(ErrorCode::InconsistentClusterId));
}

#[test]
fn lane_number_saturates_at_wire_maximum() {
    assert_eq!((lane(3), lane(1 << 20)), (3, u16::MAX));
}
