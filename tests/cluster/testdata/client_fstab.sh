exits() { local code=0; "${@:2}" || code=$?; test $code = "$1"; }
has_option() { findmnt -n -o OPTIONS "$PWD/m" | tr , '\n' | grep -qx "$1"; }

findmnt --verify --tab-file fstab
mount -a -f; fails findmnt "$PWD/m"
exits 1 mount -o bogus m
exits 32 mount -t dfs "$PWD/nothing" m

# Mounting is idempotent, and says what it hides.
echo stray > m/stray
mount -a -n -s -v -o bogus 2>&1 | grep 'hides files.*stray'
mount -a; test "$(grep -c " $PWD/m " /proc/mounts)" = 1
df m | grep "$PWD/client"

# A remount keeps open files and locks, and is refused as a whole.
exec 3> m/file; flock 3; echo one >&3
mount -o remount m
exits 32 mount -o remount,ro m; has_option rw
exits 32 mount -o remount,noexec,cache=1s m; fails has_option noexec
mount -o remount,noexec m; has_option noexec
echo two >&3; sync m/file; fails flock -n node/file true
exec 3< m/file
mount -o remount,ro m; fails touch m/new
test "$(cat <&3 | wc -l)" = 2; exec 3<&-
umount m; mount -o ro m; fails touch m/new
mount -o remount,rw m; touch m/new
LIBMOUNT_FSTAB=/dev/null mount -o remount,ro m; fails touch m/new
umount -a -t fuse.dfs,fuseblk.dfs -O ro; fails findmnt "$PWD/m"; await ended

# The options that every filesystem has take effect.
ln -s file node/link
mount -o nosymfollow,lazytime m; has_option lazytime; fails cat m/link; umount m
mount -o strictatime m
for _ in 1 2 3; do before=$(stat -c %x m/file); sleep 0.05; cat m/file; test "$(stat -c %x m/file)" != "$before"; done
umount m
syncs() { for n in 1 2 3 4 5; do dfs status --json --data d$n; done | awk '$1 ~ /"syncs"/ { n += $2 } END { print n }'; }
for option in sync dirsync; do
	mount -o $option m; has_option $option
	before=$(syncs); mkdir $(seq -f m/$option%g 200); test $(($(syncs) - before)) -ge 400
	umount m
done

# suid and dev follow the rules of mount(8), although it does not pass these words on.
mknod node/zero c 1 5
mount -o suid,dev m; fails has_option nosuid; head -c1 m/zero > /dev/null
mount -o remount,nosuid,nodev m; has_option nosuid; fails head -c1 m/zero
mount -o remount,suid,nodev m; fails has_option nosuid; has_option nodev; umount m
mount -o nosuid m; has_option nosuid; fails has_option nodev; umount m
dfs mount client m; has_option nosuid; has_option nodev
LIBMOUNT_FSTAB=/dev/null mount -o remount,noexec m; has_option nosuid; has_option nodev; umount m

# The mount point may be another mount, such as a container's volume, which stays intact.
mount -t tmpfs volume m; touch m/inside
mount m 2>&1 | grep 'hides files.*inside'; test -e m/file
umount m; test -e m/inside; umount m

# A read-only token stays read-only.
mkdir limited; dfs mount "$(dfs token create --client --read-only --data d1)" limited --data reader
exits 32 mount -o remount,rw limited; umount limited

# Without the cluster, the mount waits, and can be unmounted.
kill $(jobs -p); wait
exits 32 mount -o fg,timeout=1s m
mount -a; status_has client '"phase": "waiting"'
mount -a; fails timeout 0.2 cat m/file
umount m; await ended
mount -a
cat m/file > seen & reader=$!
for n in 1 2 3 4 5; do start_node $n; done
wait $reader; grep two seen; touch m/later
umount m; grep stray m/stray

# Node 1 may still be probing its new mount. If the end of the script killed the node together with its watchdog, that
# thread would wait for its own server for ever.
kill $(jobs -p); wait
