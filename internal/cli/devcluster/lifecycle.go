package devcluster

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"io"
	"os"
	"os/exec"
	"slices"
	"strings"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"dfs/internal/api/control"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/leaf/tasks"
	"dfs/internal/linux/mountpoint"
)

// pollInterval is the initial interval between status queries to a starting node.
const pollInterval = 20 * time.Millisecond

// startup tracks a node that has been launched but is not serving yet.
type startup struct {
	node      *Node
	cmd       *exec.Cmd
	exited    <-chan struct{} // closed when the process exits
	logFrom   int64           // log offset at which the output of this process begins
	noQuorum  bool            // too few nodes are running to form a quorum
	peersDown bool            // at least one other node is not running
}

// Start launches the dfs binary for each of nodes that is not running, and waits until they are all
// serving or ctx is done. It returns the nodes that it launched. On failure it stops them again.
//
// A node that is waiting for peers counts as started in two cases: immediately if too few nodes are
// running for a quorum, and at the deadline of ctx if any peer is down, since it may need that
// peer.
//
// If the launched nodes complete a quorum, Start also waits for the running nodes that lacked one,
// so that the caller can use their mounts.
//
// The first Start founds the cluster, and therefore launches all of its nodes.
//
// Clients among nodes are launched last, because they need a quorum.
func (c *Cluster) Start(ctx context.Context, binary string, nodes []*Node) (started []*Node, err error) {
	nodes, clients := splitClients(nodes)
	if started, err = c.startNodes(ctx, binary, nodes); err != nil {
		return nil, err
	}
	mounted, err := c.startClients(ctx, binary, clients)
	if err != nil {
		_, _ = stopAll(started)
		return nil, err
	}
	return append(started, mounted...), nil
}

func (c *Cluster) startNodes(ctx context.Context, binary string, nodes []*Node) (started []*Node, err error) {
	holdsLock := func(n *Node) bool {
		pid, _ := control.Holder(n.Config.Data) // startAmong reports the error
		return pid != 0
	}
	if !slices.ContainsFunc(c.Nodes, holdsLock) {
		for _, n := range c.Nodes {
			if err := c.moveIfPortTaken(n); err != nil {
				return nil, err
			}
		}
	}
	if !slices.ContainsFunc(nodes, (*Node).isNew) {
		return startAmong(ctx, binary, nodes, c.Nodes)
	}
	started, err = c.found(ctx, binary)
	if err != nil {
		_, _ = stopAll(started)
		return nil, err
	}
	return started, nil
}

// startAmong is Start for nodes that have data directories. A quorum is a majority of voters.
func startAmong(ctx context.Context, binary string, nodes, voters []*Node) (started []*Node, err error) {
	running, err := runningOf(ctx, voters)
	if err != nil {
		return nil, err
	}
	var launched []*startup
	for _, n := range nodes {
		if running[n.N] {
			continue
		}
		s, err := n.launch(binary, "node", "--config", n.ConfigPath())
		if err != nil {
			abortStartups(launched)
			return nil, err
		}
		launched = append(launched, s)
		started = append(started, n)
	}
	isQuorum := func(nodes int) bool { return nodes > len(voters)/2 }
	for _, s := range launched {
		s.noQuorum = !isQuorum(len(running) + len(launched))
		s.peersDown = len(running)+len(launched) < len(voters)
	}
	if err := awaitAll(ctx, launched); err != nil {
		abortStartups(launched)
		return nil, err
	}
	if !isQuorum(len(running)) && isQuorum(len(running)+len(launched)) {
		for _, n := range voters {
			if running[n.N] {
				n.awaitMount(ctx)
			}
		}
	}
	return started, nil
}

// awaitMount returns once the node has mounted or no longer waits, or ctx is done. It gives up after
// mountTimeout, because the node may be waiting for something else, such as its mount point.
func (n *Node) awaitMount(ctx context.Context) {
	const mountTimeout = 15 * time.Second
	ctx, cancel := context.WithTimeout(ctx, mountTimeout)
	defer cancel()
	for {
		if state := n.State(ctx); !state.waiting() || state.Mount == mountpoint.Live || !tasks.Sleep(ctx, pollInterval) {
			return
		}
	}
}

