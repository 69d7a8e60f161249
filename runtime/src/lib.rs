//! The async runtime: disks, sockets, clocks, shards and cross-shard channels, either real or
//! simulated.
//!
//! This is the only crate that uses io_uring. All other crates are written against [`World`], and
//! run unchanged on a real machine and in a deterministic, seeded simulation. See
//! `docs/internals/runtime.md` for the design.

mod chunk;
mod disk;
mod lag;
pub mod log_drops;
mod map;
mod mesh;
mod net;
mod objects;
mod random;
mod real;
pub mod recorder;
mod shard;
pub mod sim;
pub mod sync;
mod time;
mod world;

pub use chunk::{
    BLOCK_BYTES, Chunk, ChunkFull, ChunkSlice, Frame, PoolStats, ReadBlock, round_up_to_block,
};
pub use disk::{DirectoryLock, Disk, DiskSpace, File, FileSystem, OpenOptions, is_unreadable};
pub use lag::LoopLag;
pub use map::{Map, Set};
pub use mesh::{Mesh, MeshBuilder, MeshFull};
pub use net::{
    Closer, ListenOptions, Listener, PathStats, PortClaim, Receiver, Sender, SocketProbe, Stream,
};
pub use objects::{
    LIST_PAGE_OBJECTS, LocalObject, ObjectBackend, ObjectError, ObjectFuture, ObjectInfo,
    ObjectStore, ObjectWriter,
};
pub use real::descriptors::{DescriptorShares, descriptor_waits};
pub use real::machine::raise_open_files;
pub use real::resource_limits::ResourceLimits;
pub use real::signal::{block_stop_signals, has_received_stop_signal, send_stop_signal};
pub use real::usage::ProcessUsage;
pub use shard::{
    IoBackend, RunningShards, ShardContext, ShardsConfig, StopHandle, UnknownIoBackend, block_on,
    block_on_with, run_shards, start_shards,
};
pub use time::Nanos;
pub use world::{BlockingPanicked, Elapsed, ShardId, TaskClass, World};
