//! Tests that ids are formatted and parsed as in Kafka's tools.

use super::*;

#[test]
fn topic_id_is_formatted_as_in_kafka() {
    // Kafka's reserved Uuid values zero and one, and patterns computed by hand.
    let one = TopicId::new(1u128.to_be_bytes());
    let counting = TopicId::new(std::array::from_fn(|position| position as u8));
    for (id, text) in [
        (TopicId::ZERO, "AAAAAAAAAAAAAAAAAAAAAA"),
        (one, "AAAAAAAAAAAAAAAAAAAAAQ"),
        (counting, "AAECAwQFBgcICQoLDA0ODw"),
        (TopicId::new([0xff; 16]), "_____________________w"),
    ] {
        assert_eq!(id.to_string(), text);
        assert_eq!(text.parse(), Ok(id));
    }
    assert!(TopicId::ZERO.is_zero());
    assert!(!one.is_zero());
}

#[test]
fn invalid_topic_id_strings_are_rejected() {
    let bad =
        ["", "AAAA", "AAAAAAAAAAAAAAAAAAAAAB", "AAAAAAAAAAAAAAAAAAAA+A", "AAAAAAAAAAAAAAAAAAAAAAA"];
    for text in bad {
        assert_eq!(text.parse::<TopicId>(), Err(InvalidTopicId), "{text}");
    }
}

#[test]
fn out_of_range_ids_are_rejected() {
    assert_eq!(PartitionIndex::new(-1), None);
    assert_eq!(PartitionIndex::new(7).map(PartitionIndex::get), Some(7));
    assert_eq!(BrokerId::new(-1), None);
    assert_eq!(BrokerId::new(BrokerId::END), None);
    assert_eq!(BrokerId::new(BrokerId::END - 1).map(BrokerId::get), Some((1 << 30) - 1));
    assert_eq!(ProducerId::new(ProducerId::NONE), None);
}

proptest::proptest! {
    #[test]
    fn topic_id_round_trips_through_text(bytes: [u8; 16]) {
        let id = TopicId::new(bytes);
        proptest::prop_assert_eq!(id.to_string().parse(), Ok(id));
    }
}
