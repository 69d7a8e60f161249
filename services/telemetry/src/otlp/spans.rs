//! Converts a slow request to spans: one for the request, with one child for each stage.

use inspect::latency::{Incident, RequestTrace};
use opentelemetry_proto::tonic::common::v1::any_value::Value;
use opentelemetry_proto::tonic::common::v1::{AnyValue, InstrumentationScope, KeyValue};
use opentelemetry_proto::tonic::resource::v1::Resource;
use opentelemetry_proto::tonic::trace::v1::span::{Link, SpanKind};
use opentelemetry_proto::tonic::trace::v1::status::StatusCode;
use opentelemetry_proto::tonic::trace::v1::{ResourceSpans, ScopeSpans, Span, Status, TracesData};
use protocol::ErrorCode;

const LINKS_MAX: usize = 16;
/// The `sampled` bit of the W3C trace flags.
const SAMPLED: u32 = 1;

/// A span of a producer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct TraceContext {
    trace_id: u128,
    span_id: u64,
}

impl TraceContext {
    /// Parses a `traceparent` (W3C Trace Context, section 3.2). Returns `None` if it is invalid or
    /// not sampled.
    pub(super) fn parse_sampled(header: &[u8]) -> Option<Self> {
        let mut fields = std::str::from_utf8(header).ok()?.split('-');
        let mut hex = |digits: usize| {
            let is_digit = |byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f');
            let field =
                fields.next().filter(|it| it.len() == digits && it.bytes().all(is_digit))?;
            u128::from_str_radix(field, 16).ok()
        };
        let (version, trace_id, span_id, flags) = (hex(2)?, hex(32)?, hex(16)?, hex(2)?);
        // Later versions may append fields.
        let is_valid = version != 0xff && (version != 0 || fields.next().is_none());
        (is_valid && trace_id != 0 && span_id != 0 && flags & u128::from(SAMPLED) != 0)
            .then_some(Self { trace_id, span_id: span_id as u64 })
    }
}

/// The distinct contexts of a batch: the parent, followed by at most [`LINKS_MAX`] links.
#[derive(Debug, Default)]
pub(super) struct Parents(Vec<TraceContext>);

impl Parents {
    pub(super) fn of(contexts: impl Iterator<Item = TraceContext>) -> Self {
        let mut distinct = Vec::new();
        for context in contexts {
            if distinct.len() > LINKS_MAX {
                break;
            }
            if !distinct.contains(&context) {
                distinct.push(context);
            }
        }
        Self(distinct)
    }
}

fn attribute(key: &str, value: Value) -> KeyValue {
    KeyValue {
        key: key.to_owned(),
        value: Some(AnyValue { value: Some(value) }),
        ..KeyValue::default()
    }
}

fn text(key: &str, value: &str) -> KeyValue {
    attribute(key, Value::StringValue(value.to_owned()))
}

/// The `messaging.*` names follow OpenTelemetry's semantic conventions for Kafka.
fn attributes(incident: &Incident, request: &RequestTrace) -> Vec<KeyValue> {
    let mut all = vec![
        text("messaging.system", "kafka"),
        text("messaging.operation.name", &request.api),
        text("messaging.client.id", &request.client_id),
        text("corelog.incident.id", &incident.id),
        attribute("corelog.incident.requests", Value::IntValue(incident.victims.cast_signed())),
        text("corelog.cause", &incident.cause),
    ];
    all.extend(request.causes.first().map(|it| text("corelog.evidence", &it.evidence.text)));
    all.extend(request.topic.as_ref().map(|it| text("messaging.destination.name", it)));
    let partition = request.partition.map(|it| it.to_string());
    all.extend(partition.map(|it| text("messaging.destination.partition.id", &it)));
    all.extend(request.offset.map(|it| attribute("messaging.kafka.offset", Value::IntValue(it))));
    all.extend(request.causes.iter().map(|it| {
        attribute(&format!("corelog.cause_ms.{}", it.cause), Value::DoubleValue(it.duration_ms))
    }));
    all
}

