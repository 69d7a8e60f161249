//! I/O driver options, and creation of an io_uring with the best flags that the kernel supports.

use std::io;

use io_uring::IoUring;

/// Submission queue size. A full queue is submitted early.
const QUEUE_COUNT: u32 = 512;

/// Options for the I/O driver. Tests use them to force less capable configurations.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Setup {
    /// `None` selects the best supported mode.
    pub(crate) mode: Option<Mode>,
    /// Completion queue size; further completions overflow inside the kernel. It also sizes the
    /// kernel's hash table of polls, which is searched when a connection closes.
    pub(crate) completions: u32,
    /// With epoll, whether to use Linux AIO for files. If false, only threads are used.
    pub(crate) aio: bool,
    /// The CPU that the shard is pinned to, if any.
    #[cfg_attr(not(feature = "glommio"), expect(dead_code, reason = "only glommio uses it"))]
    pub(crate) cpu: Option<usize>,
}

impl Default for Setup {
    fn default() -> Self {
        Self { mode: None, completions: 8192, aio: true, cpu: None }
    }
}

/// When the kernel runs io_uring task work for completions.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Mode {
    /// When this thread enters the kernel to wait, so that tasks are never interrupted. Requires
    /// Linux 6.1.
    Deferred,
    /// At the next system call. Requires Linux 5.19.
    Cooperative,
    /// Immediately, by interrupting this thread.
    Interrupting,
}

/// Opens a ring for this thread.
pub(super) fn open(setup: Setup) -> io::Result<IoUring> {
    if let Some(mode) = setup.mode {
        return open_in(mode, setup.completions);
    }
    let unknown = |opened: &io::Result<IoUring>| matches!(opened, Err(error) if error.kind() == io::ErrorKind::InvalidInput);
    [Mode::Deferred, Mode::Cooperative]
        .into_iter()
        .map(|mode| open_in(mode, setup.completions))
        .find(|opened| !unknown(opened))
        .unwrap_or_else(|| open_in(Mode::Interrupting, setup.completions))
}

fn open_in(mode: Mode, completions: u32) -> io::Result<IoUring> {
    let mut builder = IoUring::builder();
    builder.setup_cqsize(completions);
    match mode {
        Mode::Deferred => {
            builder.setup_single_issuer().setup_defer_taskrun();
            builder.setup_taskrun_flag().setup_submit_all();
        }
        Mode::Cooperative => {
            builder.setup_coop_taskrun().setup_taskrun_flag().setup_submit_all();
        }
        Mode::Interrupting => {}
    }
    builder.build(QUEUE_COUNT.min(completions))
}
