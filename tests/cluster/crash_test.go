package cluster

import (
	"bufio"
	"bytes"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"dfs/tests/testenv"
)

// ledger tracks a writer process and the last sequence numbers that it wrote and synced.
//
// Writers are separate processes because they hold files open while nodes are killed. The test
// process cannot: starting a child closes the inherited descriptors, which blocks while the cluster
// is unavailable.
type ledger struct {
	node          int
	folder        string
	cmd           *exec.Cmd
	in            io.Closer // the writer's stdin
	wrote, synced atomic.Int64
	ended         chan struct{}
	stderr        bytes.Buffer
}

// writers maps the values of DFS_TEST_WRITER to the main functions of the writer processes.
var writers = map[string]func(dir string) error{
	"pair": writePair, "append": writeAppend, "hold": hold, "intrude": intrude,
}

// startWriter starts a writer in a new directory on a node.
func startWriter(c *cluster, kind string, node int, folder string) *ledger {
	c.t.Helper()
	if err := os.Mkdir(c.path(node, folder), 0o755); err != nil {
		c.t.Fatal(err)
	}
	return startIn(c, kind, node, folder)
}

// startIn starts a writer in an existing directory.
func startIn(c *cluster, kind string, node int, folder string) *ledger {
	c.t.Helper()
	l := &ledger{node: node, folder: folder, ended: make(chan struct{})}
	l.cmd = exec.Command(os.Args[0])
	l.cmd.Stderr = &l.stderr
	l.cmd.Env = append(os.Environ(), "DFS_TEST_WRITER="+kind, "DFS_TEST_DIR="+c.path(node, folder))
	out, err := l.cmd.StdoutPipe()
	if err != nil {
		c.t.Fatal(err)
	}
	if l.in, err = l.cmd.StdinPipe(); err != nil {
		c.t.Fatal(err)
	}
	if err := l.cmd.Start(); err != nil {
		c.t.Fatal(err)
	}
	go func() {
		defer close(l.ended)
		for lines := bufio.NewScanner(out); lines.Scan(); {
			var what string
			var k int64
			if n, _ := fmt.Sscan(lines.Text(), &what, &k); n == 2 && what == "wrote" {
				l.wrote.Store(k)
			} else if n == 2 && what == "synced" {
				l.synced.Store(k)
			}
		}
	}()
	c.t.Cleanup(l.kill)
	return l
}

// kill kills the writer, if it is still running, and drains its output.
func (l *ledger) kill() {
	_ = l.cmd.Process.Kill()
	<-l.ended
	_ = l.cmd.Wait()
}

// exited reports whether the writer has exited.
func (l *ledger) exited() bool {
	select {
	case <-l.ended:
		return true
	default:
		return false
	}
}

// finish closes the writer's stdin, waits for it to exit and returns its error.
func (l *ledger) finish() error {
	_ = l.in.Close()
	<-l.ended
	if err := l.cmd.Wait(); err != nil {
		return fmt.Errorf("%w: %s", err, l.stderr.String())
	}
	return nil
}

// writePair appends number k as a line to file k%2, and periodically syncs both files, until a call
// fails. Alternating between two files distinguishes a causal prefix from other subsets of the
// writes.
func writePair(dir string) error {
	var files [2]*os.File
	for i := range files {
		f, err := os.Create(filepath.Join(dir, pairNames[i]))
		if err != nil {
			return err
		}
		files[i] = f
	}
	for k := int64(1); ; k++ {
		fmt.Println("wrote", k)
		if _, err := fmt.Fprintf(files[k%2], "%09d\n", k); err != nil {
			return err
		}
		if k%7 == 0 {
			for _, f := range files {
				if err := f.Sync(); err != nil {
					return err
				}
			}
			fmt.Println("synced", k)
		}
	}
}

var pairNames = [2]string{"a", "b"}

const appends = 400

// writeAppend appends numbers to one file and syncs it periodically.
func writeAppend(dir string) error {
	f, err := os.OpenFile(filepath.Join(dir, "log"), os.O_CREATE|os.O_WRONLY|os.O_APPEND, 0o644)
	if err != nil {
		return err
	}
	defer f.Close()
	for k := range appends {
		if _, err := fmt.Fprintf(f, "%05d\n", k); err != nil {
			return err
		}
		if k%20 == 0 {
			if err := f.Sync(); err != nil {
				return err
			}
		}
		fmt.Println("wrote", k)
	}
	if err := f.Sync(); err != nil {
		return err
	}
	fmt.Println("synced", appends)
	return nil
}

// check verifies writePair's files on a node. They must hold a prefix of the writes, without gaps
// or duplicates, that includes every synced write.
func (l *ledger) check(c *cluster, node int) {
	c.t.Helper()
	last := [2]int64{}
	for i, name := range pairNames {
		b, err := os.ReadFile(c.path(node, l.folder, name))
		if errors.Is(err, os.ErrNotExist) && l.synced.Load() == 0 {
			continue
		}
		if err != nil {
			c.t.Fatalf("node %d: %v, but %d writes were synced", node, err, l.synced.Load())
		}
		next := int64(2 - i)
		for line := range strings.Lines(string(b)) {
			var k int64
			if _, err := fmt.Sscanf(line, "%09d\n", &k); err != nil || k != next {
				c.t.Fatalf("node %d: %s/%s has %q, want %d", node, l.folder, name, line, next)
			}
			last[i], next = k, next+2
		}
	}
	low, high := min(last[0], last[1]), max(last[0], last[1])
	if high > 0 && high-low != 1 && !(high == 1) {
		c.t.Fatalf("node %d: files in %s end with %d and %d: not a prefix of the writes",
			node, l.folder, last[0], last[1])
	}
	if high < l.synced.Load() {
		c.t.Fatalf("node %d: %s ends with %d, but %d was synced", node, l.folder, high, l.synced.Load())
	}
	if high > l.wrote.Load() {
		c.t.Fatalf("node %d: %s ends with %d, but only %d were written", node, l.folder, high, l.wrote.Load())
	}
}

