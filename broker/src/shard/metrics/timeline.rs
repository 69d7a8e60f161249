//! When a partition's high watermark passed which offset. Does no I/O; the caller passes in the
//! time.
//!
//! The time lag of a group is the age of its oldest unread record. Reading that record for every
//! group and partition would cost a disk read each, so the age is interpolated between samples of
//! the high watermark.

const POINTS_MAX: usize = 16;

/// The high watermark was `offset` from `first_ms` until `last_ms`.
#[derive(Debug, Clone, Copy)]
struct Point {
    offset: i64,
    first_ms: i64,
    last_ms: i64,
}

/// The samples of one partition. Times are milliseconds since the Unix epoch.
#[derive(Debug, Default)]
pub(crate) struct Timeline {
    /// In ascending order of offsets.
    points: Vec<Point>,
    /// Whether the leader responded to the last lookup.
    pub(crate) is_current: bool,
    /// The last offset that was read because it is older than all samples.
    pub(crate) probed_old: Option<i64>,
    /// The last offset that was read to check for a transaction marker, and whether it is one.
    pub(crate) probed_tail: Option<(i64, bool)>,
}

impl Timeline {
    /// The newest high watermark.
    pub(crate) fn end(&self) -> Option<i64> {
        self.points.last().map(|point| point.offset)
    }

    /// Whether `offset` was appended before the oldest sample.
    pub(crate) fn is_before_samples(&self, offset: i64) -> bool {
        self.points.first().is_some_and(|first| offset < first.offset)
    }

    /// Adds a sample, and drops those that no offset from `oldest_needed` on depends on.
    pub(crate) fn record(&mut self, now_ms: i64, end: i64, oldest_needed: i64) {
        // An unclean leader election can truncate the log.
        self.points.retain(|point| point.offset <= end);
        match self.points.last_mut() {
            Some(last) if last.offset == end => last.last_ms = now_ms,
            _ => self.points.push(Point { offset: end, first_ms: now_ms, last_ms: now_ms }),
        }
        let passed = self.points.partition_point(|point| point.offset <= oldest_needed);
        self.points.drain(..passed.saturating_sub(1));
        while self.points.len() > POINTS_MAX {
            self.remove_least_informative(now_ms);
        }
    }

    /// Adds the timestamp of a record that is older than all samples.
    pub(crate) fn record_old(&mut self, offset: i64, timestamp_ms: i64) {
        if let Some(first) = self.points.first().filter(|first| offset < first.offset) {
            let at_ms = timestamp_ms.min(first.first_ms);
            self.points.insert(0, Point { offset, first_ms: at_ms, last_ms: at_ms });
        }
    }

    /// Removes the inner point that interpolation reproduces best, relative to its age.
    fn remove_least_informative(&mut self, now_ms: i64) {
        let errors = self.points.windows(3).map(|three| {
            let (estimate, point) = (interpolate(three[0], three[2], three[1].offset), three[1]);
            let error = |actual_ms: i64| (estimate - actual_ms as f64).abs();
            let age = now_ms.saturating_sub(point.first_ms).max(1);
            error(point.first_ms).max(error(point.last_ms)) / age as f64
        });
        let least = errors.enumerate().min_by(|a, b| a.1.total_cmp(&b.1));
        self.points.remove(least.map_or(0, |(at, _)| at + 1));
    }

    /// The age of the record at `offset` in seconds; zero if there is nothing to read from there.
    /// Before the oldest sample, the result is a lower bound.
    pub(crate) fn age_seconds(&self, now_ms: i64, offset: i64) -> f64 {
        let at = self.points.partition_point(|point| point.offset <= offset);
        let Some(after) = self.points.get(at) else { return 0.0 };
        if self.probed_tail == Some((offset, true)) && self.end() == Some(offset + 1) {
            return 0.0;
        }
        let appended_ms = match at.checked_sub(1) {
            Some(before) => interpolate(self.points[before], *after, offset),
            None => after.first_ms as f64,
        };
        (now_ms as f64 - appended_ms).max(0.0).round() / 1e3
    }
}

fn interpolate(before: Point, after: Point, offset: i64) -> f64 {
    let part = (offset - before.offset) as f64 / (after.offset - before.offset) as f64;
    before.last_ms as f64 + part * (after.first_ms as f64 - before.last_ms as f64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn idle_time_before_a_record_is_not_lag() {
        let mut timeline = Timeline::default();
        (0..=100).for_each(|step| timeline.record(step * 10_000, 50, 50));
        assert_eq!(timeline.age_seconds(1_000_000, 50), 0.0);
        timeline.record(1_010_000, 150, 50);
        let ages = [50, 100, 150].map(|offset| timeline.age_seconds(1_020_000, offset));
        assert_eq!(ages, [20.0, 15.0, 0.0]);
    }

    #[test]
    fn a_day_of_changing_rates_fits_into_few_points() {
        let (mut timeline, mut ends) = (Timeline::default(), vec![0]);
        for step in 1..=8_640_i64 {
            ends.push(ends[ends.len() - 1] + if step / 2_000 % 2 == 0 { 10 } else { 1_000 });
            timeline.record(step * 10_000, ends[ends.len() - 1], 0);
        }
        assert!(timeline.points.len() <= POINTS_MAX);
        for step in (1..8_640).step_by(97) {
            let (age, actual) = (timeline.age_seconds(86_400_000, ends[step]), (8_640 - step) * 10);
            assert!((age / actual as f64 - 1.0).abs() < 0.05, "{age} s instead of {actual} s");
        }
    }

    #[test]
    fn old_records_markers_and_truncation() {
        let mut timeline = Timeline::default();
        timeline.record(100_000, 100, 0);
        assert_eq!(timeline.age_seconds(101_000, 0), 1.0, "a lower bound");
        timeline.record_old(0, 1_000);
        assert_eq!(timeline.age_seconds(101_000, 0), 100.0);
        timeline.probed_tail = Some((99, true));
        assert_eq!(timeline.age_seconds(101_000, 99), 0.0);
        timeline.record(102_000, 40, 0);
        assert_eq!((timeline.end(), timeline.age_seconds(103_000, 60)), (Some(40), 0.0));
    }
}
