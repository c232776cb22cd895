package faults

import (
	"context"
	"encoding/csv"
	"flag"
	"fmt"
	"io/fs"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"dfs/internal/api/control"
	"dfs/internal/cli/devcluster"
	"dfs/internal/host/config"
	"dfs/internal/node"
	"dfs/tests/plot"
	"dfs/tests/testenv"
	"dfs/tests/trend"
)

var (
	longRunTime    = flag.Duration("duration", 0, "how long TestLongRun takes; 0 skips it")
	longRunResults = flag.String("results", "", "directory in which TestLongRun saves its samples and their plot")
)

const (
	longRunNodes  = 5
	longRunMounts = longRunNodes + 2 // with the clients
	samplePeriod  = 15 * time.Second
	// longRunHistory is how long the cluster keeps history, records for absent nodes, and the moments of the backup.
	longRunHistory = time.Minute
	restartPeriod  = 2 * time.Minute
)

// The mounts take turns at being restarted, except for the steady ones, in which a leak can add up. The steady
// client begins at node 2, so that the client has to fail over.
var (
	steadyMounts    = []int{1, 5, 7}
	restartedMounts = []int{2, 3, 6, 4}
)

// FT13: see "The long run" in docs/performance.md.
func TestLongRun(t *testing.T) {
	if *longRunTime == 0 {
		t.Skip("run with make soak SOAK=long")
	}
	r := startLongRun(t)
	defer r.report() // also after a failure, which the samples may explain
	r.fillCaches()
	for _, n := range upTo(longRunMounts) {
		r.startWorker(n)
	}
	began := time.Now()
	restarts := 0
	for at := samplePeriod; at <= *longRunTime && !t.Failed(); at += samplePeriod {
		time.Sleep(time.Until(began.Add(at)))
		r.sample(time.Since(began))
		if at%restartPeriod == 0 && at < *longRunTime {
			r.restartMount(restartedMounts[restarts%len(restartedMounts)], restarts%3 != 2)
			restarts++
		}
	}
	if t.Failed() {
		return // a worker may be waiting for ever
	}
	for _, w := range r.workers {
		w.finish()
	}
	r.command(1, 0, "backup", "sync")
	r.command(1, 0, "backup", "verify", "--identity", r.key.file)
	r.awaitHealth("")
	r.judge()
}

// A longRun is the cluster of TestLongRun, with its workers and samples.
type longRun struct {
	*cluster
	rng     *rand.Rand
	key     backupKey
	target  string           // of the backup
	workers map[int]*process // by mount
	gauges  []*gauge
	pids    map[int]int // of the steady mounts

	mu        sync.Mutex
	latencies [][]float64       // of each chore on the steady mounts, in milliseconds, since the last sample
	medians   []float64         // of each chore, as of the last sample that had a step of it
	lastStep  map[int]time.Time // by mount
}

// A gauge is a chart of quantities that must level off.
type gauge struct {
	plot.Chart
	tolerance trend.Tolerance
	read      func(*reading) []float64 // one value for each series
}

// A reading is the state of the cluster at the time of a sample.
type reading struct {
	statuses  []*control.Status // of the steady mounts
	latencies []float64         // the median of each chore
}

func startLongRun(t *testing.T) *longRun {
	dev := must(devcluster.Deploy(t.Context(), binary, filepath.Join(t.TempDir(), "cluster"), devcluster.Options{
		Nodes: longRunNodes,
		Configure: func(c *node.Config) {
			c.CatchUp = config.Duration(longRunHistory)
			c.ScrubEvery = new(config.Duration(5 * time.Minute))
		},
	}))(t)
	r := &longRun{
		cluster: &cluster{t: t, Cluster: dev, program: binary}, rng: testenv.Rand(t), key: newBackupKey(t),
		target: t.TempDir(), workers: map[int]*process{}, pids: map[int]int{}, lastStep: map[int]time.Time{},
		latencies: make([][]float64, len(chores)), medians: make([]float64, len(chores)),
	}
	r.registerCleanup()
	if err := r.AddClients(longRunMounts - longRunNodes); err != nil {
		t.Fatal(err)
	}
	r.restart(upTo(longRunMounts)[longRunNodes:]...)
	if links := r.wholeStatus().Links; links != control.LinksTLS {
		t.Fatalf("the links use %s", links)
	}
	keep := longRunHistory.String()
	r.command(1, 0, "retention", "set", "--all", keep, "--hourly", "0", "--daily", "0", "--yes")
	r.command(1, 0, "backup", "init", r.target, "--recipient", r.key.recipient, "--interval", "10s", "--keep", keep)
	r.gauges = r.newGauges()
	return r
}

