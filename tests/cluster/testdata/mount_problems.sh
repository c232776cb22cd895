# Of two nodes, the first can write only while the second stores and votes.
mkdir m1 parent parent/m2
m2=$PWD/parent/m2
dfs init --data d1 --listen 127.0.0.1:7940 --mount "$PWD/m1"
dfs node --data d1 2> log1 &
await grep -q serves log1
dfs join "$(dfs token create --data d1)" --data d2 --listen 127.0.0.2:7940 --mount "$m2"
start() { "$@" dfs node --data d2 2>> log2 & node=$!; }
stop() { kill $node; wait $node; }
votes() { echo $((++round)) > m1/file; sync m1/file; }
mounts() { votes; await grep -qx $round "$m2/file"; await fails status_has d2 mount_problem; }
reports() { await status_has d2 "mount_problem.*$1"; votes; grep -q "$1" log2; }
start; mounts

# The mount is unmounted, aborted, or detached while in use.
await umount "$m2"; mounts
exec 3< "$m2/file"
fails umount -f "$m2"; mounts
exec 3< "$m2/file"
umount -l "$m2"; reports 'still use the mount'
exec 3<&-; mounts

# Stray files are reported until they are moved, and stay intact.
stop; echo stray > "$m2/job.log"; start; mounts
status_has d2 'mount_hides.*job.log'; grep -q job.log log2
mkdir below; mount --bind --make-private parent below
grep -q stray below/m2/job.log; rm below/m2/job.log; umount below
await fails status_has d2 mount_hides

# The mount point is missing, a file, or another mount. The node can be upgraded meanwhile.
stop; rmdir "$m2"; start; reports 'does not exist'
dfs node reload --data d2; reports 'does not exist'
touch "$m2"; reports 'not a directory'
mount -t tmpfs none parent; mkdir "$m2"; mounts
stop; umount parent; rm "$m2"; mkdir "$m2"
mount -t tmpfs none "$m2"; touch "$m2/inside"; start; mounts
kill -9 $node; fails wait $node; start; mounts
stop; test -e "$m2/inside"; umount "$m2"; start; mounts

# The mount point is in a filesystem that hangs, and then in one that is dead.
stop
exec 3<> /dev/fuse
mount -i -c -t fuse -o fd=3,rootmode=40000,user_id=0,group_id=0 hung "$PWD/parent"
exec 4>&3 3>&-; start 4>&-; reports 'not responding'
exec 4>&-; reports 'is stale'
umount -l -c "$PWD/parent"; mounts

# There is no FUSE device, or no permission to mount.
stop; mknod nothing c 10 254; mount --bind nothing /dev/fuse; start; reports /dev/fuse
umount /dev/fuse; mounts
stop; start setpriv --bounding-set -sys_admin; reports 'not permitted'

# The other node can still delete files.
mkdir m1/q; dfs quota set m1/q --size 10MiB
head -c 2M /dev/zero > m1/q/file
used() { dfs quota m1 | grep "^$1"; }
await used '2.0 MiB'; rm m1/q/file; await used '0 B'
stop
