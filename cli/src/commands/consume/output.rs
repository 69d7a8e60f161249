//! Output and shutdown handling shared by `--group` and `--share`. Standard output is written on a
//! separate thread, because it may block while the member must keep sending heartbeats.

use std::io::Write;
use std::time::{Duration, Instant};

use client::{ClientError, ConsumeError, RecordView};
use futures_lite::future::or;
use runtime::World;

use super::decode::Decoder;
use super::{ConsumeArgs, POLL_INTERVAL};
use crate::support::error::CliError;
use crate::support::output::{write, write_decoded};
use crate::support::progress::Progress;

/// How long a pending write to standard output may take after a stop signal.
const FINAL_WRITE_TIMEOUT: Duration = Duration::from_millis(500);
/// How long committing and leaving the group may take after a stop signal.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(3);

/// Writes a group member's records to standard output and tracks the stop conditions.
pub(super) struct Output {
    pub(super) args: ConsumeArgs,
    world: World,
    decoder: Option<Decoder>,
    /// Whether the last write to standard output timed out during shutdown.
    is_blocked: bool,
    idle: Duration,
    records: u64,
    bytes: u64,
    started: Instant,
    progress: Progress,
}

/// The result of printing the records of one fetch.
pub(super) struct Printed {
    /// Offset of the first record that was not printed because of `--count` or `--exit`, if any.
    pub(super) first_unprinted: Option<i64>,
}

impl Output {
    #[expect(clippy::disallowed_methods, reason = "reported throughput uses real time")]
    pub(super) fn new(args: ConsumeArgs, decoder: Option<Decoder>, world: &World) -> Self {
        Self {
            decoder,
            progress: Progress::records("consuming", super::shows_progress(&args)),
            args,
            world: world.clone(),
            is_blocked: false,
            idle: Duration::ZERO,
            records: 0,
            bytes: 0,
            started: Instant::now(),
        }
    }

    /// Returns whether to stop: output is blocked, the idle timeout or `--count` was reached, or a
    /// stop signal arrived.
    pub(super) fn should_stop(&self) -> bool {
        let is_idle = self.args.idle_timeout.is_some_and(|limit| self.idle >= limit);
        self.is_blocked || is_idle || self.world.is_stopping() || self.remaining() == Some(0)
    }

    /// Returns how many records remain until `--count`, if it is set.
    pub(super) fn remaining(&self) -> Option<u64> {
        self.args.count.map(|count| count.saturating_sub(self.records))
    }

    /// Awaits a poll whose timeout is [`POLL_INTERVAL`] and tracks idle time. Returns `None` on a
    /// stop signal.
    pub(super) async fn await_poll<T>(
        &mut self,
        polled: impl Future<Output = Result<Option<T>, ConsumeError>>,
    ) -> Result<Option<T>, ConsumeError> {
        let stopping = async {
            self.world.stopping().await;
            Ok(None)
        };
        let received = or(polled, stopping).await?;
        self.idle = if received.is_some() { Duration::ZERO } else { self.idle + POLL_INTERVAL };
        Ok(received)
    }

    /// Prints the records below offset `end`, up to `--count`. Returns `None` if even the first
    /// record is past those limits, or if standard output is blocked during shutdown.
    pub(super) async fn print(
        &mut self,
        fetched: impl Iterator<Item = RecordView<'_>>,
        end: Option<i64>,
    ) -> Result<Option<Printed>, CliError> {
        let separator = self.args.key_separator.as_deref();
        let (mut text, mut records, mut bytes) = (Vec::new(), 0, 0);
        let mut first_unprinted = None;
        for record in fetched {
            let is_beyond = end.is_some_and(|end| record.offset >= end);
            if is_beyond || self.remaining().is_some_and(|left| records >= left) {
                first_unprinted = Some(record.offset);
                break;
            }
            let (out, format) = (&mut text, &self.args.format);
            let written = match &mut self.decoder {
                Some(it) => {
                    write_decoded(out, &record, &it.decode(&record).await?, format, separator)
                }
                None => write(out, &record, format, separator),
            };
            written.map_err(CliError::Stdout)?;
            records += 1;
            let field = |field: Option<&[u8]>| field.map_or(0, <[u8]>::len) as u64;
            bytes += field(record.key) + field(record.value);
        }
        if first_unprinted.is_some() && records == 0 {
            return Ok(None);
        }
        let written = async {
            let written = self.world.blocking(move || {
                let mut out = std::io::stdout().lock();
                out.write_all(&text).and_then(|()| out.flush())
            });
            Some(written.await.map_err(std::io::Error::from).flatten())
        };
        let timeout = async {
            self.world.stopping().await;
            self.world.sleep(FINAL_WRITE_TIMEOUT).await;
            None
        };
        let Some(written) = or(written, timeout).await else {
            self.is_blocked = true;
            return Ok(None);
        };
        written.map_err(CliError::Stdout)?;
        self.records += records;
        self.bytes += bytes;
        self.progress.set(self.records, self.bytes);
        Ok(Some(Printed { first_unprinted }))
    }

    /// Waits for the member to leave the group, with a timeout after a stop signal, and prints the
    /// summary.
    pub(super) async fn finish(
        self,
        outcome: Result<(), CliError>,
        leaving: impl Future<Output = Result<(), ClientError>>,
    ) -> Result<(), CliError> {
        let left = async { Some(leaving.await) };
        let timeout = async {
            self.world.stopping().await;
            self.world.sleep(LEAVE_TIMEOUT).await;
            None
        };
        let left = or(left, timeout).await.unwrap_or_else(|| {
            tracing::warn!(
                "the group coordinator did not respond; some records may be consumed again"
            );
            Ok(())
        });
        if !self.args.quiet {
            self.progress.finish("consumed", (self.records, self.bytes), self.started.elapsed());
        }
        if self.is_blocked {
            // The writer thread is blocked on standard output and would prevent a normal exit.
            std::process::exit(0);
        }
        outcome.and(left.map_err(CliError::from))
    }
}
