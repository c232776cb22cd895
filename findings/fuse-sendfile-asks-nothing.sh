#!/bin/sh
# Linux 7.3, FUSE: sendfile(2) sends no GETATTR, although the attributes have expired and the server has asked
# for AUTO_INVAL_DATA and FOPEN_DIRECT_IO. It serves cached pages without any request, so a server that hangs
# cannot stop it. After FUSE_NOTIFY_INVAL_INODE it reads the pages again, but stops at the old size, and at that
# size it returns 0 without a request. A server must therefore push every new size to every kernel that has the
# file open, even to one without pages.
# Here the file changes from "old" to "NEW+new".
# Seen: "cached: old, 0 requests; invalidated, at the old end: nothing, 0 requests; from the start: NEW".
# fusefs/internal/kcache/recalls.go works around it.
#
# The subject is the running kernel, so nothing is installed. It needs root, python3 and unshare.
set -eu
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
mkdir "$dir/mnt"
cat >"$dir/server.py" <<'PY'
import ctypes, os, select, struct, sys
from concurrent.futures import ThreadPoolExecutor

LOOKUP, GETATTR, OPEN, READ, INIT, ENOSYS = 1, 3, 14, 15, 26, 38
PAGE, mount = os.sysconf("SC_PAGESIZE"), sys.argv[1]
device = os.open("/dev/fuse", os.O_RDWR)
options = f"fd={device},rootmode=40000,user_id=0,group_id=0".encode()
if ctypes.CDLL(None).mount(b"finding", mount.encode(), b"fuse", 0, options):
    sys.exit("cannot mount")

def reply(unique, body=b"", errno=0):
    os.write(device, struct.pack("=IiQ", 16 + len(body), -errno, unique) + body)

def attr(size):
    return struct.pack("=6Q10I", 2, size, 0, 0, 0, 0, 0, 0, 0, 0o100644, 1, 0, 0, 0, PAGE, 0)

def serve(function, *args):
    """Calls a function, and answers its requests. Returns its result and their number."""
    call, requests = threads.submit(function, *args), 0
    while not call.done():
        if not select.select([device], [], [], 0.01)[0]:
            continue
        _, opcode, unique = struct.unpack_from("=IIQ", os.read(device, 1 << 20))
        requests += 1
        if opcode == INIT:
            reply(unique, struct.pack("=4I2H2I", 7, 31, 0, AUTO_INVAL_DATA, 0, 0, PAGE, 1).ljust(64, b"\0"))
        elif opcode == LOOKUP:
            reply(unique, struct.pack("=4Q2I", 2, 0, 0, 0, 0, 0) + attr(len(text)))
        elif opcode == GETATTR:
            reply(unique, bytes(16) + attr(len(text)))
        elif opcode == OPEN:
            reply(unique, struct.pack("=Q2I", 0, FOPEN_DIRECT_IO, 0))
        elif opcode == READ:
            reply(unique, text)
        else:
            reply(unique, errno=ENOSYS)
    return call.result(), requests

def send(offset):
    sent, requests = serve(os.sendfile, into, file, offset, PAGE)
    return os.read(out, sent).decode() if sent else "nothing", requests

AUTO_INVAL_DATA, FOPEN_DIRECT_IO, INVAL_INODE = 1 << 12, 1, 2
threads, (out, into), text = ThreadPoolExecutor(), os.pipe(), b"old"
file, _ = serve(os.open, mount + "/file", os.O_RDONLY)
send(0)
text = b"NEW+new"
cached = send(0)
reply(0, struct.pack("=Q2q", 2, 0, 0), errno=-INVAL_INODE)
print("cached: %s, %d requests; invalidated, at the old end: %s, %d requests; from the start: %s"
      % (*cached, *send(3), send(0)[0]), flush=True)
os.close(device)
os._exit(0)
PY
uname -sr
seen=$(unshare --mount python3 "$dir/server.py" "$dir/mnt")
echo "$seen"
[ "$seen" = "cached: old, 0 requests; invalidated, at the old end: nothing, 0 requests; from the start: NEW" ]
