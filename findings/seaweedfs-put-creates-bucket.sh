#!/bin/sh
# SeaweedFS 4.18, S3: an administrator's PUT of an object into a bucket that does not exist creates the bucket,
# where Amazon S3 answers NoSuchBucket. A misspelled or deleted bucket thus becomes one without object lock.
# Seen: "bucket 404, put 200, bucket 200". internal/backup/store asks for the bucket before each PUT.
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
	curl -s -m 60 -o /dev/null -w '%{http_code}' --noproxy '*' --aws-sigv4 aws:amz:us-east-1:s3 -u finding:finding-secret \
		-H 'x-amz-content-sha256: UNSIGNED-PAYLOAD' "$@" "http://127.0.0.1:8333/$path"
}
for _ in $(seq 120); do [ "$(ask '')" = 200 ] && break; sleep 0.5; done
echo data >object
echo "bucket $(ask missing -I), put $(ask missing/object -T object), bucket $(ask missing -I)"
SH
seen=$(cd "$dir" && unshare --net --mount --pid --fork sh run)
echo "$seen"
[ "$seen" = "bucket 404, put 200, bucket 200" ]