// fillCaches makes and removes many files on the steady mounts. The workers alone would take most of an hour to
// fill the caches of the nodes, which looks like a leak.
func (r *longRun) fillCaches() {
	const trees = 200
	var mounts sync.WaitGroup
	for _, n := range steadyMounts {
		w := &worker{rng: rand.New(rand.NewPCG(r.rng.Uint64(), 0)), home: r.path(n, fmt.Sprint(n))}
		mounts.Go(func() {
			for range trees {
				if err := w.makeTree(); err != nil {
					r.t.Error(err)
					return
				}
			}
		})
	}
	mounts.Wait()
}

func (r *longRun) newGauges() []*gauge {
	const mib = 1 << 20
	ofProcesses := func(title, unit string, tolerance trend.Tolerance, read func(*control.Status) float64) *gauge {
		var names []string
		for _, n := range r.selected(steadyMounts) {
			names = append(names, n.String())
		}
		return newGauge(title, unit, names, tolerance, func(now *reading) (values []float64) {
			for _, st := range now.statuses {
				values = append(values, read(st))
			}
			return values
		})
	}
	ofChores := func(title string, from, to int) *gauge {
		var names []string
		for _, c := range chores[from:to] {
			names = append(names, c.name)
		}
		return newGauge(title, "ms", names, trend.Tolerance{Share: 0.25, Absolute: 0.5},
			func(now *reading) []float64 { return now.latencies[from:to] })
	}
	return []*gauge{
		// A router empties its cache of remote rows when the cache is full, which takes the workers about an hour.
		// On the way, the cache's map doubles within minutes, by some 10 MiB.
		ofProcesses("Live heap", "MiB", trend.Tolerance{Share: 0.05, Absolute: 16},
			func(st *control.Status) float64 { return float64(st.Memory.Live) / mib }),
		ofProcesses("Resident memory", "MiB", trend.Tolerance{Share: 0.1, Absolute: 16},
			func(st *control.Status) float64 { return float64(st.Memory.Resident) / mib }),
		ofProcesses("Descriptors", "open", trend.Tolerance{Absolute: 6}, func(st *control.Status) float64 {
			return float64(len(must(os.ReadDir(fmt.Sprintf("/proc/%d/fd", st.PID)))(r.t)))
		}),
		// A mount keeps up to 16 idle goroutines from its busiest moment.
		ofProcesses("Goroutines", "running", trend.Tolerance{Absolute: 16},
			func(st *control.Status) float64 { return float64(st.Memory.Goroutines) }),
		newGauge("Data directories", "MiB", []string{"all nodes and clients"}, trend.Tolerance{Share: 0.1},
			func(*reading) []float64 {
				var bytes int64
				for _, n := range r.All() {
					bytes += diskUse(n.Config.Data)
				}
				return []float64{float64(bytes) / mib}
			}),
		newGauge("Backup", "MiB", []string{"the target"}, trend.Tolerance{Share: 0.2},
			func(*reading) []float64 { return []float64{float64(diskUse(r.target)) / mib} }),
		ofChores("Median latency of frequent steps", 0, len(chores)/2),
		ofChores("Median latency of other steps", len(chores)/2, len(chores)),
	}
}

func newGauge(title, unit string, names []string, tolerance trend.Tolerance, read func(*reading) []float64) *gauge {
	g := &gauge{plot.Chart{Title: title, XLabel: "minutes", YLabel: unit, Linear: true}, tolerance, read}
	for _, name := range names {
		g.Series = append(g.Series, plot.Series{Name: name})
	}
	return g
}

// diskUse returns the bytes that the files below a directory take. Files may vanish meanwhile.
func diskUse(dir string) (bytes int64) {
	_ = filepath.WalkDir(dir, func(path string, _ fs.DirEntry, _ error) error {
		var st syscall.Stat_t
		if syscall.Lstat(path, &st) == nil {
			bytes += st.Blocks * 512
		}
		return nil
	})
	return bytes
}

