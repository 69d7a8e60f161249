//! The settings `recorder` and `slow-request-ms`.

use std::time::Duration;

use super::{ConfigError, FileConfig};

/// The settings of the flight recorder.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RecorderConfig {
    /// If false, only the total time of requests is measured.
    pub is_enabled: bool,
    /// A request is slow if it takes longer than this. If `None`, the limit is twice the median of
    /// its API, but at least 1 ms and at most 100 ms.
    pub slow_request: Option<Duration>,
}

impl Default for RecorderConfig {
    fn default() -> Self {
        Self { is_enabled: true, slow_request: None }
    }
}

impl FileConfig {
    /// Returns the settings of the flight recorder.
    ///
    /// # Errors
    /// Returns [`ConfigError::SlowRequest`] if `slow-request-ms` is not a positive time.
    pub fn recorder(&self) -> Result<RecorderConfig, ConfigError> {
        let time = |ms: f64| {
            let time = Duration::try_from_secs_f64(ms / 1000.0).ok();
            time.filter(|time| !time.is_zero()).ok_or(ConfigError::SlowRequest(ms))
        };
        let slow_request = self.slow_request_ms.map(time).transpose()?;
        Ok(RecorderConfig { is_enabled: self.recorder.unwrap_or(true), slow_request })
    }
}
