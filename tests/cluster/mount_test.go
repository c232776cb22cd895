package cluster

import (
	"context"
	"os"
	"os/exec"
	"path/filepath"
	"testing"
	"time"

	"dfs/tests/testenv"
)

// scriptPrelude precedes the scripts of runIsolated.
const scriptPrelude = `
ip link set lo up
mount -t tmpfs run /run
mkdir bin; cp "$0" bin/dfs; PATH=$PWD/bin:$PATH
await() { set +x; until "$@"; do sleep 0.05; done > /dev/null 2>&1; set -x; }
fails() { if "$@"; then return 1; fi; }
status_has() { dfs status --json --data "$1" | grep -q "$2"; }
pid_of() { cat "$1/lock"; }
`

// clientPrelude starts five nodes with TLS, and puts a client of theirs into ./fstab.
const clientPrelude = `
mkdir sbin m node; for helper in mount.dfs {mount,umount}.{fuse,fuseblk}.dfs; do ln -s "$PWD/bin/dfs" sbin/$helper; done
mount --bind sbin /sbin
ended() { dfs status --data client 2>&1 | grep 'no client is running'; }
start_node() { dfs node --data d$1 2>> log$1 & }
dfs init --data d1 --listen 127.0.0.1:7940 --mount "$PWD/node" --shards 8
start_node 1; await grep -q serves log1
for n in 2 3 4 5; do
	dfs join "$(dfs token create --data d1)" --data d$n --listen 127.0.0.$n:7940
	start_node $n; await grep -q serves log$n
done
await fails status_has d1 rebalancing
dfs mount "$(dfs token create --client --data d1)" m --data client
umount m
echo "$PWD/client $PWD/m dfs _netdev,nofail,x-systemd.mount-timeout=5 0 0" > fstab
export LIBMOUNT_FSTAB=$PWD/fstab
`

// runIsolated runs prelude and a script of testdata in an empty directory, as the first process of a machine with
// its own mounts and network.
func runIsolated(t *testing.T, prelude, name string) {
	if os.Geteuid() != 0 {
		testenv.Unavailable(t, "namespaces require root")
	}
	testenv.NeedPrograms(t, "unshare", "nsenter", "ip", "flock", "perl", "setpriv", "fusermount3")
	t.Parallel()
	script, err := os.ReadFile(filepath.Join("testdata", name))
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithTimeout(t.Context(), 3*time.Minute)
	defer cancel()
	cmd := exec.CommandContext(ctx, "unshare", "--mount", "--net", "--pid", "--kill-child", "--mount-proc",
		"bash", "-exc", scriptPrelude+prelude+string(script), binary)
	cmd.Dir, cmd.WaitDelay = t.TempDir(), time.Second
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Errorf("%v\n%s", err, out)
		for _, pattern := range []string{"log*", "*/log"} {
			logs, _ := filepath.Glob(filepath.Join(cmd.Dir, pattern))
			for _, path := range logs {
				text, _ := os.ReadFile(path)
				t.Logf("%s ends with:\n%s", path, text[max(0, len(text)-4000):])
			}
		}
	}
}

// syncfs(2) makes the changes of a client durable, gives up without a cluster, and leaves no loop device behind.
func TestClientSyncfs(t *testing.T) { runIsolated(t, clientPrelude, "client_syncfs.sh") }

// ND10: a node stores and votes whatever happens to its mount, says why it has none, and mounts when it can.
func TestNodeWithMountProblems(t *testing.T) { runIsolated(t, "", "mount_problems.sh") }

// CM4: a client in /etc/fstab works as mount(8) expects, also while its cluster is down.
func TestClientInFstab(t *testing.T) { runIsolated(t, clientPrelude, "client_fstab.sh") }

// CM5, U35: a client, and a container that uses it, survive upgrades, kills and fences.
func TestClientRestarts(t *testing.T) { runIsolated(t, clientPrelude, "client_restarts.sh") }

// U35: a container that uses the mount of a node survives kills and fences of the node.
func TestNodeRestarts(t *testing.T) { runIsolated(t, clientPrelude, "node_restarts.sh") }
