#!/bin/sh
# If rsync 3.5.0 is interrupted while its receiver is in write(2), the receiver writes the same 256 KiB a second time as it
# exits. With --inplace, the partial file is then no prefix of the source, although every write has succeeded. A resumed
# "rsync --append" keeps the wrong block and exits with 0; "--append-verify" repairs the file. The longer a write takes,
# the likelier this is, so it looks like a fault of a network filesystem. Here strace delays one write to a local file.
# Seen: a partial file of 1048576 bytes after three writes, and after --append "src dst differ: byte 786434".
set -eu
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"
apt-get download -qq rsync=3.5.0+ds1-0+deb12u1 libpopt0=1.19+dfsg-1 strace=6.1-0.1 libunwind8=1.6.2-3 2>/dev/null
for package in ./*.deb; do dpkg -x "$package" .; done
LD_LIBRARY_PATH=$(echo "$dir"/usr/lib/*-linux-gnu)
PATH=$dir/usr/bin:$PATH
export LD_LIBRARY_PATH
block=262144
seq 1000000 >src
strace -f -o /dev/null -P "$dir/dst" -e trace=write -e inject=write:delay_exit=6000000:when=3 \
	timeout -s INT 3 rsync --inplace src "$dir/dst" 2>/dev/null || true
test "$(wc -c <dst)" -eq $((4 * block))
cmp --bytes=$block --ignore-initial=$((2 * block)):$((3 * block)) dst dst
cp dst verified
rsync --append src dst
cmp src dst | grep -F ' 786434,'
rsync --append-verify src verified
cmp src verified
