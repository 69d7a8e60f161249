//! Checks that the error table is complete and matches the `kafka-protocol` crate.

use super::*;

#[test]
fn error_codes_are_contiguous_from_minus_one() {
    let numbers: Vec<i16> = ErrorCode::ALL.iter().map(|code| code.code()).collect();
    assert_eq!(numbers, (-1..=136).collect::<Vec<i16>>());
    for &code in ErrorCode::ALL {
        assert_eq!(ErrorCode::new(code.code()), Some(code));
        assert!(code.about().ends_with('.'), "{code}");
    }
    assert_eq!(ErrorCode::new(-2), None);
    assert_eq!(ErrorCode::from_wire(31_000), ErrorCode::UnknownServerError);
}

#[test]
fn names_and_retriability_agree_with_the_oracle() {
    use kafka_protocol::error::ParseResponseErrorCode;
    let mut compared = 0;
    let mut retry_differs = Vec::new();
    for &code in ErrorCode::ALL.iter().filter(|code| code.is_error()) {
        let Some(theirs) = code.code().err() else { continue };
        if let kafka_protocol::ResponseError::Unknown(_) = theirs {
            continue;
        }
        let theirs_name = format!("{theirs:?}").to_lowercase();
        let ours_name = code.name().replace('_', "").to_lowercase();
        assert_eq!(ours_name, theirs_name, "{code}");
        if code.retriable() != theirs.is_retriable() {
            retry_differs.push(code);
        }
        compared += 1;
    }
    assert!(compared > 100, "only {compared} codes were compared");
    // Kafka changed this code's retriability after the version that the oracle was generated from.
    assert_eq!(retry_differs, [ErrorCode::ConcurrentTransactions]);
}

#[test]
fn display_shows_name_and_number() {
    assert_eq!(ErrorCode::NotLeaderOrFollower.to_string(), "NOT_LEADER_OR_FOLLOWER (6)");
    assert_eq!(ErrorCode::default(), ErrorCode::None);
}
