//! Decodes the metrics that a client pushes (KIP-714): OpenTelemetry's `MetricsData` in Protobuf.

use inspect::clients::ClientMetric;
use opentelemetry_proto::tonic::common::v1::{KeyValue, any_value};
use opentelemetry_proto::tonic::metrics::v1::{Metric, MetricsData, metric, number_data_point};
use prost::Message;

/// Bounds the output together with [`NAME_BYTES_MAX`]: each value has a copy of its name.
pub const VALUES_MAX: usize = 4_096;
/// Metrics with longer names are left out.
pub const NAME_BYTES_MAX: usize = 128;

/// Returns the gauges and sums of an uncompressed push whose names start with `org.apache.kafka.`,
/// without that prefix, or `None` if `payload` is not a valid message.
///
/// Values that are not finite and positive are left out: without samples, the Java client sends NaN
/// and librdkafka sends 0. The caller must limit the size of `payload`, because the decoded message
/// can take a hundred times as much memory.
pub fn decode(payload: &[u8]) -> Option<Vec<ClientMetric>> {
    let data = MetricsData::decode(payload).ok()?;
    let scopes = data.resource_metrics.iter().flat_map(|it| &it.scope_metrics);
    Some(scopes.flat_map(|it| &it.metrics).flat_map(values).take(VALUES_MAX).collect())
}

fn values(metric: &Metric) -> impl Iterator<Item = ClientMetric> {
    let points = match &metric.data {
        Some(metric::Data::Gauge(gauge)) => &gauge.data_points[..],
        Some(metric::Data::Sum(sum)) => &sum.data_points[..],
        _ => &[],
    };
    let name = metric.name.strip_prefix("org.apache.kafka.");
    let name = name.filter(|name| name.len() <= NAME_BYTES_MAX);
    points.iter().filter_map(move |point| {
        let value = match point.value? {
            number_data_point::Value::AsDouble(value) => value,
            number_data_point::Value::AsInt(value) => value as f64,
        };
        let name = name.filter(|_| value.is_finite() && value > 0.0)?;
        let broker = match node(&point.attributes) {
            // A bootstrap connection has a negative id. The Java consumer numbers its connection to
            // the group coordinator down from the largest id.
            Some(id @ 0..=0x3fff_ffff) => Some(id as i32),
            Some(_) => return None,
            None => None,
        };
        Some(ClientMetric { name: name.to_owned(), broker, value })
    })
}

/// The node label: `node_id=node-1` from Java, `node.id=1` from librdkafka and `node_id=1` from
/// franz-go. A label that is not a number gives -1.
fn node(attributes: &[KeyValue]) -> Option<i64> {
    let label = attributes.iter().find(|it| it.key == "node_id" || it.key == "node.id")?;
    Some(match label.value.as_ref().and_then(|it| it.value.as_ref()) {
        Some(any_value::Value::IntValue(id)) => *id,
        Some(any_value::Value::StringValue(text)) => {
            text.strip_prefix("node-").unwrap_or(text).parse().unwrap_or(-1)
        }
        _ => -1,
    })
}

#[cfg(test)]
mod tests {
    use opentelemetry_proto::tonic::common::v1::AnyValue;
    use opentelemetry_proto::tonic::metrics::v1::{
        Gauge, NumberDataPoint, ResourceMetrics, ScopeMetrics,
    };
    use proptest::prelude::*;

    use super::*;

    const LATENCY: &str = "org.apache.kafka.producer.node.request.latency.avg";

    fn push(name: &str, points: &[(&str, any_value::Value, f64)]) -> Vec<u8> {
        let points = points.iter().map(|(key, label, value)| NumberDataPoint {
            attributes: vec![KeyValue {
                key: (*key).to_owned(),
                value: Some(AnyValue { value: Some(label.clone()) }),
                ..KeyValue::default()
            }],
            value: Some(number_data_point::Value::AsDouble(*value)),
            ..NumberDataPoint::default()
        });
        let data = Some(metric::Data::Gauge(Gauge { data_points: points.collect() }));
        let metrics = vec![Metric { name: name.to_owned(), data, ..Metric::default() }];
        let scope_metrics = vec![ScopeMetrics { metrics, ..ScopeMetrics::default() }];
        let resource_metrics = vec![ResourceMetrics { scope_metrics, ..Default::default() }];
        MetricsData { resource_metrics }.encode_to_vec()
    }

    fn typical() -> Vec<u8> {
        let text = |text: &str| any_value::Value::StringValue(text.to_owned());
        let points = [
            ("node_id", text("node-1"), 1.5),
            ("node.id", any_value::Value::IntValue(2), 2.5),
            ("node_id", text("3"), 3.5),
            ("other", text("4"), 4.5),
            ("node_id", text("node--1"), 5.5),
            ("node_id", text("node-2147483646"), 6.5),
            ("node_id", text("node-1"), f64::NAN),
            ("node_id", text("node-1"), 0.0),
        ];
        push(LATENCY, &points)
    }

    #[test]
    fn broker_labels_of_all_libraries_are_read_and_empty_values_dropped() {
        let metrics = decode(&typical()).unwrap();
        let values: Vec<_> = metrics.iter().map(|it| (it.broker, it.value)).collect();
        assert_eq!(values, [(Some(1), 1.5), (Some(2), 2.5), (Some(3), 3.5), (None, 4.5)]);
        assert!(metrics.iter().all(|it| it.name == "producer.node.request.latency.avg"));
    }

    #[test]
    fn the_output_is_bounded() {
        let many = vec![("", any_value::Value::IntValue(1), 1.0); VALUES_MAX + 1];
        assert_eq!(decode(&push(LATENCY, &many)).unwrap().len(), VALUES_MAX);
        let long = format!("{LATENCY}{}", "x".repeat(NAME_BYTES_MAX));
        assert_eq!(decode(&push(&long, &many)).unwrap(), []);
    }

    #[test]
    fn every_truncated_push_is_rejected() {
        let whole = typical();
        assert!((1..whole.len()).all(|length| decode(&whole[..length]).is_none()));
    }

    proptest! {
        #[test]
        fn a_damaged_push_is_rejected_or_gives_valid_values(
            changes in prop::collection::vec(any::<(prop::sample::Index, u8)>(), 1..6),
        ) {
            let mut payload = typical();
            for (at, byte) in changes {
                *at.get_mut(&mut payload) = byte;
            }
            for metric in decode(&payload).unwrap_or_default() {
                prop_assert!(metric.value.is_finite() && metric.value > 0.0);
                prop_assert!(metric.broker.is_none_or(|id| id >= 0));
            }
        }
    }
}
