package faults

import (
	"context"
	"fmt"
	"math"
	"math/rand/v2"
	"os"
	"os/exec"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"dfs/internal/cli/devcluster"
	"dfs/internal/node"
	"dfs/tests/testenv"

	"github.com/anishathalye/porcupine"
	"golang.org/x/sys/unix"
)

// A redisCall is SET with its option GET, or a plain GET if value is empty.
type redisCall struct{ key, value string }

// redisModel is a register. The output of a call that got no reply is nil.
var redisModel = porcupine.Model{
	Init: func() any { return "" },
	Step: func(state, input, output any) (bool, any) {
		ok := output == nil || output == state
		if call := input.(redisCall); call.value != "" {
			return ok, call.value
		}
		return ok, state
	},
}

// A redisLoad is a history of clients at all copies.
type redisLoad struct {
	t        *testing.T
	answered [8]atomic.Int64 // by copy
	stop     func()

	mu      sync.Mutex
	history map[string][]porcupine.Operation // by key
}

const redisKeys = 5

func (s *copies) startLoad(t *testing.T, nodes ...int) *redisLoad {
	ctx, cancel := context.WithCancel(t.Context())
	var clients sync.WaitGroup
	l := &redisLoad{t: t, history: map[string][]porcupine.Operation{}, stop: func() { cancel(); clients.Wait() }}
	t.Cleanup(l.stop)
	seeds := testenv.Rand(t)
	for i := range 2 * len(nodes) {
		n, rng := nodes[i/2], rand.New(rand.NewPCG(seeds.Uint64(), 0))
		clients.Go(func() {
			for ; ctx.Err() == nil; time.Sleep(10 * time.Millisecond) {
				if c, err := dialText(s.address[n]); err == nil {
					_, err = c.do("PING")
					for ; err == nil && ctx.Err() == nil; time.Sleep(2 * time.Millisecond) {
						call := redisCall{key: fmt.Sprint("key", rng.IntN(redisKeys))}
						if rng.IntN(2) == 0 {
							call.value = strconv.FormatUint(rng.Uint64(), 36)
						}
						err = l.call(c, n, call)
					}
					if c.Close(); os.IsTimeout(err) {
						t.Errorf("SV3: a client of copy %d hangs", n)
					}
				}
			}
		})
	}
	return l
}

