#!/bin/sh
# SeaweedFS 4.18, S3: ListObjectVersions silently skips keys between pages. The server walks the directory a
# before a-b, but continues after the last key in byte order, in which a-b/1 comes before a/1.
# Seen: "one page: a-b/1 a/1 a/2 a/3 c/1; pages of 2: a/1 a/2 a/3 c/1".
# internal/backup/store completes a listing of several pages from the plain listing.
#
# It needs root, micromamba, curl, ip and unshare.
set -eu
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
micromamba create -y -q -p "$dir/env" --override-channels -c conda-forge seaweedfs=4.18 >&2
cat >"$dir/run" <<'SH'
ip link set lo up
mount -t tmpfs tmpfs /tmp # for its data and sockets
AWS_ACCESS_KEY_ID=finding AWS_SECRET_ACCESS_KEY=finding-secret \
	env/bin/weed -logtostderr server -dir /tmp -ip 127.0.0.1 -s3 -master.volumeSizeLimitMB 64 -volume.max 50 >log 2>&1 &
ask() { # path, options of curl...
	path=$1
	shift
	curl -s -m 60 -f --noproxy '*' --aws-sigv4 aws:amz:us-east-1:s3 -u finding:finding-secret \
		-H 'x-amz-content-sha256: UNSIGNED-PAYLOAD' "$@" "http://127.0.0.1:8333/$path"
}
for _ in $(seq 120); do ask '' >/dev/null && break; sleep 0.5; done
: >empty
ask bucket -X PUT
for key in a/1 a/2 a/3 a-b/1 c/1; do ask bucket/$key -T empty; done
field() { echo "$page" | grep -oP "(?<=<$1>)[^<]*"; }
list() { # keys on a page
	key= version=
	for _ in $(seq 10); do
		page=$(ask "bucket?key-marker=$key&max-keys=$1&version-id-marker=$version&versions=")
		field Key
		[ "$(field IsTruncated)" = true ] || break
		key=$(field NextKeyMarker | sed 's|/|%2F|g') version=$(field NextVersionIdMarker)
	done | paste -sd ' '
}
echo "one page: $(list 1000); pages of 2: $(list 2)"
SH
seen=$(cd "$dir" && unshare --net --mount --pid --fork sh run)
echo "$seen"
[ "$seen" = "one page: a-b/1 a/1 a/2 a/3 c/1; pages of 2: a/1 a/2 a/3 c/1" ]
