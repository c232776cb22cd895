#!/bin/sh
# Linux 7.3, FUSE: a WRITE does not show RWF_APPEND or RWF_NOAPPEND. At the kernel's cached size, the server gets
# the same request with and without either flag. The kernel does not ask for the size before an append, and computes
# the file position from the cached one. And on a handle with FOPEN_DIRECT_IO, which keeps appends in one piece,
# io_uring does not advance the file position.
# Seen: "same requests: True, True; position after an append: 8193; after io_uring has read 3 bytes: 0".
#
# The subject is the running kernel, so nothing is installed. It needs root, python3 and unshare.
set -eu
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
mkdir "$dir/mnt"
cat >"$dir/server.py" <<'PY'
import ctypes, mmap, os, select, struct, sys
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
            reply(unique, struct.pack("=Q2I", 0, 1, 0))  # FOPEN_DIRECT_IO
        elif opcode == READ:
            reply(unique, b"old")
        else:
            reply(unique, errno=ENOSYS)
    return call.result()

def request_for(file, offset, flags):
    """Writes a byte, and returns the WRITE without its header."""
    serve(threads.submit(os.open, mount + "/file", os.O_PATH))  # the LOOKUP resets the size
    write = threads.submit(os.pwritev, file, [b"x"], offset, flags)
    unique, request = serve(write, WRITE)
    reply(unique, struct.pack("=2I", 1, 0))
    serve(write)
    return request[40:]

def read_in_ring(file):
    """Reads three bytes at the file position."""
    syscall, params, buffer = ctypes.CDLL(None).syscall, (ctypes.c_uint32 * 30)(), ctypes.create_string_buffer(3)
    ring = syscall(425, 1, params)
    queues, entries = mmap.mmap(ring, PAGE), mmap.mmap(ring, PAGE, offset=0x10000000)
    struct.pack_into("=BBHiqQI", entries, 0, 22, 0, 0, file, -1, ctypes.addressof(buffer), 3)
    struct.pack_into("=I", queues, params[11], 1)  # the tail of the submissions
    syscall(426, ring, 1, 1, 1, None, None)
    return struct.unpack_from("=i", queues, params[25] + 8)[0]

RWF_NOAPPEND = 0x20
threads = ThreadPoolExecutor()
plain = serve(threads.submit(os.open, mount + "/file", os.O_RDWR))
log = serve(threads.submit(os.open, mount + "/file", os.O_RDWR | os.O_APPEND))
append = request_for(plain, 0, os.RWF_APPEND) == request_for(plain, 2 * PAGE, 0)
noappend = request_for(log, 2 * PAGE, RWF_NOAPPEND) == request_for(log, -1, 0)
count = serve(threads.submit(read_in_ring, plain))
print(f"same requests: {append}, {noappend}; position after an append: {os.lseek(log, 0, os.SEEK_CUR)};",
      f"after io_uring has read {count} bytes: {os.lseek(plain, 0, os.SEEK_CUR)}", flush=True)
os.close(device)
os._exit(0)
PY
uname -sr
seen=$(unshare --mount python3 "$dir/server.py" "$dir/mnt")
echo "$seen"
[ "$seen" = "same requests: True, True; position after an append: 8193; after io_uring has read 3 bytes: 0" ]
