#!/bin/sh
# dbench 4.0 gives each of its processes a directory by replacing "client1" in the paths of its load file. It also
# replaces that word in the directory given with -D, so the first process works in another directory than the one to be
# measured. "dfs dev start --clients" names its mounts client1, client2 and so on.
# Seen with -D client1: "open client0/clients/client0 failed for handle 16385 (No such file or directory)". With
# -D other, the same load succeeds.
set -eu
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"
apt-get download -qq dbench=4.0-2.1 libpopt0=1.19+dfsg-1 2>/dev/null
for package in ./*.deb; do dpkg -x "$package" .; done
LD_LIBRARY_PATH=$(echo "$dir"/usr/lib/*-linux-gnu)
export LD_LIBRARY_PATH
mkdir other client1
usr/bin/dbench -c usr/share/dbench/client.txt -t 1 -D other 1 | grep '^Throughput'
usr/bin/dbench -c usr/share/dbench/client.txt -t 1 -D client1 1 | grep -F 'open client0/clients/client0 failed'
