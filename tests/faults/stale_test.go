package faults

import (
	"context"
	encoding "encoding/binary"
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"dfs/internal/api/control"
	"dfs/internal/host/config"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/node"
	"dfs/internal/node/datadir"
)

// Two of five nodes are lost for good, and the third replica of their groups had missed changes. The
// operator continues from it, in either of the two ways. No file then has contents that it never had.
func TestStaleReplica(t *testing.T) {
	for _, way := range []string{"remove", "recover"} {
		t.Run(way, func(t *testing.T) { testStaleReplica(t, way) })
	}
}

func testStaleReplica(t *testing.T, way string) {
	c := newSecure(t, func(c *node.Config) { c.CatchUp = config.Duration(time.Second) }) // also limits the life of orphans
	for len(c.Nodes) < 5 {
		c.grow()
	}
	c.awaitLayout("all nodes to hold data", 3, func(holders []ids.NodeID) bool { return len(holders) == 5 })
	// Each file holds its name. A node creates files in its own groups, if the handles that create them write
	// nothing. Other small files go to the namespace's group, and so cannot be lost apart from their names.
	create := func(prefix string, nodes ...int) {
		const script = `cd $0; for i in $(seq 12); do : >>$1-$i; echo $1-$i >>$1-$i; sync $1-$i; done`
		for _, n := range nodes {
			c.shell(script, c.path(n), fmt.Sprint(prefix, n))
		}
	}
	begin := strings.TrimSpace(c.shell(`date +%s.%N`))
	create("kept", upTo(5)...)
	create("deleted", upTo(5)...)
	overwrite := func(node int, text string) { // the checks of the live files skip these names
		c.shell(`cd $0; for i in $(seq 12); do : >>.version$i; echo $1 >.version$i; sync .version$i; done`, c.path(node), text)
	}

	// One run rewinds the namespace, and the other a group in which node a creates its files.
	st := c.wholeStatus()
	replicasOf := func(sub ids.Subgroup) []ids.NodeID {
		return st.Groups[slices.IndexFunc(st.Groups, func(g control.Group) bool { return g.Group == st.Subgroups[sub].Group })].Nodes
	}
	replicas := replicasOf(ids.Namespace)
	a := int(replicas[0])
	outsider := slices.DeleteFunc(upTo(5), func(n int) bool { return slices.Contains(replicas, ids.NodeID(n)) })[0]
	if way == "remove" { // to its shard, this file looks like one that was deleted
		c.shell(`: >>$0; sync $0`, c.path(outsider, "blank"))
	} else {
		a = outsider
		ino, _ := strconv.Atoi(c.shell(`stat --printf %i $0`, c.path(a, fmt.Sprint("kept", a, "-1"))))
		replicas = replicasOf(ids.ShardOf(ids.Ino(ino), len(st.Subgroups)-1))
	}
	others := slices.DeleteFunc(slices.Clone(replicas), func(n ids.NodeID) bool { return int(n) == a })
	b, stale := int(others[0]), int(others[1])
	healthy := slices.DeleteFunc(upTo(5), func(n int) bool { return n == a || n == b || n == stale })
	x := healthy[0]
	overwrite(a, "old")
	c.kill(stale)
	c.awaitMembers(x, 4)
	overwrite(a, "new")
	c.shell(`mkdir $0; sync $1`, c.path(a, "@snapshots/missed"), c.path(a))
	create("missed", a, b, x)
	moment := strings.TrimSpace(c.shell(`date +%s.%N`))
	if way == "remove" {
		inodes := func() int {
			count, _ := strconv.Atoi(c.shell(`sync $0; printf $(($(stat -f -c '%c - %d' $0)))`, c.path(a)))
			return count
		}
		var want int
		waitFor(t, "a count of all files", func() bool { // a slow statfs returns an earlier count
			want = inodes() - 60
			return want > 60+12+36 // kept, .version and missed
		})
		c.shell(`cd $0; rm deleted*`, c.path(x))
		waitFor(t, "their release", func() bool { time.Sleep(100 * time.Millisecond); return inodes() <= want })
		time.Sleep(time.Second) // their contents are dropped next
	}
	c.awaitMembers(a, 4)
	for _, n := range []int{a, b} { // neither must hear that the other is gone
		c.signal(n, unix.SIGSTOP)
	}
	c.kill(a, b)

	data := func(n int) string { return c.Nodes[n-1].Config.Data }
	if way == "recover" {
		out := c.shell(`$0 node recover --data $1 --lost $2 2>&1`, c.program, data(stale), fmt.Sprint(a, ",", b))
		if !strings.Contains(out, "has the changes up to 20") {
			t.Errorf("dfs node recover does not say what is lost:\n%s", out)
		}
		c.restart(stale)
	} else {
		started := make(chan error, 1)
		go func() { // it serves only once the namespace does
			ctx, cancel := context.WithTimeout(t.Context(), 5*waitTimeout)
			defer cancel()
			_, err := c.Start(ctx, c.program, c.selected([]int{stale}))
			started <- err
		}()
		waitFor(t, "a quorum", func() bool { // a status takes seconds while the namespace is down
			st, err := control.GetStatus(t.Context(), data(x))
			return err == nil && st.Phase == control.Serving && len(st.Members) == 3
		})
		c.shell(`$0 node remove $2 --data $1`, c.program, data(x), strconv.Itoa(a))
		out := c.shell(`! $0 node remove $2 --data $1 2>&1`, c.program, data(x), strconv.Itoa(b))
		if !strings.Contains(out, fmt.Sprintf("continue from node %d, without the changes", stale)) {
			t.Errorf("dfs node remove does not say what is lost:\n%s", out)
		}
		waitFor(t, "the dry run to say since when changes are lost", func() bool {
			out = c.shell(`$0 node remove $2 --force --dry-run --data $1`, c.program, data(x), strconv.Itoa(b))
			return strings.Contains(out, fmt.Sprintf("would continue from node %d, without the changes that it has missed since 20", stale))
		})
		if !strings.Contains(out, "holds the namespace") || !strings.Contains(out, "older snapshot") {
			t.Errorf("the dry run understates the loss:\n%s", out)
		}
		out = c.shell(`! $0 node replace $2 --data $1 2>&1 </dev/null`, c.program, data(x), strconv.Itoa(b))
		if !strings.Contains(out, fmt.Sprintf("would continue from node %d", stale)) || strings.Contains(out, "dfs2_") {
			t.Errorf("dfs node replace does not ask before the loss:\n%s", out)
		}
		out = c.shell(`$0 node remove $2 --force --data $1 2>&1`, c.program, data(x), strconv.Itoa(b))
		if !strings.Contains(out, fmt.Sprintf("would continue from node %d", stale)) {
			t.Errorf("dfs node remove --force does not tell a script what is lost:\n%s", out)
		}
		if err := <-started; err != nil {
			t.Fatal(err)
		}
	}

	// The mounts of the healthy nodes restart, so the checks use that of the stale one.
	c.shell(`cat $0/kept*`, c.path(stale)) // waits for the group
	// The snapshot is gone if the namespace was rewound.
	if out := c.shell(`cat $0/.version* 2>&1 || :`, c.path(stale, "@snapshots/missed")); slices.Contains(sortedLines(out), "old\n") {
		t.Errorf("a snapshot that the replica has missed shows older contents:\n%s", out)
	}
	if way == "remove" { // the namespace no longer has the names of that moment
		for command, want := range map[string]string{
			`ls @t=$2`:             "Input/output error",
			`stat missed$3-1@t=$2`: "Input/output error",
			`$0 lost @t=$2`:        "may have missed the changes",
			`$0 diff --from $2 .`:  "may have missed the changes",
			`$0 restore --at $2 .`: "may have missed the changes",
		} {
			out := c.shell(`cd $1; ! `+command+` 2>&1`, c.program, c.path(stale), moment, strconv.Itoa(a))
			if !strings.Contains(out, want) {
				t.Errorf("%s:\n%s", command, out)
			}
		}
	}
	create("new", stale)
	c.shell(`cd $0; for i in $(seq 200); do : >>empty$i; test ! -s empty$i; done; rm empty*`, c.path(stale))
	wrong := c.shell(`cd $0; for f in *; do text=$(cat $f 2>&1) || :; [ "$text" = $f ] || echo "$text"; done`, c.path(stale))
	var want strings.Builder
	lost := strings.Fields(c.shell(`cd $1; $0 lost`, c.program, c.path(stale)))
	for _, name := range lost {
		if fmt.Fprintf(&want, "cat: %s: Input/output error\n", name); strings.HasPrefix(name, "kept") {
			t.Errorf("%s is lost, although the replica had it", name)
		}
	}
	t.Logf("%d files are lost", len(lost))
	if len(lost) == 0 || !slices.Equal(sortedLines(wrong), sortedLines(want.String())) {
		t.Errorf("dfs lost lists %q, and the files that do not hold their names give:\n%s", lost, wrong)
	}
	for command, want := range map[string]string{
		`diff --from $2 .`:           "the comparison is incomplete",
		`log .`:                      "the log is incomplete",
		`bisect --good $2 . -- true`: "could blame the wrong change",
		`watch --once --after $2 .`:  "the changes ", // in the gap, or in the log of a group that was deleted since
	} {
		for _, command := range []string{command, strings.Replace(command, " ", " --json ", 1)} {
			out := c.shell(`cd $1; $0 `+command+` 2>&1 >/dev/null || echo exit $?`, c.program, c.path(stale), begin)
			if !strings.Contains(out, want) || !strings.HasSuffix(out, "exit 1\n") {
				t.Errorf("dfs %s:\n%s", command, out)
			}
		}
	}
	if kept := c.shell(`cd $0; ls kept* | wc -l`, c.path(stale)); kept != "60\n" {
		t.Errorf("%s of 60 files from before are left", kept)
	}
	for _, n := range healthy {
		waitFor(t, "the other mounts", func() bool {
			return c.shell(`cat $0 2>&1 || :`, c.path(n, fmt.Sprint("new", stale, "-1"))) == fmt.Sprint("new", stale, "-1\n")
		})
		_ = os.Truncate(c.Nodes[n-1].LogPath(), 0) // requests fail while a fenced node restarts
	}
	if way == "recover" { // it would discard the changes that only it has
		if _, err := c.Start(t.Context(), c.program, c.selected([]int{a})); !strings.Contains(fmt.Sprint(err), "was removed") {
			t.Errorf("the start of a node that was declared lost: %v", err)
		}
		_ = os.Truncate(c.Nodes[a-1].LogPath(), 0)
	}
}