// startWorker starts the worker of a mount. An error of the worker fails the test.
func (r *longRun) startWorker(n int) {
	w := spawn(r.t, "work", r.path(n), fmt.Sprint(n), fmt.Sprint(longRunMounts), fmt.Sprint(r.rng.Uint64()))
	r.workers[n] = w
	r.mu.Lock()
	defer r.mu.Unlock()
	r.lastStep[n] = time.Now()
	w.follow(func(line string) {
		var index int
		var milliseconds float64
		if _, err := fmt.Sscan(line, &index, &milliseconds); err != nil {
			r.t.Errorf("the worker on %v: %s", r.All()[n-1], line)
			return
		}
		r.mu.Lock()
		defer r.mu.Unlock()
		r.lastStep[n] = time.Now()
		if slices.Contains(steadyMounts, n) {
			r.latencies[index] = append(r.latencies[index], milliseconds)
		}
	})
}

// takeLatencies returns the median latency of each chore since the last call. It fails the test if a worker hangs,
// because an idle cluster would seem to have levelled off.
func (r *longRun) takeLatencies() []float64 {
	r.mu.Lock()
	defer r.mu.Unlock()
	for n, at := range r.lastStep {
		if time.Since(at) > restartPeriod {
			r.t.Errorf("the worker on %v has made no step since %v", r.All()[n-1], at)
		}
	}
	for i, all := range r.latencies {
		if len(all) > 0 {
			r.medians[i] = trend.Median(all)
		}
	}
	clear(r.latencies)
	return slices.Clone(r.medians)
}

// restartMount restarts a node or a client with its worker. After a crash, the others have to clean up the
// worker's open files, locks and leases.
func (r *longRun) restartMount(n int, crash bool) {
	w := r.workers[n]
	if crash {
		_ = w.cmd.Process.Signal(syscall.SIGSTOP) // so that it neither closes its files nor sees an error
		r.kill(n)
		w.kill()
	} else {
		w.finish()
		r.stop(n)
	}
	r.restart(n)
	r.startWorker(n)
}

// sample adds a value to each series.
func (r *longRun) sample(elapsed time.Duration) {
	ctx, cancel := context.WithTimeout(context.Background(), waitTimeout)
	defer cancel()
	now := reading{latencies: r.takeLatencies()}
	for _, n := range steadyMounts {
		st := must(control.GetStatus(ctx, r.All()[n-1].Config.Data))(r.t)
		if first, ok := r.pids[n]; ok && st.PID != first {
			r.t.Fatalf("%v has restarted", r.All()[n-1])
		}
		r.pids[n] = st.PID
		now.statuses = append(now.statuses, st)
	}
	for _, g := range r.gauges {
		g.X = append(g.X, elapsed.Minutes())
		g.Add(g.read(&now)...)
	}
}

// judge fails the test for each series that has not levelled off.
func (r *longRun) judge() {
	for _, g := range r.gauges {
		for _, s := range g.Series {
			if err := g.tolerance.Check(s.Y); err != nil {
				r.t.Errorf("FT13: %s of %s, in %s: %v", g.Title, s.Name, g.YLabel, err)
			}
		}
	}
}

// report logs the medians, and saves the samples and the plot.
func (r *longRun) report() {
	minutes := r.gauges[0].X
	if len(minutes) < 3 {
		return
	}
	rows := [][]string{{"minutes"}}
	for _, x := range minutes {
		rows = append(rows, []string{fmt.Sprintf("%.2f", x)})
	}
	var charts []*plot.Chart
	for _, g := range r.gauges {
		charts = append(charts, &g.Chart)
		for _, s := range g.Series {
			name := fmt.Sprintf("%s: %s (%s)", g.Title, s.Name, g.YLabel)
			middle, last := trend.Medians(s.Y)
			r.t.Logf("%-60s middle third %8.1f, last third %8.1f", name, middle, last)
			rows[0] = append(rows[0], name)
			for i, y := range s.Y {
				rows[i+1] = append(rows[i+1], fmt.Sprintf("%.2f", y))
			}
		}
	}
	if *longRunResults == "" {
		return
	}
	var table strings.Builder
	_ = csv.NewWriter(&table).WriteAll(rows) // a Builder cannot fail
	for name, text := range map[string]string{"long-run.csv": table.String(), "long-run.svg": plot.Grid(charts...)} {
		if err := os.WriteFile(filepath.Join(*longRunResults, name), []byte(text), 0o644); err != nil {
			r.t.Error(err)
		}
	}
}
