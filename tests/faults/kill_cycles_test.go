package faults

import (
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"dfs/tests/testenv"
)

// Records in the shared file have a fixed length, which exposes torn writes.
const (
	recordFormat = "%d %08d ....\n" // node, sequence number starting at 1
	recordBytes  = 16
	syncEvery    = 5 // records per fsync
)

// ledger tracks the progress that one node's writer has reported.
type ledger struct {
	*process
	node                 int
	tried, wrote, synced atomic.Int64 // last record attempted, written and fsynced
	survived             bool         // the writer's node was not killed
}

// appendRecords is the "append" agent. It appends numbered records to a shared file until it is
// asked to stop or its node dies. The arguments are the file, the node, and the pause after each fsync.
func appendRecords(args []string) error {
	f, err := os.OpenFile(args[0], os.O_CREATE|os.O_WRONLY|os.O_APPEND, 0o644)
	if err != nil {
		return err
	}
	node, err := strconv.Atoi(args[1])
	if err != nil {
		return err
	}
	pause, err := time.ParseDuration(args[2])
	if err != nil {
		return err
	}
	end := stopRequested()
	for k := 1; ; k++ {
		fmt.Println("tried", k)
		if n, err := fmt.Fprintf(f, recordFormat, node, k); err != nil || n != recordBytes {
			return errors.Join(err, io.ErrShortWrite)
		}
		fmt.Println("wrote", k)
		if k%syncEvery != 0 {
			continue
		}
		if err := f.Sync(); err != nil {
			return err
		}
		fmt.Println("synced", k)
		select {
		case <-end:
			return f.Close()
		case <-time.After(pause):
		}
	}
}

// startAppender starts an "append" agent on a node. The agent writes as fast as it can.
func (c *cluster) startAppender(node int, log string) *ledger {
	c.t.Helper()
	return c.startPacedAppender(node, log, 0)
}

// startPacedAppender is like startAppender, but the agent pauses after each fsync.
func (c *cluster) startPacedAppender(node int, log string, pause time.Duration) *ledger {
	c.t.Helper()
	agent := spawn(c.t, "append", c.path(node, log), strconv.Itoa(node), pause.String())
	l := &ledger{process: agent, node: node, survived: true}
	l.follow(func(line string) {
		var what string
		var k int64
		if n, _ := fmt.Sscan(line, &what, &k); n != 2 {
			return
		}
		switch what {
		case "tried":
			l.tried.Store(k)
		case "wrote":
			l.wrote.Store(k)
		case "synced":
			l.synced.Store(k)
		}
	})
	return l
}

// verifiedLog is the file of a finished cycle and its contents, saved for rechecking.
type verifiedLog struct {
	log  string
	text string
}

// checkLedgers checks text, the shared file as read on node, against the writers' reports (FT1).
func checkLedgers(t testing.TB, node int, text string, ledgers []*ledger) {
	t.Helper()
	if len(text)%recordBytes != 0 {
		t.Errorf("FT1: node %d: file size %d is not a multiple of the record size", node, len(text))
	}
	last := map[int]int64{}
	for i := 0; i+recordBytes <= len(text); i += recordBytes {
		line := text[i : i+recordBytes]
		var writer int
		var k int64
		if _, err := fmt.Sscanf(line, recordFormat, &writer, &k); err != nil {
			t.Fatalf("FT1: node %d: %q at %d: %v", node, line, i, err)
		}
		if k != last[writer]+1 {
			t.Fatalf("FT1: node %d: record %d of writer %d is followed by record %d", node, last[writer], writer, k)
		}
		last[writer] = k
	}
	for _, l := range ledgers {
		need := l.synced.Load()
		if l.survived {
			need = l.wrote.Load()
		}
		if got := last[l.node]; got < need || got > l.tried.Load() {
			t.Errorf("FT1: node %d: writer %d has %d records; tried %d, wrote %d, synced %d, survived: %v",
				node, l.node, got, l.tried.Load(), l.wrote.Load(), l.synced.Load(), l.survived)
		}
	}
}

