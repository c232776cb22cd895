#!/bin/sh
# Linux 7.3, FUSE: if the reply to any SETATTR, even that of a chmod(2), has a larger size than the kernel's,
# the kernel takes the new range for a hole and zeroes it in the cached page. It does so although the server
# has supplied data there, as it does after another machine has appended to the file. The page is dropped
# afterwards, but whoever has found it by then, such as a concurrent read(2), gets the zeros. The same size in
# the reply to a GETATTR leaves the page alone. Here a pipe holds the page, so that no race is needed.
# Seen: "after stat: old+new; after chmod: old...." (a dot is a zero).
# fusefs/internal/kcache/padding.go works around it.
#
# The subject is the running kernel, so nothing is installed. It needs root, python3 and unshare.
set -eu
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
mkdir "$dir/mnt"
cat >"$dir/server.py" <<'PY'
import ctypes, os, select, struct, sys
from concurrent.futures import ThreadPoolExecutor

LOOKUP, GETATTR, SETATTR, OPEN, READ, INIT, ENOSYS = 1, 3, 4, 14, 15, 26, 38
PAGE, mount = os.sysconf("SC_PAGESIZE"), sys.argv[1]
device = os.open("/dev/fuse", os.O_RDWR)
options = f"fd={device},rootmode=40000,user_id=0,group_id=0".encode()
if ctypes.CDLL(None).mount(b"finding", mount.encode(), b"fuse", 0, options):
    sys.exit("cannot mount")

def reply(unique, body=b"", errno=0):
    os.write(device, struct.pack("=IiQ", 16 + len(body), -errno, unique) + body)

def attr(size):
    return struct.pack("=6Q10I", 2, size, 0, 0, 0, 0, 0, 0, 0, 0o100644, 1, 0, 0, 0, PAGE, 0)

def serve(function, *args, size=3):
    """Calls a function, and answers its requests as if the file had that size."""
    call = threads.submit(function, *args)
    while not call.done():
        if not select.select([device], [], [], 0.01)[0]:
            continue
        _, opcode, unique = struct.unpack_from("=IIQ", os.read(device, 1 << 20))
        if opcode == INIT:
            reply(unique, struct.pack("=4I2H2I", 7, 31, 0, 0, 0, 0, PAGE, 1).ljust(64, b"\0"))
        elif opcode == LOOKUP:
            reply(unique, struct.pack("=4Q2I", 2, 0, 0, 0, 0, 0) + attr(size))
        elif opcode in (GETATTR, SETATTR):  # chmod(2) asks for the mode first, and gets the old size
            reply(unique, bytes(16) + attr(3 if opcode == GETATTR and function is os.fchmod else size))
        elif opcode == OPEN:
            reply(unique, bytes(16))
        elif opcode == READ:
            reply(unique, b"old+new")
        else:
            reply(unique, errno=ENOSYS)
    return call.result()

def page_after(function, *args):
    file = serve(os.open, mount + "/file", os.O_RDONLY)
    serve(os.pread, file, 3, 0)
    page = serve(libc.mmap, None, PAGE, 1, 1, file, ctypes.c_long(0))  # PROT_READ, MAP_SHARED
    out, into = os.pipe()
    assert serve(libc.vmsplice, into, struct.pack("PN", page, 7), 1, 0) == 7
    serve(function, file, *args, size=7)
    return os.read(out, 7).replace(b"\0", b".").decode()

threads, libc = ThreadPoolExecutor(), ctypes.CDLL(None)
libc.mmap.restype = ctypes.c_void_p
print(f"after stat: {page_after(os.fstat)}; after chmod: {page_after(os.fchmod, 0o644)}", flush=True)
os.close(device)
os._exit(0)
PY
uname -sr
seen=$(unshare --mount python3 "$dir/server.py" "$dir/mnt")
echo "$seen"
[ "$seen" = "after stat: old+new; after chmod: old...." ]
