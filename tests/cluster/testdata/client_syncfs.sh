# Plain sync would wait for the mounts of all other tests.
fill() { mkdir "$1"; perl -e 'for (1..400) { open F, ">", "$ARGV[0]/$_" or die; print F "data"; close F or die }' "$1"; }
# The kernel gives each use of a loop device a new sequence number.
use_of() { cat "/sys/dev/block/$1/diskseq" 2> /dev/null || true; }
device_of() { findmnt -rn -o MAJ:MIN "${@:2}" -M "$PWD/$1"; }
is_released() { test -z "$2" || test "$(use_of "$1")" != "$2"; }

mount m
fails eval 'dfs status -v --data client | grep "sync -f"'
fails eval 'dfs status -v --data d1 | grep "sync -f"'
df m | grep "$PWD/client"
device=$(device_of m); use=$(use_of $device)

# What sync -f has covered survives the client.
fill m/a; exec 3> m/a/open; echo one >&3; echo two >&3
pid=$(pid_of client); sync -f m; kill -9 $pid; exec 3>&-
test "$(cat node/a/* | wc -c)" = 1608

# It still works after the restart in place, after a live upgrade, and through a bind mount.
await touch m/back; await sync -f m
dfs client reload --data client
mkdir bound; mount --bind m/a bound
fill bound/b; sync -f bound; test "$(ls node/a/b | wc -l)" = 400
umount bound m; await ended; await is_released $device $use

# A client that is killed as the last process of its mount namespace exits, and frees its loop device.
unshare --mount dfs mount client m --foreground 2> log-alone & pid=$!
await status_has client '"phase": "serving"'; await nsenter --mount --target $pid test -e "$PWD/m/back"
device=$(device_of m --task $pid); use=$(use_of $device)
kill -STOP $pid; helpers=$(cat /proc/$pid/task/*/children); kill -9 $helpers
for helper in $helpers; do await fails test -e /proc/$helper/ns/mnt; done
kill -9 $pid; wait $pid || true
await is_released $device $use

# Without the cluster, sync -f gives up. The changes are not lost.
mount m; exec 3> m/late; echo one >&3
kill -STOP $(jobs -p)
fails sync -f m
kill -CONT $(jobs -p)
exec 3>&-; await sync -f m; grep one node/late
umount m; await ended

# Without loop devices, the status says that sync does nothing. Newer kernels need none.
mount --bind /dev/null /dev/loop-control
mount m; touch m/plain
if [ -n "$use" ]; then dfs status -v --data client | grep 'sync -f do nothing'; fi
umount m
