#!/bin/sh
# Linux 7.3, FUSE with ASYNC_DIO: io_submit(2) of a direct write with RWF_APPEND waits for the reply, because the
# write extends the file. But the kernel chooses the offset before it asks for security.capability, and compares
# it with the size afterwards. If the server raises the size in between, the append is sent as an asynchronous
# overwrite at the old end.
# Seen: "alone: offset 3, caller waits; grown to 8: offset 4, caller has returned".
# fusefs/internal/kcache/appends.go works around it.
#
# The subject is the running kernel, so nothing is installed. It needs x86-64, root, python3 and unshare.
set -eu
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
mkdir "$dir/mnt"
cat >"$dir/server.py" <<'PY'
import ctypes, os, select, struct, sys, time
from concurrent.futures import ThreadPoolExecutor

LOOKUP, OPEN, WRITE, GETXATTR, INIT, ENOSYS, ENODATA = 1, 14, 16, 22, 26, 38, 61
PAGE, mount = os.sysconf("SC_PAGESIZE"), sys.argv[1]
device = os.open("/dev/fuse", os.O_RDWR)
options = f"fd={device},rootmode=40000,user_id=0,group_id=0".encode()
if ctypes.CDLL(None).mount(b"finding", mount.encode(), b"fuse", 0, options):
    sys.exit("cannot mount")

def reply(unique, body=b"", errno=0):
    os.write(device, struct.pack("=IiQ", 16 + len(body), -errno, unique) + body)

def attr(size):
    return struct.pack("=6Q10I", 2, size, 0, 0, 0, 0, 0, 0, 0, 0o100644, 1, 0, 0, 0, PAGE, 0)

def serve(grows, function, *args):
    """Calls a function and answers its requests. Returns its result, or for io_submit what its WRITE shows."""
    call = threads.submit(function, *args)
    while function == submit or not call.done():
        if not select.select([device], [], [], 0.01)[0]:
            continue
        request = os.read(device, 1 << 20)
        _, opcode, unique = struct.unpack_from("=IIQ", request)
        if opcode == INIT:
            reply(unique, struct.pack("=4I2H2I", 7, 31, 0, ASYNC_DIO, 0, 0, PAGE, 1).ljust(64, b"\0"))
        elif opcode == LOOKUP:
            reply(unique, struct.pack("=4Q2I", 2, 0, 0, 0, 0, 0) + attr(3))
        elif opcode == OPEN:
            reply(unique, bytes(16))
        elif opcode == GETXATTR:
            if grows:
                reply(0, struct.pack("=2Q2I", 2, 7, 1, 0) + b"y", errno=-STORE)
            reply(unique, errno=ENODATA)
        elif opcode == WRITE:
            time.sleep(1)
            state = "has returned" if call.done() else "waits"
            reply(unique, struct.pack("=2I", 1, 0))
            call.result()
            return "offset %d, caller %s" % (struct.unpack_from("=Q", request, 48)[0], state)
        else:
            reply(unique, errno=ENOSYS)
    return call.result()

def submit():
    block = struct.pack("=Q2I2HI2Q24x", 0, 0, os.RWF_APPEND, PWRITE, 0, file, ctypes.addressof(data), 1)
    libc.syscall(IO_SUBMIT, context, ctypes.c_long(1), ctypes.byref(ctypes.c_char_p(block)))

ASYNC_DIO, STORE, PWRITE, IO_SETUP, IO_SUBMIT = 1 << 15, 4, 1, 206, 209
threads, libc, context, data = ThreadPoolExecutor(), ctypes.CDLL(None), ctypes.c_ulong(), ctypes.c_char(b"x")
libc.syscall(IO_SETUP, 8, ctypes.byref(context))
file = serve(False, os.open, mount + "/file", os.O_WRONLY | os.O_DIRECT)
print("alone: %s; grown to 8: %s" % (serve(False, submit), serve(True, submit)), flush=True)
os.close(device)
os._exit(0)
PY
uname -sr
seen=$(unshare --mount python3 "$dir/server.py" "$dir/mnt")
echo "$seen"
[ "$seen" = "alone: offset 3, caller waits; grown to 8: offset 4, caller has returned" ]
