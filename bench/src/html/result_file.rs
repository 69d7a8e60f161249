//! Reads a result file of `corelog bench run` or of the OpenMessaging Benchmark (OMB).
//!
//! Only `publishRate` is required, because OMB's versions and forks write different fields.

use serde_json::{Map, Value};

use super::ReportError;

/// Larger numbers are rejected, which keeps all sums and chart ranges finite.
const NUMBER_MAX: f64 = 1e15;
/// OMB's interval, which its files do not state.
const DEFAULT_INTERVAL_SECONDS: f64 = 10.0;

/// The contents of one result file.
#[derive(Debug)]
pub struct ResultFile {
    name: String,
    fields: Map<String, Value>,
}

impl ResultFile {
    /// Parses the JSON in `bytes`. `name` identifies the file in errors and on the page.
    ///
    /// # Errors
    /// The bytes are not one JSON object with a `publishRate` field.
    pub fn parse(name: &str, bytes: &[u8]) -> Result<Self, ReportError> {
        let file = name.to_owned();
        match serde_json::from_slice(bytes) {
            Ok(Value::Object(fields)) if fields.contains_key("publishRate") => {
                Ok(Self { name: file, fields })
            }
            Ok(_) => Err(ReportError::NotAResult { file }),
            Err(error) => Err(ReportError::Json { file, error }),
        }
    }

    pub(super) fn name(&self) -> &str {
        &self.name
    }

    /// Returns a field unless it is missing or null.
    pub(super) fn get(&self, field: &str) -> Option<&Value> {
        self.fields.get(field).filter(|value| !value.is_null())
    }

    pub(super) fn text(&self, field: &str) -> Option<&str> {
        self.get(field)?.as_str().filter(|text| !text.is_empty())
    }

    /// Returns the elements of an array, or none if the field is anything else.
    pub(super) fn list(&self, field: &str) -> &[Value] {
        self.get(field).and_then(Value::as_array).map_or(&[], Vec::as_slice)
    }

    pub(super) fn number(&self, field: &str) -> Result<Option<f64>, ReportError> {
        let number = |value| bounded(value).ok_or_else(|| self.invalid(field, "a number"));
        self.get(field).map(number).transpose()
    }

    /// Returns the end of each interval, in seconds, and its value. Null values are skipped.
    pub(super) fn series(&self, field: &str) -> Result<Vec<(f64, f64)>, ReportError> {
        let Some(values) = self.get(field) else { return Ok(Vec::new()) };
        let millis = self.number("sampleRateMillis")?;
        let interval = millis.map_or(DEFAULT_INTERVAL_SECONDS, |millis| millis / 1e3);
        let points = values.as_array().and_then(|values| {
            let measured = values.iter().zip(1u32..).filter(|(value, _)| !value.is_null());
            measured.map(|(value, n)| Some((f64::from(n) * interval, bounded(value)?))).collect()
        });
        points.ok_or_else(|| self.invalid(field, "an array of numbers"))
    }

    pub(super) fn mean(&self, field: &str) -> Result<Option<f64>, ReportError> {
        let series = self.series(field)?;
        let sum = series.iter().map(|point| point.1).reduce(|a, b| a + b);
        Ok(sum.map(|sum| sum / series.len() as f64))
    }

    pub(super) fn peak(&self, field: &str) -> Result<Option<f64>, ReportError> {
        Ok(self.series(field)?.into_iter().map(|point| point.1).reduce(f64::max))
    }

    /// Returns percentiles in ascending order, each with its value.
    pub(super) fn percentiles(&self, field: &str) -> Result<Vec<(f64, f64)>, ReportError> {
        let Some(values) = self.get(field) else { return Ok(Vec::new()) };
        let point = |(key, value): (&String, &Value)| {
            let percentile = key.parse().ok().filter(|it| (0.0..=100.0).contains(it))?;
            Some((percentile, bounded(value)?))
        };
        let points: Option<Vec<(f64, f64)>> =
            values.as_object().and_then(|values| values.iter().map(point).collect());
        let mut points =
            points.ok_or_else(|| self.invalid(field, "a map from percentiles to numbers"))?;
        points.sort_by(|a, b| a.0.total_cmp(&b.0));
        Ok(points)
    }

    fn invalid(&self, field: &str, expected: &'static str) -> ReportError {
        ReportError::Field { file: self.name.clone(), field: field.to_owned(), expected }
    }
}

/// Negative numbers become 0: OMB reads its counters one by one, so a backlog can be negative.
fn bounded(value: &Value) -> Option<f64> {
    value.as_f64().filter(|number| *number <= NUMBER_MAX).map(|number| number.max(0.0))
}
