mount -o noexec m
mkdir -p m/volume/sub box; echo old > m/volume/data

# The container has a subdirectory, and learns of no later mount.
unshare --mount --propagation private sh -c 'mount --bind m/volume box; umount -i -l m; cd box/sub; exec sleep 1000' &
box=$!
await grep -q sleep /proc/$box/comm
inside=/proc/$box/root$PWD/box
container_works() {
	echo $((++round)) > "$inside/new"; sync "$inside/new"; grep -x $round node/volume/new
	echo $round > node/volume/sub/seen; grep -x $round /proc/$box/cwd/seen
	ls "$inside" | grep data
}
container_works

# An upgrade keeps open files, removed files and locks, under load.
exec 3> m/locked 4<> m/removed; flock 3; echo kept > m/removed; rm m/removed
sh -ec 'exec > m/load; i=0; until test -e stop; do echo $((i += 1)); done' 3>&- 4>&- & load=$!
for _ in 1 2; do
	cp "$0" bin/next; mv bin/next bin/dfs
	dfs client reload --data client
	test /proc/"$(pid_of client)"/exe -ef bin/dfs
	echo line >&3; fails flock -n node/locked true
	flock m/other true
done
touch stop; wait $load; seq "$(wc -l < node/load)" | cmp - node/load
grep kept <&4; exec 4<&-; container_works

# A binary that cannot take over changes nothing.
cp bin/dfs bin/good; rm bin/dfs; printf '#!/bin/sh\necho estate=0\n' > bin/dfs; chmod +x bin/dfs
fails bin/good client reload --data client
mv bin/good bin/dfs; echo line >&3

# After a kill, what was open fails, and nothing else.
restarted() { test "$(pid_of client)" != $pid && status_has client '"phase": "serving"'; }
fsync_fails() { fails perl -MIO::Handle -e 'exit !IO::Handle->new_from_fd(shift, "r")->sync' "$1"; }
for _ in 1 2; do
	exec 4< m/volume/data 5< m/volume 6>> m/unsynced; cat m/volume/data; echo lost >&6
	sh -c 'while cat m/load > /dev/null && echo x >> m/busy; do :; done' 3>&- 4<&- 5<&- 6>&- & load=$!
	pid=$(pid_of client); kill -9 $pid; await restarted; kill $load || true
	echo $round > node/volume/data
	fails cat <&4; fsync_fails 5; fsync_fails 6; fails echo more >&6
	grep -x $round m/volume/data; cmp m/unsynced node/unsynced
	fails cat <&4
	exec 4<&- 5<&- 6>&-
	await touch m/volume # the script has lost calls, and gets an error first
	container_works
done
fails echo more >&3; : > node/locked; flock -w 60 node/locked true
test "$(grep -c " $PWD/m .*noexec" /proc/mounts)" = 1

# So it is after an upgrade of that mount, and after a fence of the upgraded one.
# Another process holds the lock, because closing a file waits for the stopped client.
exec 3>&-; mkfifo resume
sh -c 'exec 3> m/locked; flock 3; echo line >&3; sync m/locked; read _ < resume; ! echo more >&3' & holder=$!
await test -s node/locked
dfs client reload --data client; container_works
incarnation=$(dfs status --json --data client | grep -m 1 '"incarnation"')
pid=$(pid_of client); kill -STOP $pid; flock node/locked true; kill -CONT $pid
await fails status_has client "$incarnation"; await status_has client '"phase": "serving"'
echo > resume; wait $holder; container_works; test "$(pid_of client)" = $pid

# If the keeper dies too, the status says what to do.
kill -9 $box; wait $box || true
pid=$(pid_of client); kill -9 "$(awk '$1 == "PPid:" { print $2 }' /proc/$pid/status)" $pid
await ended
command=$(dfs status --data "$PWD/client" 2>&1 | grep hint: | grep -o 'dfs mount .*'); await $command
grep line m/locked

# Without root, a killed client comes back too.
mkdir /run/user /run/user/m; cp bin/dfs /run/user; chown -R nobody /run/user
mknod -m 666 fuse c 10 229; mount --bind fuse /dev/fuse; chmod 777 node/volume
as_user() { setpriv --reuid=nobody --regid=nogroup --clear-groups env -C /run/user "$@"; }
as_user ./dfs mount "$(dfs token create --client --data d1)" m --data data
pid=$(pid_of /run/user/data); kill -9 $pid
await as_user touch m/volume/rootless; test -e node/volume/rootless
await as_user fusermount3 -u m

# umount ends all processes of the mount.
umount m; await fails grep -qs 'kee[p]$' -z /proc/*/cmdline
