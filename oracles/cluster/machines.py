"""A network, a disk and a wall clock for each node, and the means to break them.

The program moves itself into new network and mount namespaces, so the kernel removes all links and mounts when it ends.
Its own network namespace is the router between those of the nodes. Partitions are routing rules there, and never cut
off a client. Where namespaces are not permitted, nodes get loopback addresses and plain folders.
"""

import contextlib
import ctypes
import glob
import os
import random
import shutil
import subprocess

CLONE_NEWNS, CLONE_NEWNET = 0x20000, 0x40000000
PTRACE_SEIZE, PTRACE_INTERRUPT, WAIT_ALL = 0x4206, 0x4207, 0x40000000
PEER_PORT = 6434
# An async trigger retains 1 GiB of log, and a snapshot needs as much again. The images are sparse.
DISK_BYTES = 3 << 30
UNAVAILABLE = (OSError, subprocess.CalledProcessError)


def run(*words):
    subprocess.run([str(word) for word in words], check=True, capture_output=True)


def unshare(flag):
    if ctypes.CDLL(None, use_errno=True).unshare(flag):
        raise OSError(ctypes.get_errno(), "unshare")


def write(path, text):
    with open(path, "w") as file:
        file.write(text)


@contextlib.contextmanager
def stopped_thread(pid, name):
    """Stops the thread with this name, if there is one. The process must be killed inside."""
    ptrace, stopped = ctypes.CDLL(None).ptrace, []
    for thread in map(int, os.listdir(f"/proc/{pid}/task")):
        with contextlib.suppress(OSError), open(f"/proc/{pid}/task/{thread}/comm") as file:
            if file.read().strip() == name and ptrace(PTRACE_SEIZE, thread, None, None) == 0:
                ptrace(PTRACE_INTERRUPT, thread, None, None)
                stopped.append(thread)
    yield
    # The process does not end before its tracer has seen the end of the thread.
    for thread in stopped:
        while os.WIFSTOPPED(os.waitpid(thread, WAIT_ALL)[1]):
            pass


