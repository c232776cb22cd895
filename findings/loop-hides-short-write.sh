#!/bin/bash
# Linux 6.18.44, the loop driver: if the filesystem of a sparse image runs out of space in the middle of a request, the
# device reports success for the whole request, and so does fsync(2). The rest of the data is lost, and reads as zeros.
# A request of which nothing fits fails with ENOSPC, as it should. Needs root, losetup and dd.
#
# Seen, for direct writes of 128 KiB to an image on a tmpfs that has room for the first MiB only:
#   across the end of the room: success; 65536 bytes read back as written
#   beyond the end of the room: No space left on device
set -euo pipefail
export LC_ALL=C
dir=$(mktemp -d)
device=
trap '[ -z "$device" ] || losetup -d "$device"; umount -l "$dir/pool"; rm -rf "$dir"' EXIT
cd "$dir"
mkdir pool
mount -t tmpfs -o size=1m none pool
truncate -s 2M pool/image
fallocate -l 1M pool/image
device=$(losetup -f --show pool/image)
head -c 128K /dev/zero | tr '\0' x >data

write_at() { dd if=data of="$device" bs=128K oflag=direct,seek_bytes seek="$1" conv=fsync status=none 2>&1 && echo success; }
read_at() { dd if="$device" bs=128K count=1 iflag=direct,skip_bytes skip="$1" status=none; }

uname -r
{
	echo "across the end of the room: $(write_at 960K); $(read_at 960K | tr -d '\0' | wc -c) bytes read back as written"
	echo "beyond the end of the room: $(write_at 1088K | sed -n '1s/.*: //p')"
} | tee output
diff - output <<'END'
across the end of the room: success; 65536 bytes read back as written
beyond the end of the room: No space left on device
END
