//! Sources that change in ways that their mirrors cannot follow.

use super::*;

#[test]
fn a_diverged_mirror_of_a_compacted_source_is_copied_again_although_it_does_not_compact() {
    play(&[("cleanup.policy", "compact")], async |old, new| {
        new.set("cleanup.policy", "delete").await;
        let write = async {
            old.write(10..20).await;
            new.until_caught_up().await;
        };
        old.lose_in_election(write, 30..50).await;
        new.check_stop(PartitionState::Diverged, 0..20, 0).await;
        new.check_equal(old).await;
    });
}

#[test]
fn a_partition_that_a_promotion_by_name_lacks_is_reported() {
    play(&[], async |old, new| {
        create_topic(&old.cluster, "other", 1, &[]).await;
        new.world.sleep(10 * SECOND).await;
        new.set_cut(old, true);
        old.admin.create_partitions("t", 2).await.unwrap();
        let (topics, timeout) = (vec!["t".into()], 30 * SECOND);
        let options = PromotionOptions { topics, force: true, quiet_period: SECOND, timeout };
        new.admin.promote(NAME, &options, |_| {}).await.unwrap();
        new.set_cut(old, false);
        new.world.sleep(60 * SECOND).await;
        let obstacles = new.admin.link(NAME, &[]).await.unwrap().obstacles;
        let reasons = Vec::from_iter(obstacles.iter().map(|it| it.reason.as_str()));
        assert_eq!(reasons, ["The promotion lacks t:1 and any later partitions."]);
    });
}
