use super::*;
use crate::workload::plan::tests::plan;
use crate::workload::{Driver, SECOND};

/// A share of a 25 s run in which every slice has `records` records with the same latency.
fn share(share: &str, records: u64, latency: Micros) -> RunResult {
    let timeline =
        Timeline { measure: Some(SECOND), end: Some(26 * SECOND), ..Timeline::default() };
    let mut result = RunResult::new(&plan(&[], Driver::default(), share), &timeline);
    let mut slice = Slice::default();
    slice.counts = Counts { published: records, consumed: records - 1, ..Counts::default() };
    for (kind, _) in LATENCIES {
        slice.record(kind, latency, records);
    }
    result.raw.slices = vec![slice.encode(); 5];
    result.raw.usage = vec![Usage { generator_cores: 0.5, ..Usage::default() }; 3];
    // Merging reads the results from their JSON.
    serde_json::from_str(&result.to_json().unwrap().to_string()).unwrap()
}

#[test]
fn arrays_have_only_complete_intervals_and_omb_units() {
    let json = share("1/1", 100, 1_500).to_json().unwrap();
    assert_eq!(json["publishRate"], json!([10.0, 10.0]));
    assert_eq!(json["backlog"], json!([2, 3]), "the backlog includes the warm-up");
    assert_eq!(json["publishLatency99pct"], json!([1.5, 1.5]));
    assert_eq!(json["aggregatedPublishDelayLatency50pct"], json!(1_500));
    assert_eq!(json["aggregatedEndToEndLatencyQuantiles"]["100.0"], json!(1.5));
    assert_eq!(json["aggregatedPublishRate"], json!(12.0), "three slices in 25 s");
    assert_eq!(json["generatorCpuSeconds"], json!(12.5));
    assert_eq!((&json["brokerCpuSeconds"], &json["warnings"]), (&Value::Null, &json!([])));
}

#[test]
fn merging_adds_histograms_instead_of_averaging_percentiles() {
    let shares = vec![share("2/2", 20, 2_000), share("1/2", 980, 1_000)];
    let json = RunResult::merge(shares).unwrap().to_json().unwrap();
    assert_eq!(json["publishRate"], json!([100.0, 100.0]));
    assert_eq!(json["aggregatedPublishLatency95pct"], json!(1.0));
    assert_eq!(json["aggregatedPublishLatency99pct"], json!(2.0));
    assert_eq!(json["generatorCpuCores"], json!([1.0, 1.0]));
    assert_eq!(json["warnings"], json!([]));
}

#[test]
fn merging_needs_every_share_of_one_run_once() {
    let [first, second] = ["1/2", "2/2"].map(|it| share(it, 10, 10));
    let other_run = RunResult { run_id: "other".to_owned(), ..second };
    let error = |results: &[&RunResult]| {
        RunResult::merge(results.iter().copied().cloned().collect()).unwrap_err()
    };
    assert!(error(&[&first]).contains("hold shares [1]"));
    assert!(error(&[&first, &first]).contains("hold shares [1, 1]"));
    assert!(error(&[&first, &other_run]).contains("different runs"));
}

#[test]
fn an_invalid_histogram_is_an_error() {
    let mut json = share("1/1", 10, 10).to_json().unwrap();
    json["raw"]["slices"][1]["histograms"][0] = json!("HISTEw==");
    let result: RunResult = serde_json::from_value(json).unwrap();
    assert!(result.to_json().unwrap_err().contains("invalid histogram"));
}
