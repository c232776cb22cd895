package bench

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"dfs/internal/cli/devcluster"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"

	"golang.org/x/sys/unix"
)

const (
	redisKeys  = 100000
	redisValue = 64 // bytes
)

// Replicate measures Redis under dfs replicate, on three local nodes with TCP and TLS. It needs
// FUSE, redis-server and redis-benchmark.
type Replicate struct {
	Binary   string // the dfs program
	Dir      string // for the temporary directory
	Clients  int    // connections
	Pipeline int    // requests that each sends at once
	Requests int    // of one measurement
	Rounds   int    // measurements of each case, of which the median counts
	Sync     bool   // run the copies with --sync
	Progress func(string)
}

// ReplicateResult is the result of one case. The ratios are medians of those to bare Redis in the
// same round.
type ReplicateResult struct {
	Case      string        `json:"case"`
	PerSecond float64       `json:"per_second"`
	RateRatio float64       `json:"rate_ratio"`
	CPU       time.Duration `json:"cpu_ns"` // for one request, of all processes but the client
	CPURatio  float64       `json:"cpu_ratio"`
}

// A redisCase is a set of running servers, and the client that loads them.
type redisCase struct {
	name    string
	address string
	pids    []int // their children count too
	load    func(ctx context.Context, address string) (perSecond float64, err error)
}

// Run measures all cases in alternating rounds, and removes what it has started. The
// first result is that of bare Redis. Run fails with errs.Invalid if a field is out of range.
func (r *Replicate) Run(ctx context.Context) (_ []ReplicateResult, err error) {
	if min(r.Clients, r.Pipeline, r.Rounds) < 1 || r.Requests/r.Pipeline < r.Clients {
		return nil, errs.New(errs.Invalid,
			"the clients, the pipeline and the rounds must be positive, and the requests must fill every pipeline")
	}
	for _, program := range []string{"redis-server", "redis-benchmark"} {
		if _, err := exec.LookPath(program); err != nil {
			return nil, hint.Add(errs.New(errs.NotFound, "%s is not installed", program),
				"apt-get install redis-server redis-tools")
		}
	}
	servers := &redisServers{}
	if servers.dir, err = os.MkdirTemp(r.Dir, "dfs-bench-replicate-"); err != nil {
		return nil, errs.Wrap(errs.IO, err, "create a temporary directory")
	}
	defer func() { err = errors.Join(err, servers.stop()) }()
	r.Progress("starting the servers")
	cases, err := r.start(ctx, servers)
	if err != nil {
		return nil, err
	}
	rounds := make([][]ReplicateResult, len(cases))
	for round := range r.Rounds {
		for i, c := range cases {
			r.Progress(fmt.Sprintf("round %d of %d: %s", round+1, r.Rounds, c.name))
			res, err := r.measure(ctx, c)
			if err != nil {
				return nil, err
			}
			rounds[i] = append(rounds[i], res)
			bare, last := rounds[0][round], &rounds[i][round]
			last.RateRatio, last.CPURatio = res.PerSecond/bare.PerSecond, float64(res.CPU)/float64(max(bare.CPU, 1))
		}
	}
	var results []ReplicateResult
	for _, all := range rounds {
		res := medianBy(all, func(r ReplicateResult) float64 { return r.PerSecond })
		res.RateRatio = medianBy(all, func(r ReplicateResult) float64 { return r.RateRatio }).RateRatio
		res.CPU = medianBy(all, func(r ReplicateResult) float64 { return float64(r.CPU) }).CPU
		res.CPURatio = medianBy(all, func(r ReplicateResult) float64 { return r.CPURatio }).CPURatio
		results = append(results, res)
	}
	return results, nil
}

func (r *Replicate) start(ctx context.Context, s *redisServers) ([]redisCase, error) {
	ctx, cancel := context.WithTimeout(ctx, scaleTimeout)
	defer cancel()
	bare, barePIDs, err := s.startRedis(ctx, 0)
	if err != nil {
		return nil, err
	}
	primary, ownPIDs, err := s.startRedis(ctx, ScaleNodes-1)
	if err != nil {
		return nil, err
	}
	replicated, pids, err := s.startCopies(ctx, r)
	return []redisCase{
		{"one Redis", bare, barePIDs, r.redisBenchmark},
		{"dfs replicate, 3 copies", replicated, pids, r.redisBenchmark},
		{"Redis, 2 replicas, WAIT 2", primary, ownPIDs, r.ownClient(true)},
		{"dfs replicate, with that client", replicated, pids, r.ownClient(false)},
		{"Redis, 2 replicas, asynchronous", primary, ownPIDs, r.redisBenchmark},
	}, err
}

