use serde_json::{Value, json};

use super::*;

fn page(results: &[Value]) -> Result<String, ReportError> {
    let parse = |(result, n): (&Value, u32)| {
        ResultFile::parse(&format!("{n}.json"), result.to_string().as_bytes())
    };
    render("title", &results.iter().zip(1..).map(parse).collect::<Result<Vec<_>, _>>()?)
}

/// A result with only the fields that OMB writes.
fn omb_result() -> Value {
    json!({
        "workload": "small", "driver": "Kafka", "messageSize": 1000, "partitions": 16,
        "publishRate": [1000.0, 3000.0], "consumeRate": [900.0, 3100.0], "backlog": [1000, -1],
        "publishErrorRate": [0.0, 0.0], "publishLatency99pct": [4.0, 0.0],
        "aggregatedPublishLatency99pct": 4.0, "aggregatedEndToEndLatency99pct": 0.0,
        "aggregatedPublishLatencyQuantiles": {"9.5": 1.0, "50.0": 2.0, "99.0": 4.0, "100.0": 9.0},
    })
}

fn with(mut result: Value, fields: &Value) -> Value {
    result.as_object_mut().unwrap().extend(fields.as_object().unwrap().clone());
    result
}

/// Returns the points of each line in the chart with this title.
fn lines(page: &str, title: &str) -> Vec<Vec<(i32, i32)>> {
    let figure = page.split(&format!("<figcaption>{title}<")).nth(1).unwrap();
    let figure = figure.split("</figure>").next().unwrap();
    let point = |text: &str| {
        let (x, y) = text.split_once(',').unwrap();
        (x.parse().unwrap(), y.parse().unwrap())
    };
    let lines = figure.split("points=\"").skip(1).map(|rest| rest.split('"').next().unwrap());
    lines.map(|line| line.split_whitespace().map(point).collect()).collect()
}

#[test]
fn result_of_omb_shows_only_what_it_has() {
    let page = page(&[omb_result()]).unwrap();
    assert!(page.contains("Kafka</span><td>2,000<td>2<td>2,000<td>4\n"), "{page}");
    assert!(page.contains("partitionsPerTopic<td>16"), "{page}");
    for absent in ["Broker CPU", "End-to-end latency, ms", "class=\"warning\"", "NaN"] {
        assert!(!page.contains(absent), "{absent}");
    }
    assert_eq!(lines(&page, "Publish latency, p99")[0].len(), 1, "0 means no samples");
    let curve = &lines(&page, "Publish latency by percentile")[0];
    assert_eq!(curve.len(), 3);
    assert!(curve.is_sorted_by(|a, b| a.0 < b.0 && a.1 > b.1), "rises to the right: {curve:?}");
}

#[test]
fn a_publish_latency_that_omits_a_stall_has_a_warning() {
    let page = |ms: f64| {
        let fields = json!({"aggregatedScheduledPublishLatency99pct": ms});
        page(&[with(omb_result(), &fields)]).unwrap()
    };
    assert!(page(1_900.0).contains("From the scheduled time, its p99 is 1,900 ms."));
    assert!(!page(9.0).contains("class=\"warning\""));
}

#[test]
fn results_of_one_workload_share_a_section() {
    let measured = |cores: f64, acks: &str| {
        let fields = json!({
            "brokerCpuCores": [cores, null, cores], "brokerMemoryBytes": [1 << 20, 3 << 20],
            "settings": {"producer": {"acks": acks, "linger.ms": "1"}},
            "machines": [{"cpuModel": "EPYC", "cpus": 2, "memoryBytes": 1u64 << 31}],
        });
        with(omb_result(), &fields)
    };
    let other = with(omb_result(), &json!({"workload": "large", "label": "mine"}));
    let page = page(&[measured(0.5, "all"), other, measured(2.0, "1")]).unwrap();
    assert_eq!(page.matches("<section").count(), 2);
    for expected in [
        "Kafka (1.json)</span>",
        "Kafka (3.json)</span>",
        ">mine</span>",
        "<td>2<small>4.00×</small><td>3<small>1.00×</small>",
        "<tr class=\"differs\"><th scope=\"row\">acks<td>all<td>1\n",
        "<tr><th scope=\"row\">linger.ms<td>1<td>1\n",
        "EPYC, 2 CPUs, 2 GiB",
    ] {
        assert!(page.contains(expected), "{expected} in {page}");
    }
    let [low, high] = &lines(&page, "Broker CPU, cores")[..] else { unreachable!("two lines") };
    assert!(low.len() == 2 && low[0].0 == high[0].0 && low[0].1 > high[0].1, "{low:?} {high:?}");
}