class Machines:
    """`features` has those of "network", "mounts", "freeze" and "clock" that work here. Make it before any thread."""

    def __init__(self, folder, count, is_plain):
        self.folder, self.features = folder, set()
        self.mounts, self.rules, self.frozen = [], [], set()
        self.subnet = f"127.{random.SystemRandom().randrange(1, 255)}"
        self.faketime = glob.glob("/usr/lib*/**/faketime/libfaketimeMT.so.1") + glob.glob(
            "/usr/lib*/faketime/libfaketimeMT.so.1"
        )
        if self.faketime:
            self.features.add("clock")
        for slot in range(count):
            os.mkdir(self.disk(slot))
        if is_plain:
            return
        with contextlib.suppress(*UNAVAILABLE):
            unshare(CLONE_NEWNS)
            run("mount", "--make-rprivate", "/")
            os.mkdir(f"{folder}/private")
            self.mount("-t", "tmpfs", "tmpfs", f"{folder}/private")
            self.make_disks(count)
            self.make_network(count)

    def mount(self, *words):
        run("mount", *words)
        self.mounts.append(words[-1])

    def close(self):
        self.thaw()
        for path in reversed(self.mounts):
            subprocess.run(["umount", "--lazy", path], capture_output=True)

    # ---- network ------------------------------------------------------------------------------

    def make_network(self, count):
        unshare(CLONE_NEWNET)
        run("ip", "link", "set", "lo", "up")
        write("/proc/sys/net/ipv4/ip_forward", "1")
        write("/proc/sys/net/ipv4/icmp_ratelimit", "0")
        for slot in range(count):
            write(self.namespace(slot), "")
            run("unshare", f"--net={self.namespace(slot)}", "ip", "link", "set", "lo", "up")
            run("ip", "link", "add", f"to{slot}", "type", "veth", "peer", "name", "eth0", "netns", self.namespace(slot))
            run("ip", "address", "add", f"10.77.{slot}.1/24", "dev", f"to{slot}")
            run("ip", "link", "set", f"to{slot}", "up")
        self.subnet = "10.77"
        self.features.add("network")

    def namespace(self, slot):
        return f"{self.folder}/private/net{slot}"

    def enter(self, slot):
        """The words before a command that runs on this machine."""
        return ["nsenter", f"--net={self.namespace(slot)}"] if "network" in self.features else []

    def assign(self, slot, host):
        """Gives a machine the address that ends with `host`, instead of its former one."""
        address = f"{self.subnet}.{slot}.{host}"
        if "network" in self.features:
            for words in (
                "address flush dev eth0", f"address add {address}/24 dev eth0", "link set eth0 up",
                f"route replace default via 10.77.{slot}.1",
            ):  # fmt: skip
                run(*self.enter(slot), "ip", *words.split())
        return address

    def cut(self, source, target, action="blackhole", only_dialed=False):
        """Drops packets ("blackhole") or rejects them ("prohibit"). `only_dialed` spares connections that `target` opens."""
        ports = ["ipproto", "tcp", "dport", PEER_PORT] if only_dialed else []
        rule = ["iif", f"to{source}", "to", f"10.77.{target}.0/24", *ports, action]
        run("ip", "rule", "add", *rule)
        self.rules.append(rule)
        if action == "prohibit":
            # TCP ignores ICMP errors on an open connection. Not every kernel can reset one.
            subprocess.run([*self.enter(source), "ss", "-K", "dst", f"10.77.{target}.0/24"], capture_output=True)

    def reconnect(self):
        while self.rules:
            run("ip", "rule", "del", *self.rules.pop())

    # ---- disks --------------------------------------------------------------------------------

    def make_disks(self, count):
        try:
            for slot in range(count):
                image = f"{self.folder}/private/image{slot}"
                run("truncate", "-s", DISK_BYTES, image)
                run("mkfs.ext4", "-q", "-m", "0", "-b", "4096", image)
                self.mount("-o", "loop", image, self.disk(slot))
            run("fsfreeze", "--freeze", self.disk(0))
            run("fsfreeze", "--unfreeze", self.disk(0))
            self.features.add("freeze")
        except UNAVAILABLE:
            for slot in range(count):
                self.mount("-t", "tmpfs", "-o", f"size={DISK_BYTES}", "tmpfs", self.disk(slot))
        self.features.add("mounts")

    def disk(self, slot):
        return f"{self.folder}/disk{slot}"

    def fill(self, slot, spare_bytes=0):
        """Takes the free space of a disk. Call it again to take what was freed since."""
        with open(f"{self.disk(slot)}/filler", "ab") as file:
            step = 1 << 28
            while step >= 4096:
                try:
                    if shutil.disk_usage(self.disk(slot)).free - step < spare_bytes:
                        raise OSError
                    os.posix_fallocate(file.fileno(), os.fstat(file.fileno()).st_size, step)
                except OSError:
                    step //= 2

    def free(self, slot):
        with contextlib.suppress(FileNotFoundError):
            os.remove(f"{self.disk(slot)}/filler")

    def freeze(self, slot):
        self.frozen.add(slot)
        run("fsfreeze", "--freeze", self.disk(slot))

    def thaw(self):
        while self.frozen:
            subprocess.run(["fsfreeze", "--unfreeze", self.disk(self.frozen.pop())], capture_output=True)

    # ---- clocks -------------------------------------------------------------------------------

    def set_clock(self, slot, offset_s):
        """Takes effect within a second, in a process that was started with `fake_clock`."""
        write(f"{self.folder}/clock", f"{offset_s:+d}")
        os.replace(f"{self.folder}/clock", f"{self.folder}/clock{slot}")

    def fake_clock(self, slot):
        """The words before a command whose wall clock can be set."""
        return [
            "env", f"LD_PRELOAD={self.faketime[0]}", f"FAKETIME_TIMESTAMP_FILE={self.folder}/clock{slot}",
            "FAKETIME_CACHE_DURATION=1", "FAKETIME_DONT_FAKE_MONOTONIC=1", "FAKETIME_FORCE_MONOTONIC_FIX=0", "NO_FAKE_STAT=1",
        ]  # fmt: skip
