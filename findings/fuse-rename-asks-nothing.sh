#!/bin/sh
# Linux 7.3, FUSE: rename(2) looks up the source and then the target. If another machine makes the same rename
# in between, both lookups return one node ID. The kernel takes the names for hard links, although the file has
# one link, and reports success without a RENAME request. With RENAME_NOREPLACE it reports EEXIST, also without
# a request, so the server cannot say that the source is gone.
# Seen: "plain: Success; RENAME_NOREPLACE: File exists; 0 requests to rename".
# Package fusefs works around the false success (U37).
#
# The subject is the running kernel, so nothing is installed. It needs root, python3 and unshare.
set -eu
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
mkdir "$dir/mnt"
cat >"$dir/server.py" <<'PY'
import ctypes, os, select, struct, sys
from concurrent.futures import ThreadPoolExecutor

LOOKUP, INIT, ENOSYS, FORGETS, RENAMES = 1, 26, 38, (2, 42), (12, 45)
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
        opcodes.append(opcode)
        if opcode == INIT:
            reply(unique, struct.pack("=4I2H2I", 7, 31, 0, 0, 0, 0, PAGE, 1).ljust(64, b"\0"))
        elif opcode == LOOKUP:
            reply(unique, struct.pack("=4Q2I", 2, 0, 0, 0, 0, 0) + attr(0))
        elif opcode not in FORGETS:
            reply(unique, errno=ENOSYS)
    return call.result()

def rename(flags):
    libc, AT_FDCWD = ctypes.CDLL(None, use_errno=True), -100
    failed = libc.renameat2(AT_FDCWD, f"{mount}/old".encode(), AT_FDCWD, f"{mount}/new".encode(), flags)
    return os.strerror(ctypes.get_errno() if failed else 0)

threads, opcodes, RENAME_NOREPLACE = ThreadPoolExecutor(), [], 1
print("plain: %s; RENAME_NOREPLACE: %s; %d requests to rename"
      % (serve(rename, 0), serve(rename, RENAME_NOREPLACE), sum(op in RENAMES for op in opcodes)), flush=True)
os.close(device)
os._exit(0)
PY
uname -sr
seen=$(unshare --mount python3 "$dir/server.py" "$dir/mnt")
echo "$seen"
[ "$seen" = "plain: Success; RENAME_NOREPLACE: File exists; 0 requests to rename" ]
