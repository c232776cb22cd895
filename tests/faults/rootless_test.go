package faults

import (
	"os"
	"path/filepath"
	"testing"

	"dfs/tests/testenv"
)

// rootlessScript runs in a mount namespace of its own. $0 is dfs, $1 an empty directory, and $2 "yes" if ordinary users
// have the FUSE control filesystem.
const rootlessScript = `
cd "$1"; cp "$0" dfs; chown nobody .
mknod -m 666 fuse c 10 229; mount --bind fuse /dev/fuse
mount -t "$(test "$2" = yes && echo fusectl || echo tmpfs)" none /sys/fs/fuse/connections
user="setpriv --reuid=nobody --regid=nogroup --clear-groups env HOME=$1"
trap 'touch stop; $user ./dfs dev stop c > /dev/null; wait' EXIT
$user ./dfs dev start c
pid=$(cat c/node1/data/lock)
starts=$(grep -c msg=starting c/node1/log)

$user mkdir c/mnt1/d
$user sh -c 'until test -e stop; do test -e c/mnt1/d || true > c/mnt1/stray; done 2> /dev/null || true' &
$user perl -MPOSIX -e 'open LAST, ">last"; chdir "c/mnt1/d";
	for ($i = 1; mkfifo($i, 0600); $i++) { sysseek LAST, 0, 0; syswrite LAST, $i }' &
until test -s last; do sleep 0.1; done

# Stop the mount and recall its lease, until that has cost it a queue. It has one if history lacks the last file. A recall
# without a queue would only get the mount banned for a minute.
until test $(grep -c msg=starting c/node1/log) -gt $starts; do
	if $user ./dfs status --json --data c/node1/data | grep '"exclusive": [1-9]'; then
		kill -STOP $pid || true
		$user test -e "c/mnt2/@t=$(date +%s.%N)/d/$(cat last)" || $user ls c/mnt2/d > /dev/null
		kill -CONT $pid || true
	fi
	sleep 0.5
done

# The node continues its mount after that fence, and after a kill.
$user test -d c/mnt1/d
if $user sync c/mnt1/d; then exit 1; fi
$user sync c/mnt1/d
start_node() { $user setsid -f ./dfs node --data "$PWD/c/node1/data" >> c/node1/log 2>&1; }
$user ./dfs dev kill c 1; start_node
until $user ls c/mnt1; do sleep 0.1; done

# Without its watchdog, the mount is dead for good.
pid=$(cat c/node1/data/lock); kill -STOP $pid; kill -9 $(grep -l "^PPid:.$pid$" /proc/[0-9]*/status | cut -d / -f 3)
$user ./dfs dev kill c 1; start_node

# The node says what it waits for, and lets the others delete files.
until $user ./dfs status --data c/node1/data | grep 'fusermount3 -u -z'; do sleep 0.1; done
$user mkdir c/mnt2/q
$user ./dfs quota set c/mnt2/q --size 10MiB --history 1GiB
$user sh -ec 'cd c/mnt2/q; head -c 8M /dev/zero > f; sync f; rm f; until head -c 8M /dev/zero > g; do :; done'

# It gives the others their quorum, and leaves the dead mount alone.
$user ./dfs dev kill c 3
$user mkdir c/mnt2/later
$user ls c/mnt1 2>&1 | grep 'not connected'
touch stop; wait

$user fusermount3 -u -z c/mnt1
until $user test -d c/mnt1/later; do test ! -e c/mnt1/stray; sleep 0.1; done # it would not mount over that
`

// Without root, a node continues its mount where it can. A dead mount stays in place until its user removes it, so that
// no program writes to the directory below it.
func TestMountWithoutRoot(t *testing.T) {
	if os.Geteuid() != 0 {
		testenv.Unavailable(t, "a mount namespace requires root")
	}
	testenv.NeedPrograms(t, "fusermount3", "setpriv", "unshare")
	for _, control := range []string{"yes", "no"} {
		t.Run("control filesystem: "+control, func(t *testing.T) {
			dir := must(os.MkdirTemp("", "rootless"))(t) // other users cannot enter t.TempDir
			defer os.RemoveAll(dir)
			_, err := tryShell(`exec timeout -s KILL 240 unshare --mount --pid --kill-child --mount-proc sh -exc "$@"`,
				"", rootlessScript, binary, dir, control)
			if err != nil {
				log, _ := os.ReadFile(filepath.Join(dir, "c", "node1", "log"))
				t.Errorf("%v\nthe node has logged:\n%s", err, log)
			}
		})
	}
}
