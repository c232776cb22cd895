#!/bin/sh
# memcached 1.6.18, meta commands: the limit of 250 bytes applies to a key's base 64 encoding, not to
# the key. An item whose key has 187 to 250 bytes can be stored and read, but not with the flag b.
# Seen: "186: HD HD, 187: HD CLIENT_ERROR". The memcached profile encodes only the keys that need it.
set -eu
dir=$(mktemp -d)
trap 'kill ${server:-} 2>/dev/null; rm -rf "$dir"' EXIT
cd "$dir"
apt-get download -qq memcached=1.6.18-1+deb12u1 libevent-2.1-7 libsasl2-2 2>/dev/null
for deb in ./*.deb; do dpkg -x "$deb" .; done
LD_LIBRARY_PATH=$(echo usr/lib/*-linux-gnu) usr/bin/memcached -u "$(id -un)" -s "$dir/socket" &
server=$!
for _ in $(seq 100); do [ -S socket ] || sleep 0.1; done
seen=$(python3 - <<'PY'
import base64, socket
s = socket.socket(socket.AF_UNIX)
s.connect("socket")
replies = s.makefile()
def ask(request):
    s.sendall(request + b"\r\n")
    return replies.readline().split()[0]
def probe(key):
    ask(b"ms %s 1\r\nx" % key)
    return "%d: %s %s" % (len(key), ask(b"mg " + key), ask(b"mg %s b" % base64.b64encode(key)))
print(probe(b"k" * 186) + ", " + probe(b"k" * 187))
PY
)
echo "$seen"
[ "$seen" = "186: HD HD, 187: HD CLIENT_ERROR" ]
