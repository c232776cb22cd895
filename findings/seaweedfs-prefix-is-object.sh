#!/bin/sh
# SeaweedFS 4.18, S3: after a PUT of a/b into a bucket with versions, a HEAD of the key a succeeds, although nobody has
# written that key. Amazon S3 answers 404, and so does SeaweedFS in a bucket without versions.
# Seen: "plain 404, versioned 200". internal/backup/store does not try to delete an empty object that is not listed.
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
echo '<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>' >versioning
for bucket in plain versioned; do
	ask $bucket -X PUT >/dev/null
	[ $bucket = plain ] || ask "$bucket?versioning=" -T versioning >/dev/null
	ask $bucket/a/b -T object >/dev/null
done
echo "plain $(ask plain/a -I), versioned $(ask versioned/a -I)"
SH
seen=$(cd "$dir" && unshare --net --mount --pid --fork sh run)
echo "$seen"
[ "$seen" = "plain 404, versioned 200" ]
