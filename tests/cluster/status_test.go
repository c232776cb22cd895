package cluster

import (
	"encoding/json"
	"errors"
	"fmt"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"dfs/internal/api/control"
	"dfs/internal/cli/devcluster"
	"dfs/internal/leaf/ids"
)

// verdict runs dfs status on a mount as a user. The outline has the exit code, the verdict and the kinds of
// problems.
func (c *cluster) verdict(program string, uid uint32, mount string) (outline string, h control.Health) {
	c.t.Helper()
	out, messages, err := dfsAs(program, uid, "status", "--json", mount)
	var st control.Status
	if json.Unmarshal([]byte(out), &st) != nil {
		c.t.Fatalf("dfs status %s as %d: %v\n%s%s", mount, uid, err, out, messages)
	}
	code := 0
	if exit := new(exec.ExitError); errors.As(err, &exit) {
		code = exit.ExitCode()
	}
	words := []string{fmt.Sprint(code), string(st.Health.Verdict)}
	for _, p := range st.Health.Problems {
		words = append(words, string(p.Kind))
	}
	return strings.Join(slices.Compact(words), " "), st.Health
}

// Root and other users, on nodes and on a client, get the same verdict through a series of failures.
func TestVerdict(t *testing.T) {
	c := deploy(t, devcluster.Options{Nodes: 5})
	client, _ := c.mountLimited()
	program := filepath.Join(t.TempDir(), "dfs")
	run(t, c.dir, "sh", "-ec", `cp "$1" "$2"; chmod 755 "$2" "${2%/*}" . .. "${3%/*}"`, "sh", binary, program, client)
	await := func(want string, mounts ...string) (h control.Health) {
		t.Helper()
		for _, mount := range mounts {
			for _, uid := range []uint32{0, 1001} {
				var got string
				c.poll(fmt.Sprintf("user %d gets %q on %s", uid, want, mount), func() bool {
					last := got
					got, h = c.verdict(program, uid, mount)
					if got != last {
						t.Log(mount, got, h.Summary)
					}
					if !strings.HasPrefix(got, want) {
						return false
					}
					text, _, _ := dfsAs(program, uid, "status", mount) // the verdict may have changed meanwhile
					return strings.HasPrefix(text, string(h.Verdict))
				})
			}
		}
		return h
	}
	signal := func(sig syscall.Signal, pids ...int) {
		for _, pid := range pids {
			check(t, syscall.Kill(pid, sig))
		}
	}
	await("0 ok", c.path(1), client)

	// Nodes a and b are those outside one of the groups. They have a quorum only with a third.
	var group control.Group
	c.poll("the shards have moved", func() bool {
		st := c.status(1)
		i := slices.IndexFunc(st.Groups, func(g control.Group) bool { return g.Shards > 0 && !g.Namespace })
		group = st.Groups[max(i, 0)]
		return i >= 0 && st.Rebalancing == nil
	})
	others := slices.DeleteFunc([]ids.NodeID{1, 2, 3, 4, 5}, func(n ids.NodeID) bool {
		return slices.Contains(group.Nodes, n)
	})
	a, b := c.path(int(others[0])), c.path(int(others[1]))
	var pids []int
	for _, n := range group.Nodes {
		pids = append(pids, c.pid(int(n)))
	}
	t.Cleanup(func() { signal(syscall.SIGCONT, pids[1:]...) })

	signal(syscall.SIGKILL, pids[0])
	// Each group excludes the dead node in its own time. Copies may thus be missing while the node is still in
	// the view of the root group, and until then the summary says that the node "cannot be reached".
	awaitDown := func(mounts ...string) (h control.Health) {
		c.poll("the root group has excluded the node", func() bool {
			h = await("7 degraded node-down copies-missing", mounts...)
			return strings.HasSuffix(h.Summary, " is down") && !h.Since.IsZero()
		})
		return h
	}
	first := awaitDown(a)
	last := awaitDown(b, client)
	if !strings.HasPrefix(last.Summary, fmt.Sprintf("node %d (", group.Nodes[0])) || last.Summary != first.Summary {
		t.Errorf("one node says %+v, and the client %+v", first, last)
	}
	for uid, want := range map[uint32]string{0: "4 unavailable no-answer", 1001: "8 unavailable no-answer"} {
		if got, _ := c.verdict(program, uid, c.path(int(group.Nodes[0]))); got != want {
			t.Errorf("on the dead node, user %d gets %q", uid, got)
		}
	}

	signal(syscall.SIGSTOP, pids[1:]...)
	await("8 unavailable no-quorum group-down", a)
	await("8 unavailable", client)
	signal(syscall.SIGCONT, pids[1:]...)
	await("7 degraded node-down copies-missing", a, client)
}