// readFile reads a file from a node's mount through an agent.
func (c *cluster) readFile(node int, name string) string {
	c.t.Helper()
	p := spawn(c.t, "calls")
	defer p.kill()
	to := filepath.Join(c.t.TempDir(), "copy")
	p.must(c.t, call{Op: "copy", Path: c.path(node, name), To: to})
	b, err := os.ReadFile(to)
	if err != nil {
		c.t.Fatal(err)
	}
	return string(b)
}

// victims returns the nodes to kill. Successive cycles kill one, all, one and two nodes.
func victims(cycle int, order []int) []int {
	return order[:[]int{1, size, 1, 2}[cycle%4]]
}

// FT1, FT2: one, two or all nodes are repeatedly killed with SIGKILL and restarted under load.
func TestKillCycles(t *testing.T) {
	t.Parallel()
	c, rng := start(t, devOptions), testenv.Rand(t)
	var verified []verifiedLog
	records := 0
	r := &recovery{}
	c.checkGrowth()
	for cycle := range *cycleCount {
		dead := victims(cycle, perm(rng))
		a := verifiedLog{log: fmt.Sprintf("log%04d", cycle)}
		ledgers := c.cycle(a.log, dead, r)
		c.awaitMembers(1, size)
		for n := 1; n <= size; n++ {
			text := c.readFile(n, a.log)
			checkLedgers(t, n, text, ledgers)
			if a.text == "" {
				a.text = text
			}
			if text != a.text {
				t.Errorf("FT1: nodes 1 and %d differ in %s", n, a.log)
			}
		}
		if t.Failed() {
			t.Fatalf("cycle %d, killed %v", cycle, dead)
		}
		c.checkGrowth()
		records += len(a.text) / recordBytes
		verified = append(verified, a)
		if cycle%10 == 9 || cycle == *cycleCount-1 { // recheck recent cycles
			for _, a := range verified[max(0, len(verified)-20):] {
				if c.readFile(1+cycle%size, a.log) != a.text {
					t.Fatalf("FT1: %s changed after it was verified", a.log)
				}
			}
			t.Logf("%d cycles, %d records; %v", cycle+1, records, r)
		}
	}
}

// recovery collects the recovery times of the kill cycles.
type recovery struct {
	failover samples // from killing one node until every survivor has synced more records
	restart  samples // from restarting the killed nodes until all of them serve
}

func (r *recovery) String() string {
	return fmt.Sprintf("kill until survivors sync %d more records: %v; restart until serving: %v",
		3*syncEvery, r.failover, r.restart)
}

// awaitProgress waits until every writer has synced several more records.
func awaitProgress(t testing.TB, what string, all []*ledger) {
	t.Helper()
	var from []int64
	for _, l := range all {
		from = append(from, l.synced.Load())
	}
	for i, l := range all {
		waitFor(t, fmt.Sprintf("the writer at node %d %s", l.node, what), func() bool {
			return l.synced.Load() > from[i]+3*syncEvery
		})
	}
}

// cycle runs a writer on every node while the nodes in dead are killed and restarted. If the
// survivors form a quorum, they must make progress in between (FT2).
func (c *cluster) cycle(log string, dead []int, r *recovery) (ledgers []*ledger) {
	c.t.Helper()
	for n := 1; n <= size; n++ {
		ledgers = append(ledgers, c.startAppender(n, log))
	}
	awaitProgress(c.t, "to start", ledgers)
	for _, n := range dead {
		ledgers[n-1].survived = false
	}
	killed := time.Now()
	c.kill(dead...)
	survivors := []*ledger{}
	for _, l := range ledgers {
		if l.survived {
			survivors = append(survivors, l)
		}
	}
	if len(survivors) > size/2 {
		awaitProgress(c.t, "to resume without "+strings.Trim(fmt.Sprint(dead), "[]"), survivors)
		r.failover = append(r.failover, time.Since(killed))
	}
	started := time.Now()
	c.restart(dead...)
	r.restart = append(r.restart, time.Since(started))
	awaitProgress(c.t, "to resume", survivors)
	for _, l := range ledgers {
		if l.survived {
			l.finish()
		} else {
			l.kill()
		}
	}
	return ledgers
}
