//! Line charts as SVG, drawn with `plotters`.

use std::ops::Range;

use plotters::coord::Shift;
use plotters::coord::ranged1d::{DefaultFormatting, KeyPointHint, Ranged};
use plotters::coord::types::RangedCoordf64;
use plotters::prelude::*;

use crate::report::format_count;

/// `plotters` rounds coordinates to whole units, so a pixel has several of them.
pub(crate) const UNITS_PER_PIXEL: u32 = 2;

/// The colors of a chart's lines, in order.
pub(crate) const COLORS: [RGBColor; 8] = [
    RGBColor(0x1f, 0x7a, 0xd1),
    RGBColor(0xe0, 0x6c, 0x00),
    RGBColor(0x00, 0x9e, 0x73),
    RGBColor(0xcc, 0x4f, 0xa0),
    RGBColor(0x85, 0x63, 0xd6),
    RGBColor(0xb0, 0x8d, 0x00),
    RGBColor(0x80, 0x88, 0x90),
    RGBColor(0xd6, 0x33, 0x3f),
];

/// A line with at most this many points gets a marker at each point.
const MARKERS_MAX: usize = 24;
/// Points beyond this percentile are left out. They rest on few samples, and 100 has no position.
const PERCENTILE_MAX: f64 = 99.999;
/// Lower latencies, including 0, are drawn at this value, in milliseconds.
const LATENCY_MIN: f64 = 0.001;

pub(crate) type Canvas<'a> = DrawingArea<SVGBackend<'a>, Shift>;
pub(crate) type DrawError = DrawingAreaErrorKind<std::io::Error>;

/// What an axis measures. The unit determines the scale and the labels.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Unit {
    Seconds,
    /// From 0 to 100, with equal width for each additional nine.
    Percentile,
    /// A latency, on a logarithmic scale.
    Milliseconds,
    /// A count or a rate, whose unit is in the chart's title.
    Number,
}

impl Unit {
    /// Converts a value to a position on a linear scale.
    fn position(self, value: f64) -> f64 {
        match self {
            Self::Seconds | Self::Number => value,
            Self::Percentile => -(1.0 - value / 100.0).log10(),
            Self::Milliseconds => value.max(LATENCY_MIN).log10(),
        }
    }

    fn label(self, position: f64) -> String {
        match self {
            Self::Seconds => format!("{} s", format_number(position)),
            Self::Percentile => format!("p{}", rounded(100.0 - 100.0 / 10f64.powf(position), 3)),
            Self::Milliseconds if position >= 3.0 => {
                format!("{} s", format_number(10f64.powf(position - 3.0)))
            }
            Self::Milliseconds => format!("{} ms", format_number(10f64.powf(position))),
            Self::Number if position >= 1e6 => format!("{}M", format_number(position / 1e6)),
            Self::Number => format_number(position),
        }
    }

    /// Returns an axis that covers `positions`, which must be finite.
    fn axis(self, positions: impl Iterator<Item = f64>) -> Axis {
        let extremes = positions.map(|it| (it, it)).reduce(|a, b| (a.0.min(b.0), a.1.max(b.1)));
        let (low, high) = extremes.unwrap_or((0.0, 0.0));
        let linear = |end: f64| Axis {
            range: 0.0..end,
            ticks: RangedCoordf64::from(0.0..end).key_points(7),
        };
        match self {
            Self::Seconds => linear(high.max(1.0)),
            Self::Number => linear(if high < 0.001 { 1.0 } else { high * 1.15 }),
            Self::Percentile => {
                // A rounding error must not add a nine.
                let end = (high - 1e-6).ceil().max(1.0);
                let nines = (1..=end as i32).map(f64::from);
                Axis { range: 0.0..end, ticks: [2f64.log10()].into_iter().chain(nines).collect() }
            }
            Self::Milliseconds => {
                let factors: &[f64] = if high - low > 2.0 { &[1.0] } else { &[1.0, 2.0, 5.0] };
                let all = (low.floor() as i32 - 1..=high.ceil() as i32 + 1).flat_map(|decade| {
                    factors.iter().map(move |factor| f64::from(decade) + factor.log10())
                });
                let mut ticks: Vec<f64> = all.collect();
                let start = ticks.iter().copied().rfind(|tick| *tick < low).unwrap_or(low);
                let end = ticks.iter().copied().find(|tick| *tick > high).unwrap_or(high);
                ticks.retain(|tick| (start..=end).contains(tick));
                Axis { range: start..end, ticks }
            }
        }
    }
}

