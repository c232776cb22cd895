package faults

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"dfs/internal/api/control"
	"dfs/internal/cli/devcluster"
	"dfs/internal/leaf/ids"
)

// reinstalled is a cluster over TLS whose five nodes store their files in two directories each.
type reinstalled struct {
	*shelves
	dir string
}

func (r *reinstalled) diskPath(n, disk int) string {
	return filepath.Join(r.dir, fmt.Sprintf("disk%d-%d", n, disk))
}

// FT12: all machines lose their data directories twice. The first time, all disks remain. The second time, a node and all
// copies of some shards are gone too.
func TestAllDataDirectoriesAreLost(t *testing.T) {
	ctx, cancel := context.WithTimeout(context.Background(), waitTimeout)
	defer cancel()
	dev := must(devcluster.Deploy(ctx, binary, t.TempDir(), devcluster.Options{Nodes: 5, Shards: 16}))(t)
	r := &reinstalled{&shelves{cluster: &cluster{t: t, Cluster: dev, program: binary}}, t.TempDir()}
	r.registerCleanup()
	for n := 1; n <= 5; n++ {
		for disk := 1; disk <= 2; disk++ {
			r.must(os.Mkdir(r.diskPath(n, disk), 0o755))
			r.dfs(n, "disk", "add", "--force", r.diskPath(n, disk))
		}
		r.dfs(n, "disk", "remove", "0")
	}
	r.awaitDisks("all disks to be used", func(d control.Disk) bool { return (len(d.Groups) > 0) == (d.Number > 0) })
	r.checkAllDisksRemain()
	r.checkSomeDisksAreGone()
}

func (r *reinstalled) checkAllDisksRemain() {
	const state = `cat kept/* @snapshots/first/plan "@t=$1/plan" plan | md5sum; dfs quota kept | grep -o '50[.0]* MiB'`
	r.must(r.DeployClient(r.t.Context()))
	for n := 1; n <= 6; n++ { // each mount prefers other shards
		r.inMount(n, `mkdir -p kept; for i in $(seq 8); do echo "text $1 $i" >kept/$1-$i; done; sync kept/*`, strconv.Itoa(n))
	}
	past := strings.TrimSpace(r.inMount(1, `echo one >plan; mkdir @snapshots/first; echo two >plan; sync plan
		date +%s.%N; echo three >plan; sync plan; dfs quota set kept --size 50MiB >/dev/null 2>&1`))
	want := r.inMount(1, state, past)
	r.inMount(6, `exec 9>locked; flock 9; sleep 100 >/dev/null 2>&1 & echo $! >"$1/holder"`, r.dir)
	r.reinstall()
	r.shell(`kill $(cat "$0/holder"); umount -l "$1"`, r.dir, r.path(6))

	listen := r.Nodes[2].Config.Listen
	if out := r.command(3, 3, "init", "--listen", listen, "--disk", r.diskPath(3, 1)); !strings.Contains(out, "dfs node recover") {
		r.t.Errorf("dfs init says: %s", out)
	}
	out := r.command(3, 0, "node", "recover", "--dry-run", "--disk", r.diskPath(3, 1))
	if !strings.Contains(out, r.diskPath(3, 2)+" is missing") || !strings.Contains(out, "wait for the disks of the nodes 1, 2, 4") {
		r.t.Errorf("the dry run says: %s", out)
	}
	r.enlist(3, 3, 1, 2)
	r.enlist(3, 5, 1, 2)
	r.awaitReason(5, "waits for those of the nodes 1, 2")
	r.kill(3) // the recovery is interrupted
	r.shell(`umount -l "$0"`, r.path(3))
	r.launchWith(r.Nodes[2], "node", "--data", r.Nodes[2].Config.Data)
	for _, n := range []int{1, 2, 4} {
		r.enlist(3, n, 1, 2)
	}
	r.awaitServing(upTo(5)...)

	r.must(r.DeployClient(r.t.Context()))
	for _, n := range []int{2, 7} {
		if got := r.inMount(n, state, past); got != want {
			r.t.Errorf("FT12: mount %d has %q, want %q", n, got, want)
		}
	}
	r.inMount(7, `flock -w 30 locked true; echo new >new; sync new`)
	r.shell(`! grep -rq "PRIVATE KEY" "$0"`, r.dir)
	r.awaitDisks("all copies", func(control.Disk) bool { return true })
	r.stop(7)
}