func (l *redisLoad) call(c *textClient, n int, call redisCall) error {
	command := "GET " + call.key
	if call.value != "" {
		command = fmt.Sprintf("SET %s %s GET", call.key, call.value)
	}
	op := porcupine.Operation{Input: call, Call: monotonic(), Return: math.MaxInt64}
	reply, err := c.do(command)
	if err == nil {
		op.Output, op.Return = reply, monotonic()
		l.answered[n].Add(1)
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if err == nil || call.value != "" {
		l.history[call.key] = append(l.history[call.key], op)
	}
	return err
}

// progress waits until each of the copies has answered some more calls.
func (l *redisLoad) progress(nodes ...int) {
	l.t.Helper()
	for _, n := range nodes {
		goal := l.answered[n].Load() + 25
		waitFor(l.t, fmt.Sprintf("copy %d to answer its clients", n), func() bool { return l.answered[n].Load() >= goal })
	}
}

// check ends the load, and checks that its history is linearizable (SV1).
func (l *redisLoad) check() {
	l.t.Helper()
	l.stop()
	for key, history := range l.history {
		// An unanswered write that no call has seen may as well be last. Leaving it out keeps the
		// search small.
		seen := map[any]bool{}
		for _, op := range history {
			seen[op.Output] = true
		}
		var relevant []porcupine.Operation
		for _, op := range history {
			if op.Output != nil || seen[op.Input.(redisCall).value] {
				relevant = append(relevant, op)
			}
		}
		if result := porcupine.CheckOperationsTimeout(redisModel, relevant, waitTimeout); result != porcupine.Ok {
			l.t.Errorf("SV1: the history of %s, with %d calls, is not linearizable: %s", key, len(relevant), result)
		}
	}
}

// SV1, SV2: no kill loses an acknowledged write. Snapshots are frequent, so that kills also hit them.
func TestServiceKills(t *testing.T) {
	c, rng := start(t, devcluster.Options{}), testenv.Rand(t)
	s := c.replicate(t, "cache", "--sync --log-limit 64KiB --check-interval 100ms", redisServer, 1, 2, 3)
	l := s.startLoad(t, 1, 2, 3)
	faults := []func(n int){
		func(n int) { unix.Kill(s.serverPID(n), unix.SIGKILL) },
		func(n int) { s.kill(n); l.progress(1 + n%3); s.start(n) },
		func(n int) { s.stop(n); s.start(n) },
		func(n int) { c.kill(n); l.progress(1 + n%3); c.restart(n) },
		func(n int) { s.act(n, 0, "--restart") },
		func(int) { s.kill(1, 2, 3); s.start(1, 2, 3) },
		func(int) { c.kill(1, 2, 3); c.restart(1, 2, 3) },
		func(int) { c.kill(1, 2, 3); s.kill(1, 2, 3); c.restart(1, 2, 3); s.start(1, 2, 3) },
		func(n int) {
			reload := exec.Command(binary, "node", "reload", "--data", c.Nodes[n-1].Config.Data)
			if out, err := reload.CombinedOutput(); err != nil {
				t.Fatalf("reload: %v: %s", err, out)
			}
		},
	}
	for _, i := range rng.Perm(2 * len(faults)) {
		l.progress(1, 2, 3)
		time.Sleep(time.Duration(rng.IntN(100)) * time.Millisecond)
		faults[i/2](1 + rng.IntN(3))
	}
	l.progress(1, 2, 3)
	waitFor(t, "the log to be trimmed", func() bool { return s.state(1).Start.Version > 0 })
	l.check()
	s.expectEqual(1, 2, 3)
}

// SV1, SV3: a copy that is cut off serves nothing, closes its clients, and returns by itself.
func TestServicePartitions(t *testing.T) {
	w := newNetwork(t, size)
	c := startIn(t, w, func(*node.Config) {})
	s := c.replicate(t, "cache", "--timeout 3s --check-interval 100ms", redisServer, 1, 2, 3)
	l := s.startLoad(t, 1, 2, 3)
	for _, p := range []struct {
		cut                func()
		minority, majority int
	}{
		{func() { w.isolate(1, 2, 3) }, 1, 2},
		{func() { w.drop(1, 3); w.drop(2, 3) }, 3, 1},
	} {
		l.progress(1, 2, 3)
		subscriber := mustDial(t, s.address[p.minority])
		subscriber.do("SUBSCRIBE news")
		p.cut()
		s.expect(p.majority, "SET cut new", "OK")
		if reply, err := askText(s.address[p.minority], "GET cut"); err == nil || os.IsTimeout(err) {
			t.Errorf("the copy that is cut off answers %q: %v", reply, err)
		}
		if reply, err := subscriber.reply(); err == nil || os.IsTimeout(err) {
			t.Errorf("its subscriber gets %q: %v", reply, err)
		}
		waitFor(t, "its connections to close", func() bool { return s.ask(p.majority, "PUBLISH news x") == "0" })
		l.progress(p.majority)
		w.heal()
		s.expect(p.minority, "GET cut", "new")
		s.expect(p.minority, "SET cut old", "OK")
	}
	l.progress(1, 2, 3)
	l.check()
	s.expectEqual(1, 2, 3)
}

// SV3: a stopped server or copy holds up neither the filesystem nor the others, who go on trimming the log.
func TestServiceStopped(t *testing.T) {
	c := start(t, devcluster.Options{})
	s := c.replicate(t, "cache", "--log-limit 64KiB --timeout 2s --step-timeout 4s", redisServer, 1, 2, 3)
	l := s.startLoad(t, 1, 2, 3)
	l.progress(1, 2, 3)
	s.running[1].Process.Signal(unix.SIGSTOP)
	unix.Kill(s.serverPID(2), unix.SIGSTOP)
	trimmed := s.state(3).Head.Version
	for i := 0; i < 20 || s.state(3).Start.Version <= trimmed; i++ {
		s.expect(3, "SET filler "+strings.Repeat("x", 50000), "OK")
		if err := os.WriteFile(c.path(1+i%2, "file"), []byte(fmt.Sprint(i)), 0o600); err != nil {
			t.Fatal(err)
		}
		if got, err := os.ReadFile(c.path(3, "file")); string(got) != fmt.Sprint(i) || i == 1000 {
			t.Fatalf("round %d reads %q: %v", i, got, err)
		}
		l.progress(3)
	}
	s.running[1].Process.Signal(unix.SIGCONT)
	l.progress(1, 2, 3)
	l.check()
	s.expectEqual(1, 2, 3)
}

// Copies also run on nodes that do not store the stream, and outlive a node.
func TestServiceOnFiveNodes(t *testing.T) {
	ctx, cancel := context.WithTimeout(t.Context(), 2*waitTimeout)
	defer cancel()
	dev, err := devcluster.Deploy(ctx, binary, t.TempDir(), devcluster.Options{Nodes: 5, Replicas: 3})
	if err != nil {
		t.Fatal(err)
	}
	c := &cluster{t: t, Cluster: dev, program: binary}
	c.registerCleanup()
	all := []int{1, 2, 3, 4, 5}
	s := c.replicate(t, "cache", "--log-limit 256KiB --check-interval 100ms", redisServer, all...)
	l := s.startLoad(t, all...)
	l.progress(all...)
	if err := dev.AwaitSettled(ctx); err != nil {
		t.Fatal(err)
	}
	l.progress(all...)
	s.kill(1, 2)
	c.kill(3)
	l.progress(4, 5)
	s.start(1, 2)
	l.progress(1, 2, 4, 5)
	l.check()
	s.expectEqual(1, 2, 4, 5)
}