/// A linear axis with given ticks. `WithKeyPoints` of `plotters` cannot label a range of floats.
struct Axis {
    range: Range<f64>,
    ticks: Vec<f64>,
}

impl Ranged for Axis {
    type FormatOption = DefaultFormatting;
    type ValueType = f64;

    fn map(&self, value: &f64, limit: (i32, i32)) -> i32 {
        RangedCoordf64::from(self.range()).map(value, limit)
    }

    fn key_points<Hint: KeyPointHint>(&self, hint: Hint) -> Vec<f64> {
        if hint.weight().allow_light_points() { Vec::new() } else { self.ticks.clone() }
    }

    fn range(&self) -> Range<f64> {
        self.range.clone()
    }
}

/// One line of a chart.
pub(crate) struct Line {
    /// The line's entry in the legend. A chart without labels has no legend.
    pub(crate) label: Option<String>,
    /// Finite values that are not negative, in the units of the chart's axes.
    pub(crate) points: Vec<(f64, f64)>,
}

/// Lines over common axes. The n-th line has the n-th of [`COLORS`].
pub(crate) struct Chart {
    pub(crate) x: Unit,
    pub(crate) y: Unit,
    pub(crate) lines: Vec<Line>,
}

impl Chart {
    fn positions(&self, line: &Line) -> impl Iterator<Item = (f64, f64)> {
        let shown =
            line.points.iter().filter(|it| self.x != Unit::Percentile || it.0 <= PERCENTILE_MAX);
        shown.map(|&(x, y)| (self.x.position(x), self.y.position(y)))
    }

    pub(crate) fn draw(&self, canvas: &Canvas<'_>) -> Result<(), DrawError> {
        let all = || self.lines.iter().flat_map(|line| self.positions(line));
        let mut chart = ChartBuilder::on(canvas)
            .margin_top(10 * UNITS_PER_PIXEL)
            .margin_right(28 * UNITS_PER_PIXEL)
            .x_label_area_size(26 * UNITS_PER_PIXEL)
            .y_label_area_size(66 * UNITS_PER_PIXEL)
            .build_cartesian_2d(
                self.x.axis(all().map(|point| point.0)),
                self.y.axis(all().map(|point| point.1)),
            )?;
        let grid = RGBColor(0xdd, 0xe1, 0xe6).stroke_width(UNITS_PER_PIXEL);
        chart
            .configure_mesh()
            .bold_line_style(grid)
            .axis_style(TRANSPARENT)
            .set_all_tick_mark_size(4 * UNITS_PER_PIXEL)
            .label_style(font(12))
            .x_label_formatter(&|position| self.x.label(*position))
            .y_label_formatter(&|position| self.y.label(*position))
            .draw()?;
        for (line, color) in self.lines.iter().zip(COLORS) {
            let points = || self.positions(line);
            let stroke = color.stroke_width(2 * UNITS_PER_PIXEL);
            let series = chart.draw_series(LineSeries::new(points(), stroke))?;
            if let Some(label) = &line.label {
                series.label(label).legend(move |(x, y)| {
                    PathElement::new([(x, y), (x + 20 * UNITS_PER_PIXEL as i32, y)], stroke)
                });
            }
            if self.x == Unit::Seconds && line.points.len() <= MARKERS_MAX {
                let marker = |point| Circle::new(point, 3 * UNITS_PER_PIXEL, color.filled());
                chart.draw_series(points().map(marker))?;
            }
        }
        if self.lines.iter().any(|line| line.label.is_some()) {
            let corner = match self.x {
                Unit::Percentile => SeriesLabelPosition::LowerRight,
                _ => SeriesLabelPosition::UpperLeft,
            };
            chart
                .configure_series_labels()
                .position(corner)
                .legend_area_size(28 * UNITS_PER_PIXEL)
                .background_style(WHITE.mix(0.8))
                .label_font(font(13))
                .draw()?;
        }
        Ok(())
    }
}