func (r *reinstalled) checkSomeDisksAreGone() {
	st := r.wholeStatus()
	victim := st.Groups[slices.IndexFunc(st.Groups, func(g control.Group) bool { return g.Shards > 0 && !g.Namespace })]
	namespace := r.group(true)
	kept := map[int][]int{} // the disks of each node without a replica of the victim
	for _, n := range st.Nodes {
		for _, d := range n.Disks {
			if d.Number > 0 && !slices.Contains(d.Groups, victim.Group) {
				kept[int(n.Node)] = append(kept[int(n.Node)], int(d.Path[len(d.Path)-1]-'0'))
			}
		}
	}
	lost := int(victim.Members[slices.IndexFunc(victim.Members, func(n ids.NodeID) bool { return n != 1 })])
	r.t.Logf("losing node %d and group %+v, with the namespace in %+v", lost, victim, namespace)
	time.Sleep(time.Second) // until the manifests have the last views
	r.reinstall()

	present := slices.DeleteFunc(upTo(5), func(n int) bool { return n == lost })
	for _, n := range present {
		r.enlist(1, n, kept[n]...)
	}
	r.awaitReason(1, fmt.Sprintf("waits for those of node %d:", lost))
	out := r.command(1, 0, "node", "recover", "--lost", strconv.Itoa(lost), "--dry-run")
	if !strings.Contains(out, "their files are lost") || !strings.Contains(out, "is missing") {
		r.t.Errorf("the dry run says: %s", out)
	}
	r.command(1, 0, "node", "recover", "--lost", strconv.Itoa(lost))
	r.awaitServing(present...)
	const check = `for f in kept/*; do
		if text=$(cat $f 2>/dev/null); then [ "$text" = "text $(basename $f | tr - ' ')" ]; else dfs lost . | grep -q $f; fi
	done; echo later >later; sync later`
	r.inMount(1, check)
	r.awaitDisks("all copies", func(control.Disk) bool { return true })
}

// reinstall kills all processes, and deletes the data directories of the nodes.
func (r *reinstalled) reinstall() {
	r.must(r.Kill(r.All()))
	for _, n := range r.Nodes {
		r.shell(`umount -l "$0" || true; rm -r "$1"`, n.Config.Mount, n.Config.Data)
	}
}

// enlist starts node n with some of its disks, in the cluster that the node first creates.
func (r *reinstalled) enlist(first, n int, disks ...int) {
	node, args := r.Nodes[n-1], []string{"node", "recover"}
	if n != first {
		r.awaitReason(first, "being recovered")
		args = []string{"join", strings.Fields(r.command(first, 0, "token", "create"))[0]}
	}
	for _, disk := range disks {
		args = append(args, "--disk", r.diskPath(n, disk))
	}
	r.command(n, 0, append(args, "--listen", node.Config.Listen, "--mount", node.Config.Mount)...)
	r.launchWith(node, "node", "--data", node.Config.Data)
}

func (r *reinstalled) awaitReason(n int, text string) {
	waitFor(r.t, fmt.Sprintf("node %d to say %q", n, text), func() bool {
		time.Sleep(50 * time.Millisecond)
		st, err := control.GetStatus(r.t.Context(), r.Nodes[n-1].Config.Data)
		return err == nil && strings.Contains(st.Reason, text)
	})
}

func (r *reinstalled) awaitServing(nodes ...int) {
	for _, n := range nodes {
		r.awaitMembers(n, len(nodes))
	}
}
