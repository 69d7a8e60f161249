//! What members of groups do alike, whichever kind of group it is: write to standard output on a thread that may wait for whoever
//! reads it, since the group must hear from them meanwhile, and end when the process is told to stop.

use std::io::Write;
use std::time::{Duration, Instant};

use client::{ClientError, ConsumeError, RecordView};
use futures_lite::future::or;
use runtime::World;

use super::{ConsumeArgs, LOOK_EVERY};
use crate::support::error::CliError;
use crate::support::output::write;
use crate::support::progress::Progress;

/// How long standard output may take what was read last, once the command is to stop.
const LAST_WORDS: Duration = Duration::from_millis(500);
/// How long it then may take to say what was read, and to leave.
const GOODBYE: Duration = Duration::from_secs(3);

/// One run of the command, as far as it is seen from outside.
pub(super) struct Output {
    pub(super) args: ConsumeArgs,
    world: World,
    /// Standard output did not take what was written last.
    is_blocked: bool,
    idle: Duration,
    records: u64,
    bytes: u64,
    started: Instant,
    progress: Progress,
}

/// Records that are written out.
pub(super) struct Printed {
    /// The first one that was not wanted any more, if there was one.
    pub(super) beyond: Option<i64>,
}

impl Output {
    #[expect(clippy::disallowed_methods, reason = "the throughput told to a person is real time")]
    pub(super) fn new(args: ConsumeArgs, world: &World) -> Self {
        Self {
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

    /// Whether there is nothing more to do, whatever comes.
    pub(super) fn is_over(&self) -> bool {
        let is_idle = self.args.idle_timeout.is_some_and(|limit| self.idle >= limit);
        self.is_blocked || is_idle || self.world.is_stopping() || self.left() == Some(0)
    }

    /// How many records are still wanted, if that has a limit.
    pub(super) fn left(&self) -> Option<u64> {
        self.args.count.map(|count| count.saturating_sub(self.records))
    }

    /// What a poll of [`LOOK_EVERY`] brings, unless the command is to stop meanwhile.
    pub(super) async fn hear<T>(
        &mut self,
        polled: impl Future<Output = Result<Option<T>, ConsumeError>>,
    ) -> Result<Option<T>, ConsumeError> {
        let stopping = async {
            self.world.stopping().await;
            Ok(None)
        };
        let heard = or(polled, stopping).await?;
        self.idle = if heard.is_some() { Duration::ZERO } else { self.idle + LOOK_EVERY };
        Ok(heard)
    }

    /// Writes records, up to an offset and as many as are wanted. `None` if none was, or nobody reads them.
    pub(super) async fn print(
        &mut self,
        fetched: impl Iterator<Item = RecordView<'_>>,
        end: Option<i64>,
    ) -> Result<Option<Printed>, CliError> {
        let separator = self.args.key_separator.as_deref();
        let (mut text, mut records, mut bytes) = (Vec::new(), 0, 0);
        let mut beyond = None;
        for record in fetched {
            let is_beyond = end.is_some_and(|end| record.offset >= end);
            if is_beyond || self.left().is_some_and(|left| records >= left) {
                beyond = Some(record.offset);
                break;
            }
            write(&mut text, &record, &self.args.format, separator).map_err(CliError::Stdout)?;
            records += 1;
            let field = |field: Option<&[u8]>| field.map_or(0, <[u8]>::len) as u64;
            bytes += field(record.key) + field(record.value);
        }
        if beyond.is_some() && records == 0 {
            return Ok(None);
        }
        let written = async {
            let written = self.world.blocking(move || {
                let mut out = std::io::stdout().lock();
                out.write_all(&text).and_then(|()| out.flush())
            });
            Some(written.await.map_err(std::io::Error::from).flatten())
        };
        let too_late = async {
            self.world.stopping().await;
            self.world.sleep(LAST_WORDS).await;
            None
        };
        let Some(written) = or(written, too_late).await else {
            self.is_blocked = true;
            return Ok(None);
        };
        written.map_err(CliError::Stdout)?;
        self.records += records;
        self.bytes += bytes;
        self.progress.set(self.records, self.bytes);
        Ok(Some(Printed { beyond }))
    }

    /// Waits until the member has left, but not for ever, and says what was done.
    pub(super) async fn finish(
        self,
        outcome: Result<(), CliError>,
        leaving: impl Future<Output = Result<(), ClientError>>,
    ) -> Result<(), CliError> {
        let left = async { Some(leaving.await) };
        let too_late = async {
            self.world.stopping().await;
            self.world.sleep(GOODBYE).await;
            None
        };
        let left = or(left, too_late).await.unwrap_or_else(|| {
            tracing::warn!("the group's broker does not answer: some records may be read again");
            Ok(())
        });
        if !self.args.quiet {
            self.progress.finish("consumed", (self.records, self.bytes), self.started.elapsed());
        }
        if self.is_blocked {
            // Nobody reads what was written last, and the thread that writes it would hold the process for ever.
            std::process::exit(0);
        }
        outcome.and(left.map_err(CliError::from))
    }
}
