mount m
mkdir -p node/volume/sub box; echo old > node/volume/data; sync node/volume/data
touch node/busy; sync node # a kill may come before the first write of the load below

# The container has a subdirectory of the node's mount, and learns of no later mount.
unshare --mount --propagation private sh -c 'mount --bind node/volume box; umount -i -l node m; cd box/sub; exec sleep 1000' &
box=$!
await grep -q sleep /proc/$box/comm
inside=/proc/$box/root$PWD/box
container_works() {
	await touch node/volume # if the script has lost calls, it gets an error first
	echo $((++round)) > "$inside/new"; sync "$inside/new"; grep -x $round m/volume/new
	echo $round > m/volume/sub/seen; grep -x $round /proc/$box/cwd/seen
	ls "$inside" | grep data
}
is_dead() { stat -f "$1" 2>&1 | grep 'not connected'; }
kill_node() { pid=$(pid_of d1); kill -9 $pid; wait $pid || true; }
restart_node() { start_node 1 4<&- 5<&- 6>&-; await status_has d1 '"phase": "serving"'; }
fsync_fails() { fails perl -MIO::Handle -e 'exit !IO::Handle->new_from_fd(shift, "r")->sync' "$1"; }
container_works

# While the node is dead, calls fail. Afterwards, what was open fails, and nothing else. The second kill follows an upgrade.
for _ in 1 2; do
	exec 4< node/volume/data 5< node/volume 6>> node/unsynced; flock 6; cat node/volume/data; echo lost >&6
	sh -c 'until test -e stop; do echo x >> node/busy; done 2> /dev/null' 4<&- 5<&- 6>&- & load=$!
	kill_node
	is_dead node; is_dead "$inside"; fails mkdir node/volume/sub/never
	echo $round > m/volume/data
	restart_node
	touch stop; wait $load || true; rm stop
	grep -x $round node/volume/data; cmp node/unsynced m/unsynced; cmp node/busy m/busy
	fails cat <&4; fsync_fails 5; fsync_fails 6; fails echo more >&6
	flock m/unsynced true
	exec 4<&- 5<&- 6>&-
	container_works
	dfs node reload --data d1
done
test "$(grep -c " $PWD/node " /proc/mounts)" = 1

# So it is after a fence. Another process holds the lock, because closing a file waits for the stopped node.
for n in 1 2 3 4 5; do
	sed -i '1i lock_grace = "5s"' d$n/node.toml; dfs node reload --data d$n
done
mkfifo resume
sh -c 'exec 3> node/locked; flock 3; echo line >&3; sync node/locked; read _ < resume; ! echo more >&3' & holder=$!
await test -s m/locked
incarnation=$(dfs status --json --data d1 | grep -m 1 '"incarnation"')
is_restarted() { dfs status --json --data d1 | grep -m 1 '"incarnation"' | grep -v "$incarnation"; }
pid=$(pid_of d1); kill -STOP $pid; flock m/locked true; kill -CONT $pid
await is_restarted; await status_has d1 '"phase": "serving"'
echo > resume; wait $holder; container_works; test "$(pid_of d1)" = $pid

# Other mount options need a new mount.
kill_node; sed -i '1i suid = true' d1/node.toml; restart_node
grep " $PWD/node " /proc/mounts | grep -v nosuid
grep 'restart the containers' log1; is_dead "$inside"; grep line node/locked

# A standalone node keeps its mount too, but never gives it to another filesystem.
up() { dfs up solo --data solo.data 2>> log.solo & await stat -f solo/@history; }
kill_solo() { pid=$(pid_of solo.data); kill -9 $pid; wait $pid || true; }
mkdir solo bound; up; mkdir solo/d; echo kept > solo/d/f; sync solo/d/f solo/d; mount --bind solo/d bound
kill_solo; cp -a solo.data older; up; grep kept bound/f

# If a directory is lost, its bind mount does not show the next directory with the same inode number.
mkdir solo/lost stranded; mount --bind solo/lost stranded; number=$(stat -c %i stranded)
kill_solo; rm -r solo.data; mv older solo.data; up
await mkdir solo/other; touch solo/other/secret; sync solo/other; test "$(stat -c %i solo/other)" = $number
for _ in 1 2; do
	fails ls stranded; fails touch stranded/new; grep kept bound/f; ls solo/other/secret
	kill_solo; up
done
kill_solo; rm -r solo.data; up; mkdir solo/stranger; is_dead bound; umount -i -l bound

# The watchdog of a dead node ends with the mount point, even if a bind mount is left.
mount --bind solo bound; kill_solo; is_dead solo; grep @fuse.dfs/ /proc/net/unix
umount -i -l solo; await fails grep @fuse.dfs/ /proc/net/unix; is_dead bound

# Nor does the watchdog keep a mount namespace alive.
export -f up await kill_solo pid_of is_dead
unshare --mount bash -ec 'up; kill_solo; is_dead solo; grep @fuse.dfs/ /proc/net/unix'
await fails grep @fuse.dfs/ /proc/net/unix
