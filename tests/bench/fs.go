package bench

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"
)

// FS configures the filesystem benchmark, which runs application workloads through mounts.
type FS struct {
	// Dirs is the same directory in one or more mounts of a filesystem. Workloads that need several
	// mounts use the entries round-robin.
	Dirs    []string
	Only    []string // workloads to run; empty means all that any filesystem can run
	Rounds  int      // repetitions; the median is reported
	Scale   float64  // multiplier for the amount of work, normally 1
	DiskDir string   // directory on the same disk, for local files; empty means os.TempDir
	// FileSize is the size in MiB of the file for sequential and random access. Zero means 128 times
	// Scale.
	FileSize int
	// Drop makes cold reads drop all kernel caches first, if permitted. Otherwise only the file's
	// pages are dropped.
	Drop bool

	// Pids lists the processes that serve Dirs, if known. Their CPU time is reported.
	Pids []int

	// Against and AgainstPids are like Dirs and Pids for a second filesystem, which is the baseline.
	Against     []string
	AgainstPids []int

	// Baseline returns a command that runs Loopback to mount dir on mount. It is used if Against is
	// empty. If it is nil too, there is no baseline.
	Baseline func(ctx context.Context, dir, mount string) *exec.Cmd
	Progress func(text string)
}

// FSResult is the result of one workload.
type FSResult struct {
	Name    string      `json:"name"`
	Unit    string      `json:"unit"` // unit of Rate: "MiB/s" or "/s"
	Rate    float64     `json:"rate"` // median of Rates, which has one entry per round
	Rates   []float64   `json:"rates"`
	Latency Percentiles `json:"latency"`
	// Stale is the fraction of first reads on another mount that returned stale data.
	Stale float64 `json:"stale,omitempty"`
	// CPU is the CPU time of all serving processes per MiB or per operation.
	CPU      time.Duration `json:"cpu_ns,omitempty"`
	Baseline *FSBaseline   `json:"floor,omitempty"`
	Ratio    float64       `json:"ratio,omitempty"` // Rate divided by Baseline.Rate
}

// FSBaseline is the result of a workload on the baseline. The fields are as in FSResult.
type FSBaseline struct {
	Rate    float64       `json:"rate"`
	Rates   []float64     `json:"rates"`
	Latency Percentiles   `json:"latency"`
	CPU     time.Duration `json:"cpu_ns,omitempty"`
}

// target is a filesystem under test, with a working directory that is visible in all its mounts.
type target struct {
	mounts  []string
	workDir string // name of the working directory, relative to each mount
	created string // path to remove on cleanup, or ""
	pids    []int  // processes that serve the filesystem
	drop    bool
	scratch string // directory on the local disk, shared by all targets
}

// dir returns the working directory on mount i, modulo the number of mounts.
func (p *target) dir(i int) string { return filepath.Join(p.mounts[i%len(p.mounts)], p.workDir) }

// outcome is the result of one run of a workload.
type outcome struct {
	rate       float64
	count      int           // work done, in MiB or operations
	cpu        time.Duration // CPU time of the serving processes
	latency    Histogram
	firstReads int // first reads of a change from another mount
	stale      int // first reads that returned stale data
}

// totals accumulates the outcomes of all rounds.
type totals struct {
	rates             []float64
	count             int
	cpu               time.Duration
	latency           Histogram
	firstReads, stale int
}

func (s *totals) add(o *outcome) {
	s.rates = append(s.rates, o.rate)
	s.count, s.cpu = s.count+o.count, s.cpu+o.cpu
	s.latency.Merge(&o.latency)
	s.firstReads, s.stale = s.firstReads+o.firstReads, s.stale+o.stale
}

func (s *totals) cpuPerUnit() time.Duration { return s.cpu / time.Duration(max(s.count, 1)) }

func (s *totals) rate() float64 { return medianBy(s.rates, func(f float64) float64 { return f }) }

// WorkloadNames returns the names of all filesystem workloads, in execution order.
func WorkloadNames() []string {
	var all []string
	for _, w := range workloads {
		all = append(all, w.name)
	}
	return all
}

