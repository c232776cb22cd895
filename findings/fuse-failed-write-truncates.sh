#!/bin/sh
# Linux 7.3, FUSE: after a direct write beyond the end of a file has failed, the kernel truncates the file to the size
# that it has cached. On a network filesystem that removes what other machines have appended. The SETATTR has the same
# bytes as that of ftruncate(2). If the write has a bad address, no WRITE precedes the SETATTR, and fcntl(2) sets
# O_DIRECT without a request. So the server gets no sign that the program has not asked for a truncation.
# Seen: "ftruncate: SETATTR; ENOSPC: WRITE SETATTR; EFAULT: SETATTR; same requests: True, to the size 3".
# fusefs/cleanup.go works around it.
#
# The subject is the running kernel, so nothing is installed. It needs root, python3 and unshare.
set -eu
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
mkdir "$dir/mnt"
cat >"$dir/server.py" <<'PY'
import ctypes, errno, fcntl, mmap, os, select, struct, sys
from concurrent.futures import ThreadPoolExecutor

LOOKUP, SETATTR, OPEN, WRITE, INIT, ENOSYS, ATOMIC_O_TRUNC = 1, 4, 14, 16, 26, 38, 1 << 3
PAGE, mount = os.sysconf("SC_PAGESIZE"), sys.argv[1]
device = os.open("/dev/fuse", os.O_RDWR)
options = f"fd={device},rootmode=40000,user_id=0,group_id=0".encode()
if ctypes.CDLL(None).mount(b"finding", mount.encode(), b"fuse", 0, options):
    sys.exit("cannot mount")

def reply(unique, body=b"", errno=0):
    os.write(device, struct.pack("=IiQ", 16 + len(body), -errno, unique) + body)

attr = struct.pack("=6Q10I", 2, 3, 0, 0, 0, 0, 0, 0, 0, 0o100644, 1, 0, 0, 0, PAGE, 0)  # 3 bytes
truncations = []

def serve(*call):
    """Makes a call. Returns its future, and the names of the changes that the kernel has requested."""
    call, changes = threads.submit(*call), []
    while not call.done():
        if not select.select([device], [], [], 0.01)[0]:
            continue
        request = os.read(device, 1 << 20)
        _, opcode, unique = struct.unpack_from("=IIQ", request)
        if opcode == INIT:
            reply(unique, struct.pack("=4I2H2I", 7, 31, 0, ATOMIC_O_TRUNC, 0, 0, PAGE, 1).ljust(64, b"\0"))
        elif opcode == LOOKUP:
            reply(unique, struct.pack("=4Q2I", 2, 0, 0, 0, 0, 0) + attr)
        elif opcode == OPEN:
            reply(unique, bytes(16))
        elif opcode == WRITE:
            changes.append("WRITE")
            reply(unique, errno=errno.ENOSPC)
        elif opcode == SETATTR:
            changes.append("SETATTR")
            truncations.append(request[16:])  # all but the length, the opcode and the serial number
            reply(unique, bytes(16) + attr)
        else:
            reply(unique, errno=ENOSYS)
    return call, " ".join(changes)

threads = ThreadPoolExecutor(1)
file = serve(os.open, mount + "/file", os.O_WRONLY)[0].result()
seen = ["ftruncate: " + serve(os.ftruncate, file, 3)[1]]
serve(fcntl.fcntl, file, fcntl.F_SETFL, os.O_DIRECT)[0].result()
for protection in mmap.PROT_READ, 0:
    write, changes = serve(os.pwrite, file, mmap.mmap(-1, PAGE, prot=protection), PAGE)
    seen.append(f"{errno.errorcode[write.exception().errno]}: {changes}")
size, = struct.unpack_from("=Q", truncations[-1], 24 + 16)
print("; ".join(seen) + f"; same requests: {len(set(truncations)) == 1}, to the size {size}", flush=True)
os.close(device)
os._exit(0)
PY
uname -sr
seen=$(unshare --mount python3 "$dir/server.py" "$dir/mnt")
echo "$seen"
[ "$seen" = "ftruncate: SETATTR; ENOSPC: WRITE SETATTR; EFAULT: SETATTR; same requests: True, to the size 3" ]
