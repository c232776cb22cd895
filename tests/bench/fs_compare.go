package bench

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"time"

	"golang.org/x/sys/unix"
)

// Filesystem is one of the filesystems that FS.Compare measures.
type Filesystem struct {
	Name string
	Dirs []string // as FS.Dirs
	Pids []int    // all processes of its servers and mounts
}

// Comparison is the result of FS.Compare.
type Comparison struct {
	Rows []ComparisonRow
	// Disturbance is the CPU time that the other filesystems used while one was measured, as a
	// fraction of one core.
	Disturbance float64
}

// ComparisonRow is the result of one workload on each filesystem, in the order given to FS.Compare.
type ComparisonRow struct {
	Name, Unit string // as in FSResult
	Cells      []ComparisonCell
}

// ComparisonCell is the result of one workload on one filesystem.
type ComparisonCell struct {
	Rate  float64   // median of Rates, or 0 if Err is set
	Rates []float64 // one for each round
	Err   error     // why the workload failed; it was then left out of later rounds
}

// Compare measures the selected workloads on temporary filesystems, and leaves its files in them. It
// ignores the fields of c that name filesystems. Each workload runs on all filesystems before the
// next one starts, and the order rotates from round to round. Before each measurement Compare waits
// for their background work to end, and during it the others have the lowest priority, which needs
// root to undo.
func (c FS) Compare(ctx context.Context, systems []Filesystem) (result Comparison, err error) {
	chosen, err := c.selectWorkloads()
	if err != nil {
		return result, err
	}
	scratch, err := os.MkdirTemp(c.DiskDir, "dfs-bench-local-")
	if err == nil {
		scratch, err = filepath.Abs(scratch)
	}
	if err != nil {
		return result, err
	}
	defer func() { err = errors.Join(err, os.RemoveAll(scratch)) }()
	var targets []*target
	var all []int
	for _, s := range systems {
		targets = append(targets, &target{mounts: s.Dirs, pids: s.Pids, drop: c.Drop, scratch: scratch})
		all = append(all, s.Pids...)
	}
	for _, w := range chosen {
		result.Rows = append(result.Rows, ComparisonRow{w.name, w.unit, make([]ComparisonCell, len(systems))})
	}
	var elapsed, disturbance time.Duration
	for round := range max(c.Rounds, 1) {
		for k, p := range targets {
			if err := p.setUp(); err != nil {
				return result, fmt.Errorf("%s: %w", systems[k].Name, err)
			}
		}
		for i, w := range chosen {
			c.Progress(fmt.Sprintf("round %d: %s", round+1, w.name))
			for k := range targets {
				k = (k + round) % len(targets)
				cell := &result.Rows[i].Cells[k]
				if err := ctx.Err(); err != nil {
					return result, err
				}
				if cell.Err != nil {
					continue
				}
				others := slices.DeleteFunc(slices.Clone(all), func(pid int) bool {
					return slices.Contains(systems[k].Pids, pid)
				})
				awaitIdle(all)
				reschedule(others, foreground, background)
				start, cpu := time.Now(), cpuTimeOf(others)
				cell.add(w.measure(targets[k], &c))
				elapsed, disturbance = elapsed+time.Since(start), disturbance+max(cpuTimeOf(others)-cpu, 0)
				reschedule(others, background, foreground)
			}
		}
	}
	result.Disturbance = float64(disturbance) / float64(max(elapsed, 1))
	return result, nil
}

func (c *ComparisonCell) add(o *outcome, err error) {
	if err != nil {
		c.Rate, c.Err = 0, err
		return
	}
	c.Rates = append(c.Rates, o.rate)
	c.Rate = medianBy(c.Rates, func(f float64) float64 { return f })
}

// awaitIdle waits until the disk is synced and the processes together use less than a fifth of a
// core. It gives up after a second.
func awaitIdle(pids []int) {
	const interval, limit = 50 * time.Millisecond, time.Second
	unix.Sync()
	for range limit / interval {
		before := cpuTimeOf(pids)
		time.Sleep(interval)
		if cpuTimeOf(pids)-before < interval/5 {
			return
		}
	}
}

// Scheduling attributes; see sched(7). A background thread does not preempt others when it wakes up,
// but gets enough CPU time for heartbeats.
var (
	foreground = unix.SchedAttr{Policy: unix.SCHED_NORMAL}
	background = unix.SchedAttr{Policy: unix.SCHED_BATCH, Nice: 19}
)

// reschedule changes the attributes of those threads of the processes that have the attributes from.
func reschedule(pids []int, from, to unix.SchedAttr) {
	for _, pid := range pids {
		threads, _ := os.ReadDir(fmt.Sprintf("/proc/%d/task", pid))
		for _, thread := range threads {
			tid, _ := strconv.Atoi(thread.Name())
			if a, err := unix.SchedGetAttr(tid, 0); err == nil && a.Policy == from.Policy && a.Nice == from.Nice {
				_ = unix.SchedSetAttr(tid, &to, 0) // the thread may have exited
			}
		}
	}
}