/// Returns a font of about `pixels` pixels.
pub(crate) fn font(pixels: u32) -> TextStyle<'static> {
    // The SVG backend divides font sizes by 1.24.
    let size = f64::from(pixels * UNITS_PER_PIXEL) * 1.25;
    ("sans-serif", size).into_font().color(&RGBColor(0x33, 0x39, 0x40))
}

/// Returns an SVG document of `width` by `height` pixels with what `draw` puts on its canvas.
pub(crate) fn svg(
    (width, height): (u32, u32),
    draw: impl FnOnce(&Canvas<'_>) -> Result<(), DrawError>,
) -> String {
    let units = (width * UNITS_PER_PIXEL, height * UNITS_PER_PIXEL);
    let mut document = String::new();
    {
        let canvas = SVGBackend::with_string(&mut document, units).into_drawing_area();
        draw(&canvas).and_then(|()| canvas.present()).expect("drawing into a string does no I/O");
    }
    let size = |(width, height)| format!(r#"width="{width}" height="{height}""#);
    document.replacen(&size(units), &size((width, height)), 1)
}

/// Formats a number with three significant digits, or all digits of its integer part.
pub(crate) fn format_number(number: f64) -> String {
    match number.abs() {
        100.0.. => format_count(number),
        10.0.. => rounded(number, 1).to_string(),
        1.0.. => rounded(number, 2).to_string(),
        _ => rounded(number, 3).to_string(),
    }
}

fn rounded(number: f64, decimals: i32) -> f64 {
    let factor = 10f64.powi(decimals);
    // Adding zero turns -0 into 0.
    (number * factor).round() / factor + 0.0
}

#[cfg(test)]
mod tests {
    use super::*;

    fn labels(unit: Unit, values: &[f64]) -> String {
        let axis = unit.axis(values.iter().map(|value| unit.position(*value)));
        let inside = |value: &f64| (axis.range.start..=axis.range.end).contains(value);
        assert!(values.iter().all(|value| inside(&unit.position(*value))), "{:?}", axis.range);
        axis.ticks.iter().map(|tick| unit.label(*tick)).collect::<Vec<_>>().join("|")
    }

    #[test]
    fn axes_cover_their_values_with_round_labels() {
        assert_eq!(labels(Unit::Percentile, &[0.0, 99.8]), "p50|p90|p99|p99.9");
        assert_eq!(labels(Unit::Percentile, &[99.998]), "p50|p90|p99|p99.9|p99.99|p99.999");
        assert_eq!(labels(Unit::Milliseconds, &[0.7, 4.0]), "0.5 ms|1 ms|2 ms|5 ms");
        assert_eq!(labels(Unit::Milliseconds, &[2.0, 2.0]), "1 ms|2 ms|5 ms");
        assert_eq!(labels(Unit::Milliseconds, &[3.0, 900.0]), "1 ms|10 ms|100 ms|1 s");
        assert_eq!(labels(Unit::Number, &[2e6]), "0|500,000|1M|1.5M|2M");
        assert_eq!(labels(Unit::Number, &[0.0]), "0|0.2|0.4|0.6|0.8|1");
        assert_eq!(labels(Unit::Seconds, &[10.0, 30.0]), "0 s|5 s|10 s|15 s|20 s|25 s|30 s");
    }
}
