#!/bin/sh
# Linux 7.3, FUSE with ATOMIC_O_TRUNC: the kernel sets its size of the file to 0 after the reply to OPEN, and does
# not ask for the size. If another machine writes between the server's truncation and that reply, the kernel thus
# forgets the size that the server has pushed with FUSE_NOTIFY_STORE, and sendfile(2) finds an empty file.
# Here the server pushes three bytes while it serves each OPEN.
# Seen: "plain: 3 bytes; O_TRUNC: 0 bytes".
# fusefs/internal/kcache/inode.go gives the kernel the size again, but only after open(2) has returned.
#
# The subject is the running kernel, so nothing is installed. It needs root, python3 and unshare.
set -eu
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
mkdir "$dir/mnt"
cat >"$dir/server.py" <<'PY'
import ctypes, os, select, struct, sys
from concurrent.futures import ThreadPoolExecutor

LOOKUP, OPEN, INIT, ENOSYS, FORGETS = 1, 14, 26, 38, (2, 42)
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
    """Calls a function, answers its requests, and returns its result."""
    call = threads.submit(function, *args)
    while not call.done():
        if not select.select([device], [], [], 0.01)[0]:
            continue
        _, opcode, unique = struct.unpack_from("=IIQ", os.read(device, 1 << 20))
        if opcode == INIT:
            reply(unique, struct.pack("=4I2H2I", 7, 31, 0, ATOMIC_O_TRUNC, 0, 0, PAGE, 1).ljust(64, b"\0"))
        elif opcode == LOOKUP:
            reply(unique, struct.pack("=4Q2I", 2, 0, 0, 0, 0, 0) + attr(0))
        elif opcode == OPEN:
            reply(0, struct.pack("=2Q2I", 2, 0, 3, 0) + b"new", errno=-NOTIFY_STORE)
            reply(unique, struct.pack("=Q2I", 0, FOPEN_KEEP_CACHE, 0))
        elif opcode not in FORGETS:
            reply(unique, errno=ENOSYS)
    return call.result()

def send(flags):
    return os.sendfile(os.pipe()[1], os.open(mount + "/file", os.O_RDWR | flags), 0, PAGE)

ATOMIC_O_TRUNC, FOPEN_KEEP_CACHE, NOTIFY_STORE = 1 << 3, 2, 4
threads = ThreadPoolExecutor()
print("plain: %d bytes; O_TRUNC: %d bytes"
      % (serve(send, 0), serve(send, os.O_TRUNC)), flush=True)
os.close(device)
os._exit(0)
PY
uname -sr
seen=$(unshare --mount python3 "$dir/server.py" "$dir/mnt")
echo "$seen"
[ "$seen" = "plain: 3 bytes; O_TRUNC: 0 bytes" ]