// The survivors of a lost quorum had dropped out together, so their registry takes their replicas for
// current. They refuse the moments that they may have missed, and keep the earlier ones. A file that was
// created in such a moment is not taken for empty.
func TestStaleSurvivors(t *testing.T) {
	c := newSecure(t, noSettings)
	for len(c.Nodes) < 5 {
		c.grow()
	}
	c.awaitLayout("all nodes to hold data", 3, func(holders []ids.NodeID) bool { return len(holders) == 5 })
	st := c.wholeStatus()
	survivors := coveringPair(t, st)
	lost := slices.DeleteFunc(upTo(5), func(n int) bool { return slices.Contains(survivors, n) })

	now := func() string { return strings.TrimSpace(c.shell(`date +%s.%N`)) }
	c.shell(`cd $0; echo kept >kept; : >>empty; sync kept empty`, c.path(lost[0]))
	before, asked := now(), hlc.FromTime(time.Now())
	waitFor(t, "the root group to save its floor", func() bool { // it does when it has been idle for a while
		time.Sleep(200 * time.Millisecond)
		floor, _ := os.ReadFile(c.Nodes[survivors[0]-1].Config.Data + "/floor")
		return len(floor) >= 8 && hlc.Timestamp(encoding.LittleEndian.Uint64(floor)) >= asked
	})
	created := strings.TrimSpace(c.shell(`cd $0; : >>pending; echo late >late; sync pending late; stat -c %.9W pending`,
		c.path(lost[0])))
	for _, n := range survivors { // neither must hear that the other is gone
		c.signal(n, unix.SIGSTOP)
	}
	c.kill(survivors...)
	c.awaitMembers(lost[0], 3)
	c.shell(`cd $0; mkdir missed; echo missed >>pending; sync missed pending`, c.path(lost[0]))
	missed := now()
	c.kill(lost...)

	for _, n := range survivors {
		c.shell(`$0 node recover --data $1 --lost $2 2>&1`, c.program, c.Nodes[n-1].Config.Data,
			fmt.Sprintf("%d,%d,%d", lost[0], lost[1], lost[2]))
	}
	c.restart(survivors...)
	c.awaitMembers(survivors[0], 2)
	if out := c.shell(`! ls $0 2>&1`, c.path(survivors[0], "@t="+missed)); !strings.Contains(out, "Input/output error") {
		t.Errorf("a moment that the survivors have missed: %s", out)
	}
	if out := c.shell(`cat $0`, c.path(survivors[0], "@t="+before, "kept")); out != "kept\n" {
		t.Errorf("a moment before they dropped out: %q", out)
	}
	want := "late\ncat: pending: Input/output error\npending\n"
	if _, err := os.Stat(c.path(survivors[0], "@t="+created)); err == nil {
		t.Log("the root group has saved its floor again, so the survivors have gone back to a later moment")
		want = "late\n"
	}
	if out := c.shell(`cd $1; cat empty late pending 2>&1 || :; $0 lost`, c.program, c.path(survivors[0])); out != want {
		t.Errorf("the files that were created before and in the gap give %q, want %q", out, want)
	}
}

