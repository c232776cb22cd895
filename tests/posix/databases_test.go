package posix

import (
	"bufio"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"
)

// database is a database server in its own PID and IPC namespaces. As on a separate machine, it
// sees no other server's processes or shared memory, and all its processes die with the main one.
type database struct {
	*workspace
	local   string           // local directory for the socket and the log
	client  func() *exec.Cmd // runs SQL from standard input and prints unformatted rows
	process *exec.Cmd
}

func newDatabase(t *testing.T) *database {
	t.Helper()
	d := &database{workspace: newWorkspace(t, true)}
	var err error
	if d.local, err = os.MkdirTemp("", "db"); err != nil { // socket paths must be short
		t.Fatal(err)
	}
	t.Cleanup(func() { d.kill(); os.RemoveAll(d.local) })
	return d
}

// run starts the server and waits until it accepts clients.
func (d *database) run(server *exec.Cmd) {
	d.Helper()
	log, err := os.Create(filepath.Join(d.local, "log"))
	if err != nil {
		d.Fatal(err)
	}
	defer log.Close()
	if server.SysProcAttr == nil {
		server.SysProcAttr = &syscall.SysProcAttr{}
	}
	server.SysProcAttr.Cloneflags = syscall.CLONE_NEWPID | syscall.CLONE_NEWIPC
	server.Stdout, server.Stderr = log, log
	if err := server.Start(); err != nil {
		d.Fatal(err)
	}
	d.process = server
	waitFor(d, time.Minute, func() bool { return d.client().Run() == nil }, func() string {
		text, _ := os.ReadFile(log.Name())
		return "server did not start:\n" + string(text)
	})
}

// kill simulates a server crash.
func (d *database) kill() { d.terminate(syscall.SIGKILL) }

func (d *database) terminate(sig os.Signal) {
	if d.process != nil {
		_ = d.process.Process.Signal(sig)
		_ = d.process.Wait()
		d.process = nil
	}
}

func (d *database) sql(script string) string {
	d.Helper()
	client := d.client()
	client.Stdin = strings.NewReader(script)
	out, err := client.CombinedOutput()
	if err != nil {
		d.Fatalf("%s: %v\n%s", script, err, out)
	}
	return string(out)
}

// Each transaction records its number in the ledger and transfers money from the lower half of the
// accounts to the upper half.
const (
	accounts    = 20_000
	transaction = "BEGIN; INSERT INTO ledger VALUES (%[1]d); " +
		"UPDATE accounts SET balance = balance - 1, filler = repeat('b', %[1]d %% 400) WHERE n = %[1]d * 7919 %% 10000; " +
		"UPDATE accounts SET balance = balance + 1 WHERE n = 10000 + %[1]d * 6007 %% 10000; COMMIT; SELECT %[1]d;\n"
)

// createTables creates the ledger and the accounts. numbers is a table expression, in the server's
// SQL dialect, whose column seq holds the account numbers.
func (d *database) createTables(numbers string) {
	d.Helper()
	d.sql(`CREATE TABLE ledger (n bigint PRIMARY KEY);
		CREATE TABLE accounts (n int PRIMARY KEY, balance bigint, filler varchar(400));
		CREATE INDEX balances ON accounts (balance);
		INSERT INTO accounts SELECT seq, 100, repeat('a', 300) FROM ` + numbers)
}

// check verifies durability (every acknowledged transaction is in the ledger) and atomicity (the
// total balance is unchanged).
func (d *database) check(acknowledged []int) {
	d.Helper()
	has := map[string]bool{}
	for n := range strings.FieldsSeq(d.sql("SELECT n FROM ledger")) {
		has[n] = true
	}
	for _, n := range acknowledged {
		if !has[fmt.Sprint(n)] {
			d.Errorf("acknowledged transaction %d is missing", n)
		}
	}
	if got, want := d.sql("SELECT sum(balance) FROM accounts"), fmt.Sprintln(accounts*100); got != want {
		d.Errorf("total balance = %s, want %s", got, want)
	}
}

// workload is a set of clients that commit transactions until the server dies.
type workload struct {
	clients      sync.WaitGroup
	mu           sync.Mutex
	acknowledged []int // guarded by mu
}

// startWorkload starts three clients and waits until 300 transactions are acknowledged.
func (d *database) startWorkload() *workload {
	d.Helper()
	c := &workload{}
	for s := range 3 {
		c.clients.Go(func() {
			if err := c.runClient(d.client(), 1+s*1_000_000); err != nil {
				d.Error(err)
			}
		})
	}
	waitFor(d, time.Minute, func() bool { return len(c.soFar()) >= 300 }, func() string {
		return "timed out waiting for commits"
	})
	return c
}

// runClient feeds a client transactions numbered from first, and records the acknowledged ones.
func (c *workload) runClient(client *exec.Cmd, first int) error {
	var script strings.Builder
	for n := first; n < first+100_000; n++ {
		fmt.Fprintf(&script, transaction, n)
	}
	client.Stdin = strings.NewReader(script.String())
	out, err := client.StdoutPipe()
	if err != nil {
		return err
	}
	if err := client.Start(); err != nil {
		return err
	}
	for lines := bufio.NewScanner(out); lines.Scan(); {
		n, err := strconv.Atoi(lines.Text())
		if err != nil {
			return err
		}
		c.mu.Lock()
		c.acknowledged = append(c.acknowledged, n)
		c.mu.Unlock()
	}
	_ = client.Wait() // fails because the server was killed
	return nil
}

func (c *workload) soFar() []int {
	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.Clone(c.acknowledged)
}

// wait waits for the clients to exit and returns all acknowledged transactions.
func (c *workload) wait() []int {
	c.clients.Wait()
	return c.soFar()
}

// waitFor polls cond until it holds. On timeout it fails the test with message().
func waitFor(t testing.TB, limit time.Duration, cond func() bool, message func() string) {
	t.Helper()
	tick := time.NewTicker(50 * time.Millisecond)
	defer tick.Stop()
	for end := time.Now().Add(limit); !cond(); <-tick.C {
		if time.Now().After(end) {
			t.Fatal(message())
		}
	}
}
