package faults

import (
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strconv"
	"sync/atomic"
	"testing"
	"time"

	"dfs/tests/testenv"
)

// Each node runs one writer that owns causalFiles files. Its k-th write stores its vector clock in
// file k mod causalFiles.
const (
	causalFiles  = 4
	causalFormat = "%08d %08d %08d\n"
)

// vectorClock holds the highest known write number of each writer.
type vectorClock [size]int64

func causalPath(dir string, writer, file int) string {
	return filepath.Join(dir, fmt.Sprintf("w%df%d", writer, file))
}

// readClock reads the vector clock in one file. An empty file yields the zero clock.
func readClock(dir string, writer, file int) (s vectorClock, err error) {
	b, err := os.ReadFile(causalPath(dir, writer, file))
	if err != nil || len(b) == 0 {
		return s, err
	}
	_, err = fmt.Sscanf(string(b), causalFormat, &s[0], &s[1], &s[2])
	return s, err
}

func (s *vectorClock) merge(other vectorClock) {
	for w := range s {
		s[w] = max(s[w], other[w])
	}
}

// agentRand returns the generator for a seed that the test passed to an agent as an argument.
func agentRand(arg string) (*rand.Rand, error) {
	seed, err := strconv.ParseUint(arg, 10, 64)
	return rand.New(rand.NewPCG(seed, 0)), err
}

// writeCausally is the "causal" agent. It repeatedly merges another writer's clock into its own and
// writes the result, without syncing.
func writeCausally(args []string) error {
	self, err := strconv.Atoi(args[1])
	if err != nil {
		return err
	}
	rng, err := agentRand(args[2])
	if err != nil {
		return err
	}
	var files [causalFiles]*os.File
	for i := range files {
		if files[i], err = os.OpenFile(causalPath(args[0], self, i), os.O_CREATE|os.O_RDWR, 0o644); err != nil {
			return err
		}
	}
	var known vectorClock
	end := stopRequested()
	for {
		if w := rng.IntN(size); w != self && known[self] > 0 {
			got, err := readClock(args[0], w, rng.IntN(causalFiles))
			if err != nil {
				return err
			}
			known.merge(got)
		}
		known[self]++
		_, err := fmt.Fprintf(writerAt{files[known[self]%causalFiles]}, causalFormat, known[0], known[1], known[2])
		if err != nil {
			return err
		}
		fmt.Println(known[self])
		select {
		case <-end:
			return nil
		default:
		}
	}
}

// writerAt turns each Write into one pwrite at offset 0.
type writerAt struct{ *os.File }

func (w writerAt) Write(b []byte) (int, error) { return w.WriteAt(b, 0) }

// observeCausally is the "observe" agent. It repeatedly reads one clock and checks that every write
// that the clock covers is visible (FT5).
func observeCausally(args []string) error {
	rng, err := agentRand(args[2])
	if err != nil {
		return err
	}
	end := stopRequested()
	var known vectorClock
	for k := 1; ; k++ {
		got, err := readClock(args[0], rng.IntN(size), rng.IntN(causalFiles))
		if err != nil {
			return err
		}
		known.merge(got)
		for w := range size {
			for f := range causalFiles {
				stored, err := readClock(args[0], w, f)
				if err != nil {
					return err
				}
				// The latest write up to known[w] that went to this file.
				need := known[w] - (known[w]-int64(f)+causalFiles)%causalFiles
				if stored[w] < need {
					fmt.Println("bad", fmt.Sprintf("clock is %v, but file %d of writer %d is at %d",
						known, f, w, stored[w]))
				}
			}
		}
		fmt.Println("ok", k)
		select {
		case <-end:
			return nil
		default:
		}
	}
}

// FT5: the default, asynchronous writes preserve causal order, even across a node crash.
func TestCausalOrder(t *testing.T) {
	t.Parallel()
	c, rng := start(t, devOptions), testenv.Rand(t)
	setup := spawn(t, "calls")
	for w := range size {
		for f := range causalFiles {
			setup.must(t, call{Op: "create", Path: causalPath(c.path(1), w, f)})
		}
	}
	var all []*process
	var iterations [2 * size]atomic.Int64 // writers first, then observers
	for i := range 2 * size {
		n := 1 + i%size
		p := spawn(t, []string{"causal", "observe"}[i/size], c.path(n), strconv.Itoa(i%size), fmt.Sprint(rng.Uint64()))
		p.follow(func(line string) {
			if len(line) > 3 && line[:3] == "bad" {
				t.Errorf("FT5: node %d: %s", n, line)
			}
			iterations[i].Add(1)
		})
		all = append(all, p)
	}
	awaitAgents := func(indexes []int) {
		for _, i := range indexes {
			at := iterations[i].Load()
			waitFor(t, fmt.Sprintf("agent %d", i), func() bool { return iterations[i].Load() > at+40 })
		}
	}
	awaitAgents([]int{0, 1, 2, 3, 4, 5})
	victim := rng.IntN(size)
	c.kill(victim + 1)
	var left []int
	for i := range all {
		if i%size != victim {
			left = append(left, i)
		}
	}
	awaitAgents(left)
	c.restart(victim + 1)
	again := spawn(t, "observe", c.path(victim+1), strconv.Itoa(victim), fmt.Sprint(rng.Uint64()))
	again.follow(func(line string) {
		if len(line) > 3 && line[:3] == "bad" {
			t.Errorf("FT5: node %d: %s", victim+1, line)
		}
		iterations[victim+size].Add(1)
	})
	awaitAgents(append(left, victim+size))
	began := time.Now()
	for _, i := range left {
		all[i].finish()
	}
	again.finish()
	t.Logf("ended in %v; writes %d %d %d, observations %d %d %d", time.Since(began).Round(time.Millisecond),
		iterations[0].Load(), iterations[1].Load(), iterations[2].Load(), iterations[3].Load(), iterations[4].Load(),
		iterations[5].Load())
}