// After one or all nodes are killed under load, every node has all synced writes and a causal
// prefix of the rest, and historical reads are unchanged.
func TestKillUnderLoad(t *testing.T) {
	rng := testenv.Rand(t)
	c := start(t)
	c.write(1, "fixed", "before everything")
	info, err := os.Stat(c.path(1, "fixed"))
	if err != nil {
		t.Fatal(err)
	}
	past := "@t=" + stamp(info.ModTime())
	var ledgers []*ledger
	rounds := 8
	if testing.Short() {
		rounds = 2
	}
	for round := range rounds {
		victim := "all"
		if round%2 == 1 {
			victim = fmt.Sprint(1 + rng.IntN(3))
		}
		var current []*ledger
		for node := 1; node <= 3; node++ {
			current = append(current, startWriter(c, "pair", node, fmt.Sprintf("round%d-node%d", round, node)))
		}
		target := int64(50 + rng.IntN(400))
		waitFor(t, "the writers to make progress", func() bool {
			return current[0].synced.Load()+current[1].synced.Load()+current[2].synced.Load() > target
		})
		c.dfs("dev", "kill", c.dir, victim)
		c.dfs("dev", "restart", c.dir, victim)
		for _, l := range current {
			l.kill()
		}
		ledgers = append(ledgers, current...)
		for _, l := range ledgers {
			for node := 1; node <= 3; node++ {
				l.check(c, node)
			}
		}
		for node := 1; node <= 3; node++ {
			if got := c.read(node, past, "fixed"); got != "before everything" {
				t.Fatalf("round %d: node %d: historical read returned %q", round, node, got)
			}
			entries, err := os.ReadDir(c.path(node, past))
			if err != nil || len(entries) != 1 {
				t.Fatalf("round %d: node %d: historical listing changed: %v, %v", round, node, entries, err)
			}
		}
	}
	for i, l := range ledgers {
		t.Logf("ledger %d: node %d wrote %d, synced %d", i, l.node, l.wrote.Load(), l.synced.Load())
	}
}

func waitFor(t testing.TB, what string, cond func() bool) {
	t.Helper()
	deadline := time.Now().Add(2 * time.Minute)
	tick := time.NewTicker(5 * time.Millisecond)
	defer tick.Stop()
	for !cond() {
		if time.Now().After(deadline) {
			t.Fatalf("waited two minutes for %s", what)
		}
		<-tick.C
	}
}

// Writes block and then resume across a peer's crash and restart, and none is applied twice.
func TestWritersWaitForMember(t *testing.T) {
	c := start(t)
	l := startWriter(c, "append", 1, "w")
	for k := range 3 {
		waitFor(t, "the writer", func() bool { return l.wrote.Load() >= int64(100*k+20) })
		victim := fmt.Sprint(2 + k%2)
		c.dfs("dev", "kill", c.dir, victim)
		c.dfs("dev", "restart", c.dir, victim)
	}
	waitFor(t, "the writer to finish", func() bool { return l.synced.Load() == appends })
	var want strings.Builder
	for k := range appends {
		fmt.Fprintf(&want, "%05d\n", k)
	}
	for n := 1; n <= 3; n++ {
		if got := c.read(n, "w", "log"); got != want.String() {
			t.Errorf("node %d has %d bytes, want %d", n, len(got), want.Len())
		}
	}
}

// The log is corrupted while its node is down. Corrupt data is repaired from a peer on read.
// Corrupt record metadata that prevents a start makes the node fetch everything again.
func TestDamagedLog(t *testing.T) {
	c := start(t)
	text := strings.Repeat("x", 5000)
	for k := range 50 {
		c.write(1, fmt.Sprint("f", k), text)
	}
	f, err := os.Open(c.path(1, "f0"))
	if err == nil {
		err = errors.Join(f.Sync(), f.Close())
	}
	if err != nil {
		t.Fatal(err)
	}
	data := c.replica(2, 1)
	c.dfs("dev", "kill", c.dir, "all")
	corruptLog(t, data, text[:100])
	c.dfs("dev", "restart", c.dir, "all")
	for k := range 50 {
		if c.read(2, fmt.Sprint("f", k)) != text {
			t.Fatalf("f%d reads wrong bytes", k)
		}
	}
	c.dfs("dev", "kill", c.dir, "all")
	corruptLog(t, data, "f33")
	c.dfs("dev", "restart", c.dir, "all")
	if c.read(2, "f33") != text {
		t.Error("f33 reads wrong bytes")
	}
	waitFor(t, "the removal of the damaged log", func() bool {
		_, err := os.Stat(filepath.Join(data, "aside"))
		return errors.Is(err, os.ErrNotExist)
	})
}

// corruptLog flips a bit in the first occurrence of text in a stopped node's first log segment, and
// deletes the index to force a replay.
func corruptLog(t *testing.T, data, text string) {
	t.Helper()
	const name = "segment-0000000000"
	log, err := os.OpenFile(filepath.Join(data, "segments", name), os.O_RDWR, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer log.Close()
	b := make([]byte, 1<<20)
	n, _ := log.ReadAt(b, 0)
	at := bytes.Index(b[:n], []byte(text))
	if at < 0 {
		t.Fatalf("%q is not in the log", text)
	}
	if _, err := log.WriteAt([]byte{b[at] ^ 0x40}, int64(at)); err != nil {
		t.Fatal(err)
	}
	if err := os.RemoveAll(filepath.Join(data, "index")); err != nil {
		t.Fatal(err)
	}
}
