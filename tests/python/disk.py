"""A node's disk: ext4 on a loop device, which reports a volatile write cache.

The test has a mount namespace of its own, so the kernel releases the device when the test ends.
"""

import fcntl
import os
import struct
import subprocess
import sys

from launcher import until

# From the kernel's include/uapi/linux/ext4.h.
EXT4_IOC_SHUTDOWN, EXT4_GOING_FLAGS_NOLOGFLUSH = 0x8004587D, 2


def enter_mount_namespace():
    """Runs the calling script again in a mount namespace of its own, unless it is in one."""
    if "CORELOG_MOUNT_NAMESPACE" not in os.environ:
        os.environ.update(CORELOG_MOUNT_NAMESPACE="1", PATH=f"{os.environ['PATH']}:/usr/sbin:/sbin")
        os.execvp("unshare", ["unshare", "--mount", sys.executable, *sys.argv])


class Disk:
    """A new file system at `mount_point`, in a sparse image file next to it."""

    def __init__(self, mount_point, size_bytes=8 << 30):
        self.mount_point, self.image = mount_point, mount_point.with_suffix(".ext4")
        mount_point.mkdir()
        self.format(size_bytes)

    def format(self, size_bytes):
        """Mounts an empty file system."""
        self.image.unlink(missing_ok=True)
        with open(self.image, "wb") as image:
            image.truncate(size_bytes)
        subprocess.run(["mkfs.ext4", "-q", self.image], check=True)
        self.mount()

    def mount(self):
        subprocess.run(["mount", "-o", "loop", self.image, self.mount_point], check=True)

    def unmount(self):
        # The kernel releases the files of a killed process's io_uring asynchronously.
        command = ["umount", self.mount_point]
        until(f"the unmount of {self.mount_point}", lambda: subprocess.run(command).returncode == 0)

    def fail(self):
        """Discards all unsynced changes, and makes every write and sync fail until a remount."""
        # On a plain directory, the call would shut down the machine's own file system.
        if not self.mount_point.is_mount():
            raise RuntimeError(f"{self.mount_point} is not mounted")
        directory = os.open(self.mount_point, os.O_RDONLY)
        try:
            fcntl.ioctl(directory, EXT4_IOC_SHUTDOWN, struct.pack("I", EXT4_GOING_FLAGS_NOLOGFLUSH))
        finally:
            os.close(directory)