// Run measures the selected workloads and returns one result for each. The filesystem and the
// baseline alternate in going first from round to round.
func (c FS) Run(ctx context.Context) (rows []FSResult, err error) {
	scratch, err := os.MkdirTemp(c.DiskDir, "dfs-bench-local-")
	if err == nil {
		scratch, err = filepath.Abs(scratch)
	}
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, os.RemoveAll(scratch)) }()
	targets := []*target{{mounts: c.Dirs, pids: c.Pids, drop: c.Drop, scratch: scratch}}
	defer func() {
		for _, p := range targets {
			err = errors.Join(err, p.cleanUp())
		}
	}()
	if len(c.Against) > 0 {
		targets = append(targets, &target{mounts: c.Against, pids: c.AgainstPids, drop: c.Drop, scratch: scratch})
	} else if c.Baseline != nil {
		var stop func() error
		var mount string
		var pid int
		if stop, mount, pid, err = c.startBaseline(ctx); err != nil {
			return nil, err
		}
		targets = append(targets, &target{mounts: []string{mount}, pids: []int{pid}, drop: c.Drop, scratch: scratch})
		defer func() { err = errors.Join(err, targets[1].cleanUp(), stop()) }()
	}
	chosen, err := c.selectWorkloads()
	if err != nil {
		return nil, err
	}
	sums := make([][2]totals, len(chosen))
	for round := range max(c.Rounds, 1) {
		// The targets take turns in going first. That includes the removal of the files, whose background work slows
		// what follows.
		first := round % len(targets)
		inTurn := slices.Concat(targets[first:], targets[:first])
		for _, p := range inTurn {
			if err := p.setUp(); err != nil {
				return nil, err
			}
		}
		for i, w := range chosen {
			if err := ctx.Err(); err != nil {
				return nil, err
			}
			c.Progress(fmt.Sprintf("round %d: %s", round+1, w.name))
			for k := range targets {
				k = (first + k) % len(targets)
				o, err := w.measure(targets[k], &c)
				if err != nil {
					return nil, fmt.Errorf("%s in %s: %w", w.name, targets[k].mounts[0], err)
				}
				sums[i][k].add(o)
			}
		}
		for _, p := range inTurn {
			if err := p.cleanUp(); err != nil {
				return nil, err
			}
		}
	}
	for i, w := range chosen {
		rows = append(rows, w.row(&sums[i], len(targets) > 1))
	}
	return rows, nil
}

// selectWorkloads returns the requested workloads and their prerequisites, in execution order.
func (c FS) selectWorkloads() ([]*workload, error) {
	for _, name := range c.Only {
		if !slices.Contains(WorkloadNames(), name) {
			return nil, fmt.Errorf("unknown workload %q; available: %s", name, strings.Join(WorkloadNames(), ", "))
		}
	}
	wanted := func(name string) bool {
		return len(c.Only) == 0 && !strings.HasSuffix(name, ofSnapshot) || slices.Contains(c.Only, name)
	}
	var chosen []*workload
	for i := range workloads {
		w := &workloads[i]
		needed := wanted(w.name)
		for _, later := range workloads[i+1:] {
			needed = needed || wanted(later.name) && slices.Contains(later.needs, w.name)
		}
		if needed {
			chosen = append(chosen, w)
		}
	}
	return chosen, nil
}

// row builds the result from the totals of the filesystem, s[0], and of the baseline, s[1].
func (w *workload) row(s *[2]totals, hasBaseline bool) FSResult {
	r := FSResult{
		Name: w.name, Unit: w.unit, Rate: s[0].rate(), Rates: s[0].rates,
		Latency: s[0].latency.Percentiles(), CPU: s[0].cpuPerUnit(),
	}
	if s[0].firstReads > 0 {
		r.Stale = float64(s[0].stale) / float64(s[0].firstReads)
	}
	if hasBaseline {
		r.Baseline = &FSBaseline{
			Rate: s[1].rate(), Rates: s[1].rates, Latency: s[1].latency.Percentiles(), CPU: s[1].cpuPerUnit(),
		}
		r.Ratio = r.Rate / r.Baseline.Rate
	}
	return r
}