// AwaitSettled waits until no node reports rebalancing. All nodes must be running. It fails with
// errs.Unavailable if ctx ends first.
func (c *Cluster) AwaitSettled(ctx context.Context) error {
	return c.awaitStatus(ctx, func(st *control.Status) bool { return st.Replicas > 0 && st.Rebalancing == nil })
}

// awaitStatus waits until formed has accepted the status of each node.
func (c *Cluster) awaitStatus(ctx context.Context, formed func(*control.Status) bool) error {
	for _, n := range c.Nodes {
		for {
			if st := n.State(ctx).Status; st != nil && formed(st) {
				break
			}
			if !tasks.Sleep(ctx, 5*pollInterval) {
				err := errs.New(errs.Unavailable, "the nodes are running, but their groups have not formed")
				return hint.Add(err, "dfs status --data %s", hint.Quote(n.Config.Data))
			}
		}
	}
	return nil
}

// abortStartups stops the launched processes. It signals them as child processes, because they may
// not hold their data directory locks yet.
func abortStartups(launched []*startup) {
	var all sync.WaitGroup
	for _, s := range launched {
		all.Go(func() {
			s.cmd.Process.Signal(unix.SIGTERM)
			select {
			case <-s.exited:
			case <-time.After(stopTimeout):
				s.cmd.Process.Kill()
				<-s.exited
			}
			mountpoint.Detach(s.node.Config.Mount)
		})
	}
	all.Wait()
}

// runningOf returns the set of running nodes. A node that does not respond may just have been
// killed, so it gets exitGrace to exit.
func runningOf(ctx context.Context, nodes []*Node) (map[int]bool, error) {
	found := map[int]bool{}
	for _, n := range nodes {
		p, err := n.findProcess()
		if err != nil {
			return nil, err
		}
		if p != nil {
			if n.State(ctx).Status != nil || !p.wait(exitGrace) {
				found[n.N] = true
			}
			p.close()
		}
	}
	return found, nil
}

// awaitAll waits for all launched nodes concurrently. The first failure cancels the other waits.
func awaitAll(ctx context.Context, launched []*startup) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	var all sync.WaitGroup
	failures := make([]error, len(launched))
	for i, s := range launched {
		all.Go(func() {
			failures[i] = s.await(ctx)
			if failures[i] != nil && ctx.Err() == nil {
				cancel(failures[i])
			}
		})
	}
	all.Wait()
	if cause := context.Cause(ctx); cause != nil && errors.Is(cause, errStart) {
		return cause
	}
	for _, err := range failures {
		if err != nil {
			return err
		}
	}
	return nil
}

// errStart marks the error of a node that exited during startup. awaitAll prefers it to the less
// informative errors of the nodes that were still waiting.
var errStart = errs.New(errs.Unavailable, "node failed to start")

// startFailure makes an error match errStart without changing its message.
type startFailure struct{ error }

func (f startFailure) Unwrap() []error { return []error{f.error, errStart} }

// await polls until the node is serving or is waiting for stopped peers; see Start.
func (s *startup) await(ctx context.Context) error {
	const maxInterval = 100 * time.Millisecond
	pause := pollInterval
	timer := time.NewTimer(pause)
	defer timer.Stop()
	exited := s.exited
	for {
		select {
		case <-exited:
			// Holder fails with errs.Busy if the holder has not written its PID yet.
			if pid, err := control.Holder(s.node.Config.Data); pid == 0 && errs.KindOf(err) != errs.Busy {
				return startFailure{s.exitError()}
			}
			exited = nil // a process from an earlier, killed start won the lock; wait for that one
		case <-ctx.Done():
			state := s.node.State(context.WithoutCancel(ctx))
			if s.peersDown && state.waiting() && errors.Is(ctx.Err(), context.DeadlineExceeded) {
				return nil
			}
			return s.timeoutError(state)
		case <-timer.C:
			state := s.node.State(ctx)
			if state.Serving() || s.noQuorum && state.waiting() {
				return nil
			}
			if st := state.Status; st != nil && st.MountProblem != "" {
				return startFailure{errs.New(errs.Unavailable, "%v cannot mount: %s", s.node, st.MountProblem)}
			}
			pause = min(pause*9/8, maxInterval)
			timer.Reset(pause)
		}
	}
}