func (r *Replicate) measure(ctx context.Context, c redisCase) (ReplicateResult, error) {
	pids := withChildren(c.pids)
	before := cpuTimeOf(pids)
	rate, err := c.load(ctx, c.address)
	if ctx.Err() != nil {
		return ReplicateResult{}, ctx.Err()
	}
	if err != nil {
		return ReplicateResult{}, errs.Wrap(errs.IO, err, "%s", c.name)
	}
	time.Sleep(100 * time.Millisecond) // for the replicas that are behind
	cpu := (cpuTimeOf(pids) - before) / time.Duration(r.Requests)
	return ReplicateResult{Case: c.name, PerSecond: rate, CPU: cpu}, nil
}

func withChildren(pids []int) (all []int) {
	for _, pid := range pids {
		all = append(all, pid)
		lists, _ := filepath.Glob(fmt.Sprintf("/proc/%d/task/*/children", pid))
		for _, list := range lists {
			text, _ := os.ReadFile(list)
			for field := range strings.FieldsSeq(string(text)) {
				child, _ := strconv.Atoi(field)
				all = append(all, withChildren([]int{child})...)
			}
		}
	}
	return all
}

func (r *Replicate) redisBenchmark(ctx context.Context, address string) (float64, error) {
	host, port, _ := net.SplitHostPort(address)
	args := fmt.Sprintf("-h %s -p %s -t set -d %d -r %d -c %d -P %d -n %d --csv",
		host, port, redisValue, redisKeys, r.Clients, r.Pipeline, r.Requests)
	out, err := exec.CommandContext(ctx, "redis-benchmark", strings.Fields(args)...).CombinedOutput()
	_, row, _ := strings.Cut(string(out), `"SET","`)
	field, _, _ := strings.Cut(row, `"`)
	rate, malformed := strconv.ParseFloat(field, 64)
	if err != nil || malformed != nil {
		return 0, errs.New(errs.IO, "redis-benchmark has failed: %s", out)
	}
	return rate, nil
}

// ownClient returns the load of redisBenchmark, sent by this process. If wait is set, each pipeline ends
// with WAIT 2, which redis-benchmark cannot add. The two clients differ in their own CPU time, which
// matters on a machine with few cores.
func (r *Replicate) ownClient(wait bool) func(context.Context, string) (float64, error) {
	return func(ctx context.Context, address string) (float64, error) {
		var sent atomic.Int64
		var clients sync.WaitGroup
		failures, began := make([]error, r.Clients), time.Now()
		for i := range r.Clients {
			clients.Go(func() { failures[i] = r.runConnection(ctx, address, wait, &sent) })
		}
		clients.Wait()
		return float64(r.Requests) / time.Since(began).Seconds(), errors.Join(failures...)
	}
}

func (r *Replicate) runConnection(ctx context.Context, address string, wait bool, sent *atomic.Int64) error {
	conn, err := net.Dial("tcp", address)
	if err != nil {
		return err
	}
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { conn.Close() })()
	value, in := strings.Repeat("x", redisValue), bufio.NewReader(conn)
	for request := []byte(nil); sent.Add(int64(r.Pipeline)) <= int64(r.Requests); request = request[:0] {
		for range r.Pipeline {
			request = fmt.Appendf(request, "*3\r\n$3\r\nSET\r\n$16\r\nkey:%012d\r\n$%d\r\n%s\r\n",
				rand.N(redisKeys), redisValue, value)
		}
		replies := r.Pipeline
		if wait {
			request, replies = append(request, "*3\r\n$4\r\nWAIT\r\n$1\r\n2\r\n$1\r\n0\r\n"...), replies+1
		}
		if _, err := conn.Write(request); err != nil {
			return err
		}
		for range replies {
			if line, err := in.ReadSlice('\n'); err != nil || line[0] == '-' {
				return errors.Join(err, errs.New(errs.IO, "unexpected reply %q", line))
			}
		}
	}
	return nil
}

// redisServers are the processes of Replicate.
type redisServers struct {
	dir       string
	cluster   *devcluster.Cluster
	processes []*exec.Cmd
}

