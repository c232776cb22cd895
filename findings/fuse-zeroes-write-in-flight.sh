#!/bin/sh
# Linux 7.3, FUSE without the writeback cache: write(2) copies a whole page into the page cache, unlocks it
# and queues a WRITE that refers to it. If a GETATTR reply then reports a smaller size, as it does after
# another machine has truncated the file, the kernel zeroes that page after the new end. The server reads
# the WRITE with zeros in place of the application's bytes, and write(2) reports them all as written.
# Seen: "write returned 4096; the server got 100 bytes of data and 3996 zeros".
# fusefs/internal/kcache/size_revalidator.go works around it.
#
# The subject is the running kernel, so nothing is installed. It needs root, python3 and unshare.
set -eu
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
mkdir "$dir/mnt"
cat >"$dir/server.py" <<'PY'
import ctypes, os, select, struct, sys
from concurrent.futures import ThreadPoolExecutor

LOOKUP, GETATTR, OPEN, WRITE, INIT, ENOSYS = 1, 3, 14, 16, 26, 38
PAGE, mount = os.sysconf("SC_PAGESIZE"), sys.argv[1]
device = os.open("/dev/fuse", os.O_RDWR)
options = f"fd={device},rootmode=40000,user_id=0,group_id=0".encode()
if ctypes.CDLL(None).mount(b"finding", mount.encode(), b"fuse", 0, options):
    sys.exit("cannot mount")

def reply(unique, body=b"", errno=0):
    os.write(device, struct.pack("=IiQ", 16 + len(body), -errno, unique) + body)

def attr(size):
    return struct.pack("=6Q10I", 2, size, 0, 0, 0, 0, 0, 0, 0, 0o100644, 1, 0, 0, 0, PAGE, 0)

def serve(call, until=None):
    """Answers requests until call has returned, or returns the first with the opcode until."""
    while not call.done():
        if not select.select([device], [], [], 0.01)[0]:
            continue
        request = os.read(device, 1 << 20)
        _, opcode, unique = struct.unpack_from("=IIQ", request)
        if opcode == until:
            return unique, request
        if opcode == INIT:
            reply(unique, struct.pack("=4I2H2I", 7, 31, 0, 0, 0, 0, PAGE, 1).ljust(64, b"\0"))
        elif opcode == LOOKUP:  # names and attributes are not cached
            reply(unique, struct.pack("=4Q2I", 2, 0, 0, 0, 0, 0) + attr(2 * PAGE))
        elif opcode == OPEN:
            reply(unique, bytes(16))
        else:
            reply(unique, errno=ENOSYS)
    return call.result()

threads = ThreadPoolExecutor()
file = serve(threads.submit(os.open, mount + "/file", os.O_RDWR))
def write(): return os.pwrite(file, b"x" * PAGE, 0)
def finish(call, unique):
    reply(unique, struct.pack("=2I", PAGE, 0))
    return call.result()

first = threads.submit(write)  # after this one, a write causes no other request
finish(first, serve(first, WRITE)[0])

stat = threads.submit(os.fstat, file)
unique, _ = serve(stat, GETATTR)
second = threads.submit(write)
select.select([device], [], [])  # the WRITE is queued
reply(unique, bytes(16) + attr(100))
stat.result()
unique, request = serve(second, WRITE)
data = request[-PAGE:]
print(f"write returned {finish(second, unique)}; the server got {data.count(b'x')} bytes of data",
      f"and {data.count(0)} zeros", flush=True)
os.close(device)
os._exit(0)
PY
uname -sr
seen=$(unshare --mount python3 "$dir/server.py" "$dir/mnt")
echo "$seen"
[ "$seen" = "write returned 4096; the server got 100 bytes of data and 3996 zeros" ]
