#!/bin/sh
# Linux 7.3, FUSE: if the reply to a read with O_DIRECT ends before the size that the kernel has cached, the call does
# not return a short count. The kernel fetches the rest through its page cache. One read(2) can thus join two states
# of a file that another machine is rewriting, and O_DIRECT does not keep a reader from the padding of a page.
# Seen: "READs: direct cached; the call returns 3000 bytes of the first reply and 5192 of the second".
# fusefs/internal/kcache/short_read.go keeps the padding from such a read.
#
# The subject is the running kernel, so nothing is installed. It needs root, python3 and unshare.
set -eu
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
mkdir "$dir/mnt"
cat >"$dir/server.py" <<'PY'
import ctypes, mmap, os, select, struct, sys
from concurrent.futures import ThreadPoolExecutor

LOOKUP, GETATTR, OPEN, READ, INIT, ENOSYS, READ_LOCKOWNER = 1, 3, 14, 15, 26, 38, 2
SIZE, mount = 8192, sys.argv[1]
device = os.open("/dev/fuse", os.O_RDWR)
options = f"fd={device},rootmode=40000,user_id=0,group_id=0".encode()
if ctypes.CDLL(None).mount(b"finding", mount.encode(), b"fuse", 0, options):
    sys.exit("cannot mount")

def reply(unique, body=b"", errno=0):
    os.write(device, struct.pack("=IiQ", 16 + len(body), -errno, unique) + body)

def read():
    buffer = mmap.mmap(-1, SIZE)
    count = os.readv(os.open(mount + "/file", os.O_RDONLY | os.O_DIRECT), [buffer])
    return buffer[:count]

attr = struct.pack("=6Q10I", 2, SIZE, 0, 0, 0, 0, 0, 0, 0, 0o100644, 1, 0, 0, 0, 4096, 0)
call, reads = ThreadPoolExecutor(1).submit(read), []
while not call.done():
    if not select.select([device], [], [], 0.01)[0]:
        continue
    request = os.read(device, 1 << 20)
    _, opcode, unique = struct.unpack_from("=IIQ", request)
    if opcode == INIT:
        reply(unique, struct.pack("=4I2H2I", 7, 31, 1 << 17, 0, 0, 0, 4096, 1).ljust(64, b"\0"))
    elif opcode == LOOKUP:
        reply(unique, struct.pack("=4Q2I", 2, 0, 0, 0, 0, 0) + attr)
    elif opcode == GETATTR:
        reply(unique, bytes(16) + attr)
    elif opcode == OPEN:
        reply(unique, bytes(16))
    elif opcode == READ:
        length, flags = struct.unpack_from("=II", request, 40 + 16)
        reads.append("direct" if flags & READ_LOCKOWNER else "cached")
        reply(unique, b"1" * 3000 if len(reads) == 1 else b"2" * length)
    else:
        reply(unique, errno=ENOSYS)
data = call.result()
print(f"READs: {' '.join(dict.fromkeys(reads))}; the call returns {data.count(b'1')} bytes of the first reply "
      f"and {data.count(b'2')} of the second", flush=True)
os.close(device)
os._exit(0)
PY
uname -sr
seen=$(unshare --mount python3 "$dir/server.py" "$dir/mnt")
echo "$seen"
[ "$seen" = "READs: direct cached; the call returns 3000 bytes of the first reply and 5192 of the second" ]
