package faults

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"testing"
	"time"

	"dfs/tests/testenv"
)

// span holds the monotonic start and end times of one create+write+close.
type span struct{ begin, end int64 }

// createFiles is the "create" agent. It writes small files in a loop and prints the span of each.
func createFiles(args []string) error {
	end := stopRequested()
	for k := 0; ; k++ {
		t := span{begin: monotonic()}
		f, err := os.OpenFile(filepath.Join(args[0], fmt.Sprint("r", k%100)), os.O_CREATE|os.O_WRONLY|os.O_TRUNC, 0o644)
		if err != nil {
			return err
		}
		_, err = f.WriteString("some text\n")
		if err := errors.Join(err, f.Close()); err != nil {
			return err
		}
		t.end = monotonic()
		fmt.Println(t.begin, t.end)
		select {
		case <-end:
			return nil
		default:
		}
	}
}

// creator is a running "create" agent and the spans that it has reported.
type creator struct {
	*process
	mu  sync.Mutex
	all []span // guarded by mu
}

func (c *cluster) startCreator(node int, dir string) *creator {
	s := &creator{process: spawn(c.t, "create", c.path(node, dir))}
	s.follow(func(line string) {
		var t span
		if n, _ := fmt.Sscan(line, &t.begin, &t.end); n == 2 {
			s.mu.Lock()
			defer s.mu.Unlock()
			s.all = append(s.all, t)
		}
	})
	return s
}

// since returns the spans that start at or after begin.
func (s *creator) since(begin int64) []span {
	s.mu.Lock()
	defer s.mu.Unlock()
	i, _ := slices.BinarySearchFunc(s.all, begin, func(t span, at int64) int {
		return int(min(1, max(-1, t.begin-at)))
	})
	return slices.Clone(s.all[i:])
}

// samples is a set of measured durations.
type samples []time.Duration

func (ts samples) String() string {
	if len(ts) == 0 {
		return "none"
	}
	at := func(p int) time.Duration { return ts.percentile(p).Round(100 * time.Microsecond) }
	return fmt.Sprintf("p50 %v, p99 %v, min %v, max %v, n=%d", at(50), at(99), at(0), at(100), len(ts))
}

// percentile returns the p-th percentile. ts must not be empty.
func (ts samples) percentile(p int) time.Duration {
	s := slices.Sorted(slices.Values(ts))
	return s[max(0, (len(s)*p+99)/100-1)]
}

// TestRecoveryTimes measures failover time, restart time and the write stall during a rejoin. Its
// bound allows for a heavily loaded machine.
func TestRecoveryTimes(t *testing.T) {
	c, rng := start(t, devOptions), testenv.Rand(t)
	reader := spawn(t, "calls")
	reader.must(t, call{Op: "create", Path: c.path(1, "known")})
	var failover, back, stall, baseline samples
	for trial := range *trialCount {
		order := perm(rng)
		victim, writer := order[0], order[1]
		dir := fmt.Sprint("trial", trial)
		reader.must(t, call{Op: "mkdir", Path: c.path(writer, dir)})
		loop := c.startCreator(writer, dir)
		waitFor(t, "the writer", func() bool { return len(loop.since(0)) > 50 })
		baseline = append(baseline, longest(loop.since(0)))

		killed := monotonic()
		c.kill(victim)
		waitFor(t, "the writer to resume", func() bool { return len(loop.since(killed)) > 50 })
		failover = append(failover, time.Duration(loop.since(killed)[0].end-killed))

		restarted := monotonic()
		c.restart(victim)
		got := reader.must(t, call{Op: "stat", Path: c.path(victim, "known")})
		back = append(back, time.Duration(got.End-restarted))
		after := monotonic()
		waitFor(t, "the writer to resume", func() bool { return len(loop.since(after)) > 50 })
		stall = append(stall, longest(loop.since(restarted)))
		loop.finish()
	}
	t.Logf("kill -9 to the next write: %v", failover)
	t.Logf("start to the next read: %v", back)
	t.Logf("longest write while a node joins: %v", stall)
	t.Logf("longest write before: %v", baseline)
	if most := slices.Max(failover); most > 2*failureTimeout {
		t.Errorf("FT2: failover took %v", most)
	}
}

func longest(all []span) (most time.Duration) {
	for _, t := range all {
		most = max(most, time.Duration(t.end-t.begin))
	}
	return most
}
