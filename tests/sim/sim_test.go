package sim

import (
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"runtime/debug"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"dfs/tests/testenv"
)

var (
	seedsFlag = flag.Int("seeds", 20, "number of seeds to run")
	firstFlag = flag.Uint64("first", 1, "first seed")
	stopFlag  = flag.Bool("stop", false, "stop at the first seed that fails")
	withFlag  = flag.String("with", "",
		"run only seeds with any of these comma-separated features: nodes (membership changes), rot (bit rot), "+
			"trims (per-inode thinning), copies (state transfer), slow (a slow link or disk)")
	traceFlag = flag.Bool("trace", false, "with DFS_SEED, print every event")
)

// TestMain raises the GC target. Runs have a small, short-lived heap, and spend a quarter of their
// time in the collector by default.
func TestMain(m *testing.M) {
	debug.SetGCPercent(800)
	os.Exit(m.Run())
}

// report formats a failed run. tests/mutants parses its first two lines.
func report(w *world, failed string) string {
	return fmt.Sprintf("seed %d, after %v of virtual time, with %d nodes:\n%s\n\nthe last events:\n%s\n"+
		"replay: DFS_SEED=%d go test ./tests/sim -run TestSim -args -trace\n",
		w.seed, w.now(), len(w.machines), failed, w.trace.last(), w.seed)
}

// TestSim runs the seeds in parallel, with one worker per processor.
func TestSim(t *testing.T) {
	if seed, ok := testenv.Replay(t); ok {
		w := newWorld(seed)
		if *traceFlag {
			w.trace.show = func(line string) { t.Log(line) }
		}
		if failed := w.run(); failed != "" {
			t.Fatal(report(w, failed))
		}
		t.Log(summary(1, 0, w.count))
		return
	}
	seeds := *seedsFlag
	if testing.Short() {
		seeds = min(seeds, 20)
	}
	maxFailures := 3
	if *stopFlag {
		maxFailures = 1
	}
	began := time.Now()
	var mu sync.Mutex
	var total counters
	var points points
	next, failures, ran := *firstFlag, 0, 0
	var workers sync.WaitGroup
	for range runtime.GOMAXPROCS(0) {
		workers.Go(func() {
			for {
				mu.Lock()
				seed := next
				next++
				stop := seed >= *firstFlag+uint64(seeds) || failures >= maxFailures
				mu.Unlock()
				if stop {
					return
				}
				w := newWorld(seed)
				if !w.has(*withFlag) {
					continue
				}
				failed := w.run()
				mu.Lock()
				ran++
				total.add(w.count)
				points.add(&w.faults.points)
				if failed != "" {
					failures++
					t.Error(report(w, failed))
				}
				mu.Unlock()
			}
		})
	}
	workers.Wait()
	t.Log(summary(ran, time.Since(began), total))
	t.Logf("faults injected during view changes:\n%s", &points)
}

// has reports whether the run enables any of the comma-separated features. The empty string matches
// every run.
func (w *world) has(names string) bool {
	rare := map[string]bool{
		"": true, "nodes": w.spares > 0, "rot": w.rots, "trims": w.workload.trims, "copies": w.catchUp > 0,
		"slow": w.crawls(),
	}
	return slices.ContainsFunc(strings.Split(names, ","), func(name string) bool { return rare[name] })
}

func summary(seeds int, took time.Duration, c counters) string {
	return fmt.Sprintf("%d seeds in %v: %.1f simulated hours, %d operations, %d completed calls, %d reads, "+
		"%d historical reads (%d no longer retained), %d syncs, %d crashes (%d power failures), "+
		"%d broken links, %d views, %d log truncations, %d state transfers, "+
		"%d steps; %d checks of stored data, %d failed reads; %d reconfigurations (%d disk replacements), "+
		"%d bits flipped, %d repaired; %d GC runs deleted %d rows and freed %d MiB",
		seeds, took.Round(time.Second), c.simulated.Hours(), c.ops, c.calls, c.reads, c.historical, c.stale, c.syncs,
		c.crashes, c.powerFailures, c.breaks, c.views, c.truncations, c.transfers, c.steps,
		c.dataChecks, c.failedReads, c.changed, c.replaced, c.flipped, c.repaired, c.gcRuns, c.rows, c.freed>>20)
}

// W10: the same seed gives the same run.
func TestSameSeedSameRun(t *testing.T) {
	for seed := uint64(1); seed <= 6; seed++ {
		var first uint64
		for round := range 2 {
			w := newWorld(seed)
			if failed := w.run(); failed != "" {
				t.Fatal(report(w, failed))
			}
			hash := w.trace.hash ^ w.net.Hash()
			if round == 0 {
				first = hash
			} else if hash != first {
				t.Errorf("W10: seed %d gave %x, then %x", seed, first, hash)
			}
		}
	}
}

// TestFoundSeeds runs the seeds that found bugs.
func TestFoundSeeds(t *testing.T) {
	files, err := filepath.Glob("testdata/seeds/*")
	if err != nil {
		t.Fatal(err)
	}
	for _, name := range files {
		text, err := os.ReadFile(name)
		if err != nil {
			t.Fatal(err)
		}
		seed, err := strconv.ParseUint(filepath.Base(name), 10, 64)
		if err != nil {
			t.Fatal(err)
		}
		w := newWorld(seed)
		if failed := w.run(); failed != "" {
			t.Errorf("regression seed for: %s\n%s", strings.TrimSpace(string(text)), report(w, failed))
		}
	}
}

// fatalOnFailure, when deferred, fails the test if a checker has failed. Any other panic continues.
func fatalOnFailure(t *testing.T) {
	switch p := recover().(type) {
	case nil:
	case failure:
		t.Fatal(p.text)
	default:
		panic(p)
	}
}
