//! Tests the range and overflow behavior of epochs.

use super::*;

#[test]
fn epochs_are_non_negative_and_do_not_wrap() {
    assert_eq!(LeaderEpoch::new(-1), None);
    assert_eq!(LeaderEpoch::ZERO.next().map(LeaderEpoch::get), Some(1));
    assert_eq!(LeaderEpoch::new(i32::MAX).and_then(LeaderEpoch::next), None);
    assert_eq!(ProducerEpoch::new(-1), None);
    assert_eq!(ProducerEpoch::ZERO.next().map(ProducerEpoch::get), Some(1));
    assert_eq!(ProducerEpoch::new(i16::MAX - 1).and_then(ProducerEpoch::next), None);
}