// setUp creates a new working directory and checks that it is visible in every mount.
func (p *target) setUp() error {
	dir, err := os.MkdirTemp(p.mounts[0], "dfs-bench-")
	if err != nil {
		return err
	}
	p.created, p.workDir = dir, filepath.Base(dir)
	for _, m := range p.mounts[1:] {
		if _, err := os.Stat(filepath.Join(m, p.workDir)); err != nil {
			return fmt.Errorf("%s and %s are not mounts of one filesystem: %w", p.mounts[0], m, err)
		}
	}
	return nil
}

// cleanUp removes the working directory.
func (p *target) cleanUp() error {
	if p.created == "" {
		return nil
	}
	made := p.created
	p.created = ""
	return os.RemoveAll(made)
}

// startBaseline starts a process that serves a loopback mount of a new directory in c.DiskDir.
func (c FS) startBaseline(ctx context.Context) (stop func() error, mount string, pid int, err error) {
	top, err := os.MkdirTemp(c.DiskDir, "dfs-bench-floor-")
	if err != nil {
		return nil, "", 0, err
	}
	dir := filepath.Join(top, "files")
	mount = filepath.Join(top, "mount")
	err = errors.Join(os.Mkdir(dir, 0o700), os.Mkdir(mount, 0o700))
	cmd := c.Baseline(ctx, dir, mount)
	in, err1 := cmd.StdinPipe()
	out, err2 := cmd.StdoutPipe()
	if err = errors.Join(err, err1, err2); err == nil {
		err = cmd.Start()
	}
	if err != nil {
		return nil, "", 0, errors.Join(err, os.RemoveAll(top))
	}
	stop = func() error {
		_ = in.Close()
		err := cmd.Wait()
		// Do not remove mount recursively: it may still be mounted.
		return errors.Join(err, os.Remove(mount), os.RemoveAll(dir), os.Remove(top))
	}
	if _, err := bufio.NewReader(out).ReadString('\n'); err != nil {
		return nil, "", 0, errors.Join(errors.New("the loopback filesystem did not start"), stop())
	}
	return stop, mount, cmd.Process.Pid, nil
}

// measure runs a workload once.
func (w *workload) measure(p *target, c *FS) (*outcome, error) {
	unix.Sync() // keep the previous workload's writeback out of this measurement
	r := &run{target: p, scale: c.Scale}
	r.fileSize = cmp.Or(c.FileSize, r.scaled(bigSize))
	r.resetCPU()
	if err := w.fn(r); err != nil {
		return nil, err
	}
	r.cpu += cpuTimeOf(p.pids)
	if r.count > 0 {
		r.rate = float64(r.count) / r.elapsed.Seconds()
	}
	return &r.outcome, nil
}

// run is one run of a workload.
type run struct {
	outcome
	*target
	scale    float64
	fileSize int // of the large file, in MiB
	elapsed  time.Duration
}

// resetCPU starts or restarts the measurement of CPU time.
func (r *run) resetCPU() { r.cpu = -cpuTimeOf(r.pids) }

// scaled applies FS.Scale to an amount of work. The result is at least 4.
func (r *run) scaled(full int) int { return max(int(float64(full)*r.scale), 4) }

// time adds the duration of fn and count units of work to the run.
func (r *run) time(count int, fn func() error) error {
	start := time.Now()
	err := fn()
	r.elapsed += time.Since(start)
	r.count += count
	return err
}

// timeEach calls fn the given number of times and records the latency of each call.
func (r *run) timeEach(times int, fn func(i int) error) error {
	return r.time(times, func() error {
		for i := range times {
			start := time.Now()
			if err := fn(i); err != nil {
				return err
			}
			r.latency.Add(time.Since(start))
		}
		return nil
	})
}
