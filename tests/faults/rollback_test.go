package faults

import (
	"bufio"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"dfs/internal/api/control"
	"dfs/internal/leaf/errs"
)

// takeImages copies the data directories of running nodes, as a crash-consistent snapshot of their machines would.
func (c *cluster) takeImages(nodes ...int) {
	for _, n := range nodes {
		c.signal(n, unix.SIGSTOP)
	}
	for _, n := range nodes {
		c.shell(`rm -rf "$0.image"; cp -a "$0" "$0.image"`, c.Nodes[n-1].Config.Data)
	}
	for _, n := range nodes {
		c.signal(n, unix.SIGCONT)
	}
}

// restoreImages rolls back nodes that are down.
func (c *cluster) restoreImages(nodes ...int) {
	for _, n := range nodes {
		c.shell(`rm -r "$0"; mv "$0.image" "$0"`, c.Nodes[n-1].Config.Data)
	}
}

// spawn starts a node, and does not wait for it to serve.
func (c *cluster) spawn(n int) {
	node := c.Nodes[n-1]
	log := must(os.OpenFile(node.LogPath(), os.O_WRONLY|os.O_APPEND, 0))(c.t)
	defer log.Close()
	cmd := exec.Command(c.program, "node", "--config", node.ConfigPath())
	cmd.Stderr = log
	if err := cmd.Start(); err != nil {
		c.t.Fatal(err)
	}
	go cmd.Wait()
	waitFor(c.t, "the node to start", func() bool {
		_, err := control.GetStatus(c.t.Context(), node.Config.Data)
		return err == nil || control.Halted(node.Config.Data) != nil
	})
}

// holdForReading opens a file in another process, and returns a function that reads it and returns what it got.
func (c *cluster) holdForReading(path string) (read func() string) {
	cmd := exec.CommandContext(c.t.Context(), "sh", "-ec", `exec 3<"$0"; echo; read line || cat <&3`, path)
	in := must(cmd.StdinPipe())(c.t)
	out := bufio.NewReader(must(cmd.StdoutPipe())(c.t))
	if err := cmd.Start(); err != nil {
		c.t.Fatal(err)
	}
	must(out.ReadString('\n'))(c.t)
	return func() string {
		in.Close()
		text, _ := io.ReadAll(out)
		_ = cmd.Wait() // cat is expected to fail
		return string(text)
	}
}

// awaitHalt waits until the status of a node or a client says that it has stopped for a rollback.
func (c *cluster) awaitHalt(data string) {
	c.t.Helper()
	waitFor(c.t, data+" to stop", func() bool {
		pid, _ := control.Holder(data)
		return pid == 0 && errs.KindOf(control.Halted(data)) == errs.RolledBack
	})
	status := c.shell(`"$0" status --json --data "$1" || echo "exit $?"`, binary, data)
	if !strings.Contains(status, `"rolled-back"`) || !strings.HasSuffix(status, "exit 8\n") {
		c.t.Errorf("the status of %s is %s", data, status)
	}
}

// FT11 CM6: five nodes are rolled back in three ways.
func TestRollback(t *testing.T) {
	c := startWithClients(t, 5, 0)
	c.expected = []string{"rolled back", "history has diverged", "is an old copy"}
	c.shell(`echo old >"$0"; sync "$0"`, c.path(1, "old"))
	c.checkRollbackUnderClients()
	c.checkRollbackOfMajority()
	c.checkRollbackOfNamespace()
}

