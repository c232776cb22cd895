#!/bin/sh
# Linux 7.3, FUSE: once a server accepts FUSE_ALLOW_IDMAP, only the requests that create an inode carry the
# caller's user ID. All others have 4294967295, even on a plain mount when no idmapped one exists. A server
# in a PID namespace of its own gets no process ID for outside callers either, so it cannot tell who they are.
# Seen: "without: mkdir 7, chmod 7; with: mkdir 7, chmod 4294967295".
# fusefs/config.go therefore allows idmapped mounts only in the initial PID namespace.
#
# The subject is the running kernel, so nothing is installed. It needs root, python3 and unshare.
set -eu
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
chmod 755 "$dir"
mkdir "$dir/mnt"
cat >"$dir/server.py" <<'PY'
import ctypes, errno, os, select, struct, subprocess, sys

LOOKUP, GETATTR, SETATTR, MKDIR, INIT = 1, 3, 4, 9, 26
INIT_EXT, ALLOW_IDMAP, USER = 1 << 30, 1 << (40 - 32), 7
mount, flags2 = sys.argv[1], ALLOW_IDMAP * (sys.argv[2] == "with")
device = os.open("/dev/fuse", os.O_RDWR)
options = f"fd={device},rootmode=40000,user_id=0,group_id=0,allow_other,default_permissions".encode()
if ctypes.CDLL(None).mount(b"finding", mount.encode(), b"fuse", 0, options):
    sys.exit("cannot mount")

def reply(unique, body=b"", error=0):
    os.write(device, struct.pack("=IiQ", 16 + len(body), -error, unique) + body)

users = {}
script = 'mkdir "$0/new"; chmod 700 "$0"'
caller = subprocess.Popen(["sh", "-c", script, mount], user=USER, stderr=subprocess.DEVNULL)
while caller.poll() is None:
    if not select.select([device], [], [], 0.01)[0]:
        continue
    _, opcode, unique, _, user = struct.unpack_from("=IIQQI", os.read(device, 1 << 20))
    users[opcode] = user
    if opcode == INIT:
        reply(unique, struct.pack("=4I2H2I2HI", 7, 41, 0, INIT_EXT, 0, 0, 4096, 1, 0, 0, flags2).ljust(64, b"\0"))
    elif opcode == GETATTR:
        reply(unique, bytes(16) + struct.pack("=6Q10I", 1, 0, 0, 0, 0, 0, 0, 0, 0, 0o40755, 2, USER, 0, 0, 4096, 0))
    else:
        reply(unique, error=errno.ENOENT if opcode == LOOKUP else errno.EROFS)
print(f"{sys.argv[2]}: mkdir {users[MKDIR]}, chmod {users[SETATTR]}")
PY
uname -sr
try() { unshare --mount python3 "$dir/server.py" "$dir/mnt" "$1"; }
seen="$(try without); $(try with)"
echo "$seen"
[ "$seen" = "without: mkdir 7, chmod 7; with: mkdir 7, chmod 4294967295" ]