#[test]
fn failures_and_incomplete_results_are_flagged() {
    let fields = json!({
        "publishRate": [], "publishErrorRate": [2.0], "lostRecords": 1200, "failedCommits": 0,
        "error": "interrupted", "warnings": ["busy"], "shares": 3, "machines": [{}],
    });
    let page = page(&[with(omb_result(), &fields)]).unwrap();
    let expected =
        ["interrupted", "busy", "received: 1,200", "Some records", "1 of the run", "shorter than"];
    for text in expected {
        assert!(page.contains(text), "{text}");
    }
    assert_eq!(page.matches("class=\"warning\"").count(), expected.len());
}

#[test]
fn strings_cannot_add_markup() {
    let text = "</title></style><hostile a='1' b=\"2\">&\u{0}";
    let result = json!({
        "publishRate": [1], "workload": text, "label": text, "driver": text, "version": text,
        "error": text, "warnings": [text, "x".repeat(100_000)], "bootstrap": [text],
        "brokers": {text: text}, "machines": [{"hostname": text, "cpus": text}],
        "settings": {"topic": {text: text}, "replicationFactor": text},
    });
    let parse = |result: Value| ResultFile::parse(text, result.to_string().as_bytes()).unwrap();
    let page = render(text, &[result.clone(), result, omb_result()].map(parse)).unwrap();
    assert!(page.contains("&lt;hostile a=&#39;1&#39; b=&quot;2&quot;&gt;&amp; "), "{page}");
    for absent in ["<hostile", "\u{0}", &"x".repeat(TEXT_CHARS_MAX + 1), "<script", "src="] {
        assert!(!page.contains(absent), "{absent}");
    }
}

#[test]
fn extreme_numbers_give_finite_charts() {
    for number in [0.0, -1e300, 5e-324, 1e-9, 0.001, 1e15] {
        let mut result = json!({"sampleRateMillis": number, "startTimeMs": number});
        for field in ["durationSeconds", "brokerCpuSeconds", "messageSize"] {
            result[field] = json!(number);
        }
        for (_, field, x, ..) in CHARTS {
            result[field] = match x {
                Unit::Percentile => json!({"0": number, "99.999": number, "100": number}),
                _ => json!([number, number]),
            };
        }
        for page in [page(&[result.clone()]), page(&[result, omb_result()])] {
            let page = page.unwrap();
            assert!(!page.contains("NaN") && !page.contains("inf"), "{number}");
        }
    }
}

#[test]
fn invalid_files_are_named_with_their_fault() {
    let error = |bytes: &[u8]| ResultFile::parse("a.json", bytes).unwrap_err().to_string();
    assert!(error(b"name: x").starts_with("a.json: not a JSON file: "));
    assert!(error(&[b'['; 100_000]).starts_with("a.json: not a JSON file: "));
    assert!(error(b"{\"kind\": \"produce\"}").starts_with("a.json: no publishRate field"));
    for (fields, expected) in [
        (json!({"backlog": 5}), "1.json: backlog must be an array of numbers"),
        (json!({"publishRate": [1e300]}), "1.json: publishRate must be an array of numbers"),
        (json!({"messageSize": "1k"}), "1.json: messageSize must be a number"),
        (json!({"aggregatedPublishLatencyQuantiles": {"NaN": 1}}), "from percentiles to numbers"),
    ] {
        let error = page(&[with(omb_result(), &fields)]).unwrap_err().to_string();
        assert!(error.contains(expected), "{error}");
    }
    let error = page(&vec![omb_result(); 9]).unwrap_err().to_string();
    assert_eq!(error, "the workload \"small\" has 9 results; a report compares at most 8");
}
