package main

import (
	"cmp"
	"context"
	"encoding/gob"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"sync"
	"syscall"
	"time"

	"github.com/go-zookeeper/zk"
	"golang.org/x/sys/unix"

	"dfs/examples/calvin/ledger"
)

// A system is a way to sequence batches.
type system string

const (
	dfs       system = "dfs"
	pipelined system = "pipelined" // ZooKeeper, with a znode for each batch
	merged    system = "merged"    // ZooKeeper, with a znode for all batches that wait
)

var systems = []system{dfs, pipelined, merged}

// A cluster is a ZooKeeper ensemble and the replica processes, each of which embeds a dfs node.
type cluster struct {
	ensemble  *ensemble
	admin     *zk.Conn
	processes []*process
	sequences int // created so far
}

// A process is the parent's end of a replica.
type process struct {
	cmd       *exec.Cmd
	stdin     io.Closer
	requests  *gob.Encoder
	responses *gob.Decoder
}

func startCluster(ctx context.Context, dir string) (_ *cluster, err error) {
	c := new(cluster)
	if c.ensemble, err = startEnsemble(ctx, dir, replicas); err != nil {
		return nil, err
	}
	defer func() {
		if err != nil {
			c.stop()
		}
	}()
	if c.admin, err = connect(c.ensemble.addresses[0]); err != nil {
		return nil, err
	}
	ports, err := freePorts(replicas)
	if err != nil {
		return nil, err
	}
	var previous response
	for i, port := range ports {
		p, err := startProcess(ctx)
		if err != nil {
			return nil, err
		}
		c.processes = append(c.processes, p)
		previous, err = p.call(request{Start: &startRequest{
			Index: i, ZooKeeper: c.ensemble.addresses[i],
			Dir: filepath.Join(dir, fmt.Sprint("dfs", i+1)), Listen: fmt.Sprint("127.0.0.1:", port), Token: previous.Token,
		}})
		if err != nil {
			return nil, err
		}
	}
	return c, nil
}

func startProcess(ctx context.Context) (*process, error) {
	cmd := exec.CommandContext(ctx, "/proc/self/exe", append(os.Args[1:], "--replica")...)
	cmd.Stderr = os.Stderr
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	stdin, err := cmd.StdinPipe()
	if err != nil {
		return nil, err
	}
	stdout, err := cmd.StdoutPipe()
	if err != nil {
		return nil, err
	}
	return &process{cmd, stdin, gob.NewEncoder(stdin), gob.NewDecoder(stdout)}, cmd.Start()
}

func (c *cluster) stop() {
	for _, p := range c.processes {
		p.stdin.Close()
	}
	for _, p := range c.processes {
		p.cmd.Wait()
	}
	if c.admin != nil {
		c.admin.Close()
	}
	c.ensemble.stop()
}

// call sends a request and waits for the response. A replica that fails prints why, and exits.
func (p *process) call(q request) (r response, err error) {
	if err = p.requests.Encode(q); err == nil {
		err = p.responses.Decode(&r)
	}
	if err != nil {
		return r, fmt.Errorf("a replica has exited: %w", err)
	}
	return r, nil
}

// callAll sends a request to all replicas at once.
func (c *cluster) callAll(q request) ([]response, error) {
	responses, errs := make([]response, len(c.processes)), make([]error, len(c.processes))
	var calls sync.WaitGroup
	for i, p := range c.processes {
		calls.Go(func() { responses[i], errs[i] = p.call(q) })
	}
	calls.Wait()
	return responses, errors.Join(errs...)
}

// A result is the speed of one system under one workload.
type result struct {
	rate    float64       // transactions a second
	latency time.Duration // median, of a batch
	cpu     float64       // microseconds a transaction, in the replicas and the servers that they use
}

func (r result) String() string {
	return fmt.Sprintf("%.0f /s, %.2f ms, %.1f µs", r.rate, r.latency.Seconds()*1e3, r.cpu)
}

// measure runs a workload at every replica of a new ledger, and checks it against a serial run.
func (c *cluster) measure(s system, w ledger.Workload) (result, error) {
	c.sequences++
	name := fmt.Sprint("calvin-", c.sequences)
	if s != dfs {
		if _, err := c.admin.Create("/"+name, nil, 0, zk.WorldACL(zk.PermAll)); err != nil {
			return result{}, err
		}
	}
	if _, err := c.callAll(request{Open: &openRequest{System: s, Name: name}}); err != nil {
		return result{}, err
	}
	before := c.cpuTime(s)
	runs, err := c.callAll(request{Run: &w})
	cpu := c.cpuTime(s) - before
	if err != nil {
		return result{}, err
	}
	ends, err := c.callAll(request{Finish: true})
	if err != nil {
		return result{}, err
	}
	if s == dfs {
		_, err = c.processes[0].call(request{Delete: name})
	} else {
		err = deleteSequence(c.admin, "/"+name)
	}
	if err != nil {
		return result{}, err
	}
	return evaluate(w, cpu, runs, ends)
}

// evaluate checks the responses of the replicas to Run and Finish.
func evaluate(w ledger.Workload, cpu time.Duration, runs, ends []response) (result, error) {
	var records []ledger.Record
	var elapsed time.Duration
	for i := range ends {
		records, elapsed = append(records, ends[i].Records...), max(elapsed, runs[i].Elapsed)
	}
	want, err := ledger.RunSerially(records)
	if err != nil {
		return result{}, err
	}
	for i, end := range ends {
		if end.Digest != want {
			return result{}, fmt.Errorf("replica %d differs from the serial run", i+1)
		}
	}
	slices.SortFunc(records, func(a, b ledger.Record) int { return cmp.Compare(a.Latency, b.Latency) })
	txns := float64(len(records) * w.BatchSize)
	return result{txns / elapsed.Seconds(), records[len(records)/2].Latency, cpu.Seconds() * 1e6 / txns}, nil
}

// cpuTime returns the processor time that the processes of a system have used so far.
func (c *cluster) cpuTime(s system) (sum time.Duration) {
	var all []*exec.Cmd
	for _, p := range c.processes {
		all = append(all, p.cmd)
	}
	if s != dfs {
		all = append(all, c.ensemble.servers...)
	}
	for _, cmd := range all {
		var used unix.Timespec                                     // stays 0 if the process has exited, which fails the next request
		_ = unix.ClockGettime(int32(^cmd.Process.Pid<<3|2), &used) // the clock of clock_getcpuclockid(3)
		sum += time.Duration(used.Nano())
	}
	return sum
}
