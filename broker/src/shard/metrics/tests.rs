use super::*;

#[test]
fn exposition_declares_each_counter_once_with_a_sample_per_shard() {
    let shards = [ShardMetrics::new(ShardId(0)), ShardMetrics::new(ShardId(1))];
    shards[0].add(Count::ProduceRecords, 7);
    shards[1].add(Count::ProduceRecords, 5);
    shards[1].time(Stage::ProduceTotal, Duration::from_millis(2));
    let gauges = Gauges(vec![("corelog_partitions", "Partitions owned.", 3.0)]);
    let snapshots = shards.each_ref().map(|shard| shard.snapshot(gauges.clone()));

    let page = exposition(&snapshots);
    for (name, _) in COUNTERS {
        assert_eq!(page.matches(&format!("# TYPE {name} counter")).count(), 1, "{name}");
    }
    assert!(page.contains("corelog_produce_records_total{shard=\"0\"} 7\n"), "{page}");
    assert!(page.contains("corelog_produce_records_total{shard=\"1\"} 5\n"), "{page}");
    assert!(page.contains("corelog_partitions{shard=\"1\"} 3\n"), "{page}");
}

#[test]
fn stages_are_exposed_as_cumulative_histograms() {
    let shards = [ShardMetrics::new(ShardId(0)), ShardMetrics::new(ShardId(1))];
    for (shard, millis) in [(0, 2), (1, 2), (1, 40), (1, 70_000)] {
        shards[shard].time(Stage::ProduceTotal, Duration::from_millis(millis));
    }
    let page = exposition(&shards.each_ref().map(|shard| shard.snapshot(Gauges::default())));
    let count = |suffix: &str| {
        let start = format!("corelog_request_stage_seconds{suffix}");
        let line = page.lines().find_map(|line| line.strip_prefix(start.as_str()));
        line.and_then(|count| count.trim().parse::<u64>().ok())
    };
    let bucket =
        |le: &str| count(&format!("_bucket{{api=\"produce\",stage=\"total\",le=\"{le}\"}}"));
    assert_eq!(
        ["0.001", "0.0025", "0.025", "0.05", "30", "+Inf"].map(bucket),
        [0, 2, 2, 3, 3, 4].map(Some)
    );
    assert_eq!(count("_count{api=\"produce\",stage=\"total\"}"), Some(4));
    let text_of = |nanos: u64| (nanos as f64 / 1e9).to_string();
    assert!(
        BUCKETS.iter().all(|(nanos, text)| text_of(*nanos) == *text),
        "a bucket label does not match its bound"
    );
}