// One of two survivors cannot start. The operator repeats the recovery without it, and gives up the files of the
// groups that the last node lacks. The other files stay intact.
func TestLastSurvivor(t *testing.T) {
	c := newSecure(t, noSettings)
	for len(c.Nodes) < 5 {
		c.grow()
	}
	c.awaitLayout("all nodes to hold data", 3, func(holders []ids.NodeID) bool { return len(holders) == 5 })
	st := c.wholeStatus()
	names := st.Groups[slices.IndexFunc(st.Groups, func(g control.Group) bool { return g.Namespace })]
	lacksFiles := func(n ids.NodeID) bool {
		return slices.ContainsFunc(st.Groups, func(g control.Group) bool { return g.HasFiles() && !slices.Contains(g.Nodes, n) })
	}
	last := int(names.Nodes[slices.IndexFunc(names.Nodes, lacksFiles)])
	lost := slices.DeleteFunc(upTo(5), func(n int) bool { return n == last })
	originals := t.TempDir()
	c.shell(`cd $0; echo small >small; head -c 32M /dev/urandom >large; cp * $1; sync $1/*`, originals, c.path(last))
	c.kill(upTo(5)...)

	const command = `$0 node recover --data $1 --lost $2 $3 2>&1`
	data := c.Nodes[last-1].Config.Data
	three := fmt.Sprintf("%d,%d,%d", lost[0], lost[1], lost[2])
	four := fmt.Sprintf("%s,%d", three, lost[3])
	c.shell(command, c.program, data, three, "--force")
	if out := c.shell("! "+command, c.program, data, three+",44", "--force"); !strings.Contains(out, "no node 44") {
		t.Fatalf("with a mistyped node: %s", out)
	}
	if out := c.shell("! "+command, c.program, data, four, ""); !strings.Contains(out, "add --force") {
		t.Fatalf("without --force: %s", out)
	}
	c.shell(command, c.program, data, four, "--force")
	c.restart(last)
	c.awaitMembers(last, 1)

	// A small file is stored with the namespace, and a large one in all groups.
	out := c.shell(`cd $1; cmp small $2/small; cmp large $2/large 2>&1 || $0 lost`, c.program, c.path(last), originals)
	if !strings.HasPrefix(out, "cmp: large: Input/output error\nlarge\n    bytes ") {
		t.Errorf("the large file is not lost in part: %s", out)
	}
}

