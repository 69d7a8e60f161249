//! Renders a run as one SVG file without scripts: latency by percentile, then throughput and
//! latency over time.

use plotters::style::{RGBColor, WHITE};

use crate::chart::{self, Chart, Line, UNITS_PER_PIXEL, Unit, font};
use crate::recorder::{Point, Stream};
use crate::report::{Outcome, format_count, format_micros};

const WIDTH: u32 = 960;
const HEADER_HEIGHT: u32 = 112;
const CHART_HEIGHT: u32 = 290;

/// Renders the run as an SVG document.
pub(crate) fn draw(outcome: &Outcome) -> String {
    let row = outcome.row();
    let title = format!(
        "corelog bench {}: {} records/s, {:.1} MB/s",
        row.kind,
        format_count(row.records_per_second),
        row.megabytes_per_second
    );
    let streams: Vec<&Stream> = outcome.consumed.iter().chain(&outcome.produced).collect();
    let charts = [
        ("Latency by percentile".to_owned(), percentiles(&streams)),
        ("Throughput in MB/s".to_owned(), throughput(&streams)),
        (format!("Latency over time ({})", outcome.main().name), over_time(outcome.main())),
    ];
    chart::svg((WIDTH, HEADER_HEIGHT + 3 * CHART_HEIGHT), |canvas| {
        canvas.fill(&WHITE)?;
        let at = |y: u32| (24 * UNITS_PER_PIXEL as i32, (y * UNITS_PER_PIXEL) as i32);
        canvas.draw_text(&title, &font(18), at(14))?;
        let conditions = conditions(outcome);
        let warning = font(13).color(&RGBColor(0xb0, 0x00, 0x20));
        let notes = conditions.iter().map(|line| (line, font(13)));
        let notes = notes.chain(row.doubts.iter().take(2).map(|line| (line, warning.clone())));
        for ((line, style), index) in notes.zip(0..) {
            canvas.draw_text(line, &style, at(42 + 17 * index))?;
        }
        let (_, body) = canvas.split_vertically(HEADER_HEIGHT * UNITS_PER_PIXEL);
        for ((title, chart), area) in charts.iter().zip(body.split_evenly((3, 1))) {
            chart.draw(&area.titled(title, font(15))?)?;
        }
        Ok(())
    })
}

fn conditions(outcome: &Outcome) -> Vec<String> {
    let plan = &outcome.plan;
    let protocol = match plan.protocol {
        client::WireProtocol::Kafka => "Kafka protocol",
        client::WireProtocol::Native => "native protocol",
    };
    let mut line = format!("{protocol}; partitions: {}", plan.partitions);
    let mut second = String::new();
    if let Some(produce) = &plan.produce {
        let rate = match produce.rate {
            0 => "full speed".to_owned(),
            rate => format!("{} records/s intended", format_count(rate as f64)),
        };
        line += &format!("; producers: {}; {rate}", produce.producers);
        let acks = if produce.acks < 0 { "all".to_owned() } else { produce.acks.to_string() };
        second = format!(
            "records of {} B, batches of {} B; linger {} ms; acks {acks}; compression {}; keys: {}",
            produce.record_bytes,
            produce.batch_bytes,
            produce.linger.as_millis(),
            produce.compression.name(),
            produce.keys,
        );
    }
    if let Some(consume) = &plan.consume {
        line += &format!("; consumers: {}", consume.consumers);
    }
    vec![line, second]
}

fn percentiles(streams: &[&Stream]) -> Chart {
    let line = |stream: &&Stream| {
        let latency = &stream.latency;
        let at = |quantile| format_micros(latency.value_at_quantile(quantile) as f64 / 1e3);
        let label = format!(
            "{}: p50 {}, p99 {}, p99.9 {}, max {}",
            stream.name,
            at(0.5),
            at(0.99),
            at(0.999),
            at(1.0)
        );
        let points = latency.iter_quantiles(20).map(|step| {
            (step.quantile_iterated_to() * 100.0, step.value_iterated_to() as f64 / 1e6)
        });
        Line { label: Some(label), points: points.collect() }
    };
    let lines = streams.iter().filter(|stream| !stream.latency.is_empty()).map(line);
    Chart { x: Unit::Percentile, y: Unit::Milliseconds, lines: lines.collect() }
}

fn throughput(streams: &[&Stream]) -> Chart {
    let lines = streams.iter().map(|stream| Line {
        label: Some(stream.name.to_owned()),
        points: stream.points.iter().map(|point| (point.at, point.bytes / 1e6)).collect(),
    });
    Chart { x: Unit::Seconds, y: Unit::Number, lines: lines.collect() }
}

fn over_time(stream: &Stream) -> Chart {
    let line = |label: &str, nanos: fn(&Point) -> u64| {
        let with_samples = stream.points.iter().filter(|point| point.max > 0);
        let points = with_samples.map(|point| (point.at, nanos(point) as f64 / 1e6));
        Line { label: Some(label.to_owned()), points: points.collect() }
    };
    let lines = vec![line("p50", |it| it.p50), line("p99", |it| it.p99), line("max", |it| it.max)];
    Chart { x: Unit::Seconds, y: Unit::Milliseconds, lines }
}