// timeoutError returns an error that explains why the node is not serving yet.
func (s *startup) timeoutError(state State) error {
	why := "no response yet"
	if state.Status != nil {
		why = string(state.Status.Phase)
		if state.Status.Reason != "" {
			why += ": " + state.Status.Reason
		}
	}
	err := errs.New(errs.Unavailable, "%v is not serving: %s", s.node, why)
	return hint.Add(err, "less %s", hint.Quote(s.node.LogPath()))
}

// exitError returns the error that the process logged before it exited.
func (s *startup) exitError() error {
	text, suggestion := LastError(s.node.LogPath(), s.logFrom)
	return hint.Add(errs.New(errs.Unavailable, "%v did not start: %s", s.node, text), "%s", suggestion)
}

// LastError returns the error and the hint that a dfs process wrote to the log file at path, after
// offset from. It substitutes general ones if there are none.
func LastError(path string, from int64) (text, suggestion string) {
	text, suggestion = lastError(path, from)
	return cmp.Or(text, "the process exited without an error message"), cmp.Or(suggestion, "less "+hint.Quote(path))
}

// ErrorPrefix and HintPrefix begin the lines in which the dfs command prints an error and its hint.
const (
	ErrorPrefix = "dfs: error: "
	HintPrefix  = "dfs: hint: "
)

// lastError returns the last error and hint in the log file at path, starting at offset from.
func lastError(path string, from int64) (text, suggestion string) {
	f, err := os.Open(path)
	if err != nil {
		return "", ""
	}
	defer f.Close()
	const maxTail = 64 << 10
	if size, err := f.Seek(0, io.SeekEnd); err == nil {
		from = max(from, size-maxTail)
	}
	tail, _ := io.ReadAll(io.NewSectionReader(f, from, maxTail))
	for line := range bytes.Lines(tail) {
		line := strings.TrimSuffix(string(line), "\n")
		if rest, ok := strings.CutPrefix(line, ErrorPrefix); ok {
			text = rest
			suggestion = ""
		} else if rest, ok := strings.CutPrefix(line, HintPrefix); ok {
			suggestion = rest
		}
	}
	return text, suggestion
}

// Stop shuts the nodes down gracefully and detaches their mounts. forced lists the nodes that
// it had to kill because they did not exit in time. Clients stop first, while there is a quorum.
func (c *Cluster) Stop(nodes []*Node) (forced []*Node, err error) {
	nodes, clients := splitClients(nodes)
	forcedClients, clientErr := stopAll(clients)
	forced, err = stopAll(nodes)
	return append(forcedClients, forced...), errors.Join(clientErr, err)
}

// Kill simulates a crash of the nodes with SIGKILL. It leaves their stale mounts in place.
func (c *Cluster) Kill(nodes []*Node) error {
	var all []error
	for _, n := range nodes {
		_, err := n.stop(false)
		all = append(all, err)
	}
	return errors.Join(all...)
}

// stopAll stops the nodes concurrently, because a node may wait for its peers during shutdown.
func stopAll(nodes []*Node) (forced []*Node, err error) {
	var all sync.WaitGroup
	failures := make([]error, len(nodes))
	wasForced := make([]bool, len(nodes))
	for i, n := range nodes {
		all.Go(func() {
			clean, err := n.stop(true)
			failures[i] = err
			wasForced[i] = !clean
		})
	}
	all.Wait()
	for i, n := range nodes {
		if wasForced[i] {
			forced = append(forced, n)
		}
	}
	return forced, errors.Join(failures...)
}