// launch starts a program with an unused address, and waits until it answers there.
func (s *redisServers) launch(ctx context.Context, argv func(address string) []string) (string, int, error) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return "", 0, errs.Wrap(errs.IO, err, "find a free port")
	}
	l.Close()
	address := l.Addr().String()
	log, err := os.CreateTemp(s.dir, "log")
	if err != nil {
		return "", 0, errs.Wrap(errs.IO, err, "create a log file")
	}
	defer log.Close()
	args := argv(address)
	cmd := exec.Command(args[0], args[1:]...)
	cmd.Dir, cmd.Stdout, cmd.Stderr, cmd.SysProcAttr = s.dir, log, log, &unix.SysProcAttr{Pdeathsig: unix.SIGKILL}
	if err := cmd.Start(); err != nil {
		return "", 0, errs.Wrap(errs.IO, err, "start %s", args[0])
	}
	s.processes = append(s.processes, cmd)
	if err := awaitReply(ctx, address, "PING", "+PONG"); err != nil {
		text, _ := os.ReadFile(log.Name())
		return "", 0, errs.Wrap(errs.IO, err, "%s does not answer: %s", args[0], text)
	}
	return address, cmd.Process.Pid, nil
}

// awaitReply repeats commands on new connections until the replies begin as wanted.
func awaitReply(ctx context.Context, address, commands, want string) error {
	for ; ctx.Err() == nil; time.Sleep(20 * time.Millisecond) {
		conn, err := net.Dial("tcp", address)
		if err != nil {
			continue
		}
		conn.SetDeadline(time.Now().Add(5 * time.Second))
		fmt.Fprintf(conn, "%s\r\n", commands)
		reply, _ := bufio.NewReader(conn).Peek(len(want))
		if conn.Close(); string(reply) == want {
			return nil
		}
	}
	return ctx.Err()
}

// startRedis starts a Redis without persistence, and its replicas.
func (s *redisServers) startRedis(ctx context.Context, replicas int) (primary string, pids []int, err error) {
	for i := range 1 + replicas {
		address, pid, err := s.launch(ctx, func(address string) []string {
			host, port, _ := net.SplitHostPort(address)
			args := []string{"redis-server", "--bind", host, "--port", port, "--save", "",
				"--dbfilename", port + ".rdb", "--repl-diskless-sync-delay", "0"}
			if host, port, _ := net.SplitHostPort(primary); i > 0 {
				args = append(args, "--replicaof", host, port)
			}
			return args
		})
		if err != nil {
			return "", nil, err
		}
		pids = append(pids, pid)
		if i == 0 {
			primary = address
		}
	}
	return primary, pids,
		awaitReply(ctx, primary, fmt.Sprintf("SET a b\r\nWAIT %d 1000", replicas), fmt.Sprintf("+OK\r\n:%d", replicas))
}

// startCopies starts the nodes and a copy beside each. It returns the address of the last.
func (s *redisServers) startCopies(ctx context.Context, r *Replicate) (address string, pids []int, err error) {
	dir := filepath.Join(s.dir, "cluster")
	if err := os.Mkdir(dir, 0o700); err != nil {
		return "", nil, errs.Wrap(errs.IO, err, "create a temporary directory")
	}
	if s.cluster, err = devcluster.Deploy(ctx, r.Binary, dir, devcluster.Options{Nodes: ScaleNodes}); err != nil {
		return "", nil, err
	}
	c := &scaleCluster{Cluster: s.cluster}
	if err := c.settle(ctx); err != nil {
		return "", nil, err
	}
	for _, n := range c.Nodes {
		var pid int
		address, pid, err = s.launch(ctx, func(address string) []string {
			return []string{r.Binary, "replicate", "--data", n.Config.Data, "--name", "bench", "--listen", address,
				fmt.Sprint("--sync=", r.Sync), "--", "redis-server"}
		})
		if err != nil {
			return "", nil, err
		}
		pids = append(pids, pid)
	}
	return address, append(pids, c.pids...), nil
}

func (s *redisServers) stop() (err error) {
	for _, cmd := range s.processes {
		cmd.Process.Kill()
		cmd.Wait()
	}
	if s.cluster != nil {
		_, err = s.cluster.Stop(s.cluster.All())
		err = errors.Join(err, s.cluster.Close())
	}
	return errors.Join(err, os.RemoveAll(s.dir))
}