// All nodes go back, under a client that just stays, one that has been upgraded and one that is killed meanwhile.
func (c *cluster) checkRollbackUnderClients() {
	all, dir := upTo(5), c.t.TempDir()
	clients := []string{filepath.Join(dir, "stays"), filepath.Join(dir, "upgraded"), filepath.Join(dir, "killed")}
	for _, mount := range clients {
		c.shell(`mkdir "$1"; "$0" mount "$2" "$1" --data "$1.data" 2>&1`, binary, mount, c.clientToken())
		defer c.shell(`umount -l "$0"`, mount)
	}
	c.takeImages(all...)
	var readers []func() string
	for _, mount := range clients {
		name := filepath.Join(mount, filepath.Base(mount))
		c.shell(`echo later >"$0"; sync "$0"`, name)
		readers = append(readers, c.holdForReading(name))
	}
	time.Sleep(4 * time.Second) // until the root group has a later landmark, which the reloaded client will tell the nodes
	c.shell(`"$0" node reload --data "$1.data" 2>&1`, binary, clients[1])
	c.kill(all...)
	c.shell(`kill -9 $(cat "$0.data/lock")`, clients[2])
	c.restoreImages(all...)
	c.restart(all...)
	c.shell(`cd "$0"; for i in $(seq 20); do echo other >other$i; done; sync other*`, c.path(1))

	for i, mount := range clients {
		c.awaitHalt(mount + ".data")
		if text := readers[i](); text != "" {
			c.t.Errorf("FT11: a descriptor on %s has read %q", mount, text)
		}
		if text := c.shell(`"$0" mount "$1.data" "$1" >/dev/null 2>&1; cat "$1/old"`, binary, mount); text != "old\n" {
			c.t.Errorf("after mounting %s again, the file has %q", mount, text)
		}
	}
	waitFor(c.t, "a node to report what the clients have seen", func() bool {
		status := c.shell(`"$0" status --json --data "$1" || true`, binary, c.Nodes[0].Config.Data)
		return strings.Contains(status, `"rollback-seen"`)
	})
}

// Node 5 is not rolled back, and returns when the others have gone on without it.
func (c *cluster) checkRollbackOfMajority() {
	majority, spared := upTo(4), c.Nodes[4].Config.Data
	c.takeImages(majority...)
	c.shell(`cd "$0"; for i in $(seq 20); do echo precious >later$i; done; sync later*`, c.path(5))
	c.kill(upTo(5)...)
	c.restoreImages(majority...)
	c.restart(majority...)
	c.shell(`echo new >"$0"; sync "$0"`, c.path(1, "new"))

	c.spawn(5)
	c.awaitHalt(spared)
	c.shell(`grep -rq precious "$0/groups"`, spared)
	c.command(5, 0, "node", "truncate", "--yes")
	c.restart(5)
	if names := c.shell(`cd "$0"; echo later* new`, c.path(5)); names != "later* new\n" {
		c.t.Errorf("after giving up its changes, node 5 has %q", names)
	}
	c.awaitAllReplicas()
}

// The nodes with the namespace are rolled back, and the other two bring the registry and the data shards up to date.
// A new file would then get the inode of a forgotten one, with its contents.
func (c *cluster) checkRollbackOfNamespace() {
	groups := c.wholeStatus().Groups
	namespace := groups[slices.IndexFunc(groups, func(g control.Group) bool { return g.Namespace })]
	var rolledBack []int
	for _, n := range namespace.Members {
		rolledBack = append(rolledBack, int(n))
	}
	spared := slices.DeleteFunc(upTo(5), func(n int) bool { return slices.Contains(rolledBack, n) })
	c.takeImages(rolledBack...)
	c.shell(`cd "$0"; for i in $(seq 20); do echo secret >secret$i; done; sync secret*`, c.path(rolledBack[0]))
	time.Sleep(4 * time.Second) // until the registry has a landmark of that
	c.kill(upTo(5)...)
	c.restoreImages(rolledBack...)
	for _, n := range slices.Concat(spared, rolledBack) {
		c.spawn(n)
	}

	first := c.Nodes[rolledBack[0]-1]
	waitFor(c.t, "the status to name the rollback", func() bool {
		status := c.shell(`"$0" status -v --data "$1" || true`, binary, first.Config.Data)
		return strings.Contains(status, "it has been rolled back")
	})
	c.kill(first.N)
	c.shell(`eval "$(sed -n 's/.*stop this node and run: \(rm [^"]*\)".*/\1/p' "$0" | sort -u)"`, first.LogPath())
	c.spawn(first.N)
	for _, n := range upTo(5) {
		c.awaitMembers(n, 5)
	}
	script := `cd "$0"; for i in $(seq 40); do : >fresh$i; done; cat old fresh*`
	if text := c.shell(script, c.path(first.N)); text != "old\n" {
		c.t.Errorf("FT11: the files have %q", text)
	}
	c.awaitAllReplicas()
}