/// Returns the spans of `request`. Without a parent they form a trace of their own.
pub(super) fn of_request(
    incident: &Incident,
    request: &RequestTrace,
    parents: &Parents,
    random: impl Fn() -> u64,
) -> Vec<Span> {
    // An id of all zeros is invalid.
    let new_id = || random().max(1).to_be_bytes().to_vec();
    let parent = parents.0.first();
    let trace_id = parent
        .map_or_else(|| [new_id(), new_id()].concat(), |it| it.trace_id.to_be_bytes().to_vec());
    let (span_id, start_ns) = (new_id(), request.start_unix_us.saturating_mul(1000));
    let (mut spans, mut end_ns) = (Vec::new(), start_ns);
    for stage in &request.stages {
        let start_time_unix_nano = end_ns;
        end_ns = end_ns.saturating_add((stage.duration_ms * 1e6).round() as u64);
        spans.push(Span {
            trace_id: trace_id.clone(),
            span_id: new_id(),
            parent_span_id: span_id.clone(),
            flags: SAMPLED,
            name: stage.stage.clone(),
            kind: SpanKind::Internal.into(),
            start_time_unix_nano,
            end_time_unix_nano: end_ns,
            ..Span::default()
        });
    }
    let links = parents.0.iter().skip(1).map(|it| Link {
        trace_id: it.trace_id.to_be_bytes().to_vec(),
        span_id: it.span_id.to_be_bytes().to_vec(),
        flags: SAMPLED,
        ..Link::default()
    });
    let api = &request.api;
    spans.push(Span {
        trace_id,
        span_id,
        parent_span_id: parent.map(|it| it.span_id.to_be_bytes().to_vec()).unwrap_or_default(),
        flags: SAMPLED,
        name: request.topic.as_ref().map_or_else(|| api.clone(), |topic| format!("{api} {topic}")),
        kind: SpanKind::Server.into(),
        start_time_unix_nano: start_ns,
        end_time_unix_nano: end_ns,
        attributes: attributes(incident, request),
        links: links.collect(),
        status: (request.error_code != 0).then(|| Status {
            message: ErrorCode::from_wire(request.error_code).name().to_owned(),
            code: StatusCode::Error.into(),
        }),
        ..Span::default()
    });
    spans
}

/// Returns the body of an export. `TracesData` is encoded like `ExportTraceServiceRequest`.
pub(super) fn export_request(cluster_id: &str, broker: i32, spans: Vec<Span>) -> TracesData {
    let version = env!("CARGO_PKG_VERSION");
    let attributes = vec![
        text("service.name", "corelog"),
        text("service.version", version),
        text("service.namespace", cluster_id),
        text("service.instance.id", &broker.to_string()),
    ];
    let scope = InstrumentationScope {
        name: "corelog".to_owned(),
        version: version.to_owned(),
        ..InstrumentationScope::default()
    };
    let resource_spans = vec![ResourceSpans {
        resource: Some(Resource { attributes, ..Resource::default() }),
        scope_spans: vec![ScopeSpans { scope: Some(scope), spans, ..ScopeSpans::default() }],
        ..ResourceSpans::default()
    }];
    TracesData { resource_spans }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_valid_sampled_traceparent_is_accepted() {
        let (trace, span) = (format!("{:032x}", 0xabc), format!("{:016x}", 0xdef));
        let parse = |header: String| TraceContext::parse_sampled(header.as_bytes());
        let expected = Some(TraceContext { trace_id: 0xabc, span_id: 0xdef });
        assert_eq!(parse(format!("00-{trace}-{span}-01")), expected);
        assert_eq!(parse(format!("01-{trace}-{span}-03-more")), expected);
        for invalid in [
            format!("00-{trace}-{span}-00"),
            format!("00-{trace}-{span}-01-more"),
            format!("ff-{trace}-{span}-01"),
            format!("00-{trace}-{span}-+1"),
            format!("00-{trace}-{:016x}-01", 0),
            format!("00-{:032x}-{span}-01", 0),
            format!("00-{trace}0-{span}-01"),
            format!("00-{trace}"),
        ] {
            assert_eq!(parse(invalid.clone()), None, "{invalid}");
        }
    }

    #[test]
    fn the_first_context_is_the_parent_and_16_other_ones_are_links() {
        let contexts = (2..100).map(|n| TraceContext { trace_id: 9, span_id: n / 2 });
        let (incident, request) = Default::default();
        let spans = of_request(&incident, &request, &Parents::of(contexts), || 77);
        assert_eq!(spans[0].parent_span_id, 1_u64.to_be_bytes());
        assert_eq!(spans[0].trace_id, 9_u128.to_be_bytes());
        let links: Vec<_> = spans[0].links.iter().map(|link| link.span_id[7]).collect();
        assert_eq!(links, Vec::from_iter(2..=17));
    }
}
