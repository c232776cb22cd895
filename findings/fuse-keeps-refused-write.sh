#!/bin/sh
# Linux 7.3, FUSE without the writeback cache: the bytes of a write(2) that the server has refused stay in a cached
# page. Later reads return them without a request, although the file never had them. So a server must invalidate the
# pages itself after it has failed a WRITE.
# Seen: "read b'new' after a write that failed with ENOSPC".
#
# The subject is the running kernel, so nothing is installed. It needs root, python3 and unshare.
set -eu
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
mkdir "$dir/mnt"
cat >"$dir/server.py" <<'PY'
import ctypes, errno, os, select, struct, sys
from concurrent.futures import ThreadPoolExecutor

LOOKUP, OPEN, READ, WRITE, INIT, ENOSYS = 1, 14, 15, 16, 26, 38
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
        elif opcode == READ:
            reply(unique, b"old".ljust(PAGE))
        else:
            reply(unique, errno=ENOSYS)
    return call.result()

threads = ThreadPoolExecutor()
file = serve(threads.submit(os.open, mount + "/file", os.O_RDWR))
serve(threads.submit(os.pread, file, 3, 0))  # caches the page
write = threads.submit(os.pwrite, file, b"new", 0)
unique, _ = serve(write, WRITE)
reply(unique, errno=errno.ENOSPC)
write.exception()  # waits until the write has returned
seen = serve(threads.submit(os.pread, file, 3, 0))
print(f"read {seen} after a write that failed with {errno.errorcode[write.exception().errno]}", flush=True)
os.close(device)
os._exit(0)
PY
uname -sr
seen=$(unshare --mount python3 "$dir/server.py" "$dir/mnt")
echo "$seen"
[ "$seen" = "read b'new' after a write that failed with ENOSPC" ]
