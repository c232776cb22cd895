#!/bin/sh
# MinIO RELEASE.2025-01-20, one drive: the answer to a PUT on a full disk depends on the size of the object. A small
# object gets the error for a full disk, but a large one gets an error that clients retry.
# Seen: "64K 507 XMinioStorageFull, 4M 500 InternalError". For 1 MiB the answer varies, and has also been
# "400 IncompleteBody", which blames the client. The script does not check that size.
# internal/backup/store takes the first two for a full target, and repeats the request after the third.
#
# It needs root, micromamba, curl, ip and unshare.
set -eu
dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
micromamba create -y -q -p "$dir/env" --override-channels -c conda-forge minio-server=2025.01.20 >&2
cat >"$dir/run" <<'SH'
ip link set lo up
mkdir disk
mount -t tmpfs -o size=64m tmpfs disk
HOME=$PWD MINIO_ROOT_USER=finding MINIO_ROOT_PASSWORD=finding-secret \
	env/bin/minio server disk --address 127.0.0.1:9000 >log 2>&1 &
ask() { # path, options of curl...
	path=$1
	shift
	curl -s -m 60 -o answer -w '%{http_code}' --noproxy '*' --aws-sigv4 aws:amz:us-east-1:s3 -u finding:finding-secret \
		-H 'x-amz-content-sha256: UNSIGNED-PAYLOAD' "$@" "http://127.0.0.1:9000/$path"
}
for _ in $(seq 120); do [ "$(ask bucket -X PUT)" = 200 ] && break; sleep 0.5; done
cat /dev/zero >disk/filler 2>/dev/null
truncate -s -32K disk/filler
separator=
for size in 64K 4M; do
	head -c $size /dev/urandom >object
	printf '%s%s %s ' "$separator" $size "$(ask bucket/$size -T object)"
	sed -n 's|.*<Code>\(.*\)</Code>.*|\1|p' answer | tr -d '\n'
	separator=', '
done
SH
seen=$(cd "$dir" && unshare --net --mount --pid --fork sh run)
echo "$seen"
[ "$seen" = "64K 507 XMinioStorageFull, 4M 500 InternalError" ]
