"""Limits the disk I/O of processes with the block throttle of cgroups (version 1 or 2). Needs root.

The kernel refills this throttle's budget in slices, usually of 100 ms.
"""

import os
import sys
from pathlib import Path

VERSION_1 = Path("/sys/fs/cgroup/blkio")
VERSION_2 = Path("/sys/fs/cgroup")


def whole_disk(path):
    """Returns "major:minor" of the disk that holds `path`. The throttle rejects partitions."""
    number = os.stat(path).st_dev
    block = Path(f"/sys/dev/block/{os.major(number)}:{os.minor(number)}")
    if not block.exists():
        sys.exit(f"{path} is not on a block device")
    if (block / "partition").exists():
        block = block.resolve().parent
    return (block / "dev").read_text().strip()


class Throttle:
    """A cgroup that limits writes, and optionally reads, on the disk that holds `path`."""

    def __init__(self, path, iops, bytes_per_second, reads=False):
        self.root = VERSION_1 if VERSION_1.is_dir() else VERSION_2
        self.group = self.root / f"corelog-throttle-{os.getpid()}"
        self.limit(path, iops, bytes_per_second, reads)

    def limit(self, path, iops, bytes_per_second, reads=False):
        """Sets the limits of a disk, which may be a further one."""
        disk = whole_disk(path)
        try:
            if self.root == VERSION_2:
                (self.root / "cgroup.subtree_control").write_text("+io")
            self.group.mkdir(exist_ok=True)
            for kind in ["write", "read"] if reads else ["write"]:
                if self.root == VERSION_1:
                    (self.group / f"blkio.throttle.{kind}_iops_device").write_text(f"{disk} {iops}")
                    limit = self.group / f"blkio.throttle.{kind}_bps_device"
                    limit.write_text(f"{disk} {bytes_per_second}")
                else:
                    limits = f"{disk} {kind[0]}iops={iops} {kind[0]}bps={bytes_per_second}"
                    (self.group / "io.max").write_text(limits)
        except OSError as error:
            sys.exit(f"cannot create a block throttle ({error}); run this as root")

    def add(self, pid):
        """Moves all threads of a process into the cgroup."""
        (self.group / "cgroup.procs").write_text(str(pid))

    def __enter__(self):
        return self

    def __exit__(self, *_):
        for pid in (self.group / "cgroup.procs").read_text().split():
            (self.root / "cgroup.procs").write_text(pid)
        self.group.rmdir()