// Nodes that were declared lost, but return before the recovered node starts, may have accepted changes.
// They stay.
func TestStaleReplicaSparesRunningNodes(t *testing.T) {
	c := newSecure(t, noSettings)
	for len(c.Nodes) < 5 {
		c.grow()
	}
	c.awaitLayout("all nodes to hold data", 3, func(holders []ids.NodeID) bool { return len(holders) == 5 })
	replicas := c.wholeStatus().Groups[1].Nodes
	stale := int(replicas[2])
	data := c.Nodes[stale-1].Config.Data
	c.kill(stale)
	c.shell(`$0 node recover --data $1 --lost $2 2>&1`, c.program, data,
		fmt.Sprint(replicas[0], ",", replicas[1]))
	isForced := func() bool { return len(must((&datadir.Dir{Path: data}).Forced())(t)) > 0 }
	if !isForced() {
		t.Fatal("dfs node recover has left no removal to the node")
	}
	c.restart(stale)
	waitFor(t, "the node to decide", func() bool { return !isForced() })
	if st := c.wholeStatus(); len(st.Groups[0].Nodes) != 5 {
		t.Errorf("the cluster has the nodes %v", st.Groups[0].Nodes)
	}
}

// coveringPair returns two of five nodes that together have a replica of every group, but only one
// replica of the namespace, so that the other three can go on without them.
func coveringPair(t *testing.T, st *control.Status) []int {
	for a := range ids.NodeID(5) {
		for b := range a {
			wrong := func(g control.Group) bool {
				hasA, hasB := slices.Contains(g.Nodes, a+1), slices.Contains(g.Nodes, b+1)
				return !hasA && !hasB || hasA && hasB && g.Group == st.Subgroups[ids.Namespace].Group
			}
			if !slices.ContainsFunc(st.Groups, wrong) {
				return []int{int(b + 1), int(a + 1)}
			}
		}
	}
	t.Fatalf("no two nodes cover the groups %+v", st.Groups)
	return nil
}

func sortedLines(text string) []string { return slices.Sorted(strings.Lines(text)) }
