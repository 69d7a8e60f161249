//! Keeps the recent samples of the groups that users look at, for lag diagnosis.

use std::cell::RefCell;
use std::collections::VecDeque;

use client::{GroupView, LagFinding, LagSample, PartitionLag, diagnose_lag};

use crate::error::Result;
use crate::request::Request;
use crate::sessions::SessionKey;

const SAMPLE_INTERVAL_MS: i64 = 4_000;
/// The current sample is compared with the newest one of at least this age, or else the oldest.
const PREFERRED_WINDOW_MS: i64 = 20_000;
const SAMPLE_LIFETIME_MS: i64 = 120_000;
const MAX_BYTES: usize = 32 << 20;

/// Samples are kept by session and group, because they hold what only that user may see.
struct Entry {
    key: (SessionKey, String),
    user: String,
    bytes: usize,
    sample: LagSample,
}

/// Oldest first.
#[derive(Default)]
pub(crate) struct LagSamples(RefCell<VecDeque<Entry>>);

impl Request {
    /// Takes a sample of a consumer group, and compares it with an earlier one.
    pub(crate) async fn diagnose(
        &self,
        group: &GroupView,
        partitions: &[PartitionLag],
    ) -> Result<Vec<LagFinding>> {
        let sample = self.admin.sample_lag(group, partitions, self.may_inspect().await?).await;
        let key = (self.identity.key.clone(), group.id.clone());
        let age = |it: &Entry| sample.at_ms - it.sample.at_ms;
        let mut all = self.console.lag_samples.0.borrow_mut();
        let own = all.iter().filter(|it| it.key == key).map(age);
        let oldest_kept = own.filter(|age| *age >= PREFERRED_WINDOW_MS).min().unwrap_or(i64::MAX);
        all.retain(|it| age(it) < SAMPLE_LIFETIME_MS && (it.key != key || age(it) <= oldest_kept));
        let before = all.iter().find(|it| it.key == key);
        let mut findings = diagnose_lag(before.map(|it| &it.sample), &sample);
        // A group that has passed the end offsets of a very old sample may still be behind now.
        if findings.is_empty() && before.is_some_and(|it| age(it) > PREFERRED_WINDOW_MS * 3 / 2) {
            findings = diagnose_lag(None, &sample);
        }
        if all.iter().all(|it| it.key != key || age(it) >= SAMPLE_INTERVAL_MS) {
            let bytes = sample.bytes() + key.1.len();
            // Old samples are never evicted for new ones, because a diagnosis needs an old one. A
            // user's own samples count twice, so that one user cannot take all the memory.
            let user = self.identity.user().to_owned();
            let used = all.iter().map(|it| it.bytes * if it.user == user { 2 } else { 1 });
            if used.sum::<usize>() + 2 * bytes <= MAX_BYTES {
                all.push_back(Entry { key, user, bytes, sample });
            } else if all.iter().all(|it| it.key != key) {
                self.warn(format!(
                    "The console lacks the memory to observe group {}; use 'corelog group \
                     describe'.",
                    group.id
                ));
            }
        }
        Ok(findings)
    }
}
