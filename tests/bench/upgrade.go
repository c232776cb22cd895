package bench

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"sync"
	"time"

	"dfs/internal/api/control"
	"dfs/internal/cli/devcluster"
	"dfs/internal/leaf/tasks"
)

// Upgrade configures the benchmark of a client's writers, while the nodes are upgraded one after another.
type Upgrade struct {
	From, To string        // the dfs binaries before and afterwards
	Dir      string        // for the temporary clusters
	Nodes    int           // of the cluster
	Pause    time.Duration // after the verdict is ok again, before the next node
	Rounds   int           // repetitions; the rates are medians
	Progress func(text string)
}

// UpgradeResult compares the writers during an upgrade with the same writers before and after that upgrade.
type UpgradeResult struct {
	Rate     float64       `json:"files_per_second"`
	Baseline float64       `json:"baseline_files_per_second"`
	Ratio    float64       `json:"ratio"`           // Rate divided by Baseline
	Longest  time.Duration `json:"longest_call_ns"` // of all rounds
}

const (
	upgradeWriters = 4
	upgradeCalm    = 3 * time.Second // for which the baseline is measured, before and after
)

// Run measures the upgrades, each on a new cluster.
func (u Upgrade) Run(ctx context.Context) (total UpgradeResult, _ error) {
	var rounds []UpgradeResult
	for round := range max(u.Rounds, 1) {
		u.Progress(fmt.Sprintf("round %d", round+1))
		r, err := u.round(ctx)
		if err != nil {
			return total, err
		}
		rounds = append(rounds, r)
		total.Longest = max(total.Longest, r.Longest)
	}
	median := medianBy(rounds, func(r UpgradeResult) float64 { return r.Ratio })
	median.Longest = total.Longest
	return median, nil
}

func (u Upgrade) round(ctx context.Context) (r UpgradeResult, _ error) {
	dir, err := os.MkdirTemp(u.Dir, "dfs-bench-binary-")
	if err != nil {
		return r, err
	}
	defer os.RemoveAll(dir)
	installed, err := filepath.Abs(filepath.Join(dir, "dfs")) // the machines share it, and each executes it on its reload
	if err == nil {
		err = installBinary(ctx, u.From, installed)
	}
	if err != nil {
		return r, err
	}
	err = onDeployed(ctx, installed, u.Dir, u.Nodes, func(c *devcluster.Cluster) error {
		if err := errors.Join(c.DeployClient(ctx), installBinary(ctx, u.To, installed)); err != nil {
			return err
		}
		mount := c.Clients[0].Config.Mount
		calm := func() error { return (*tasks.Scheduler)(nil).Sleep(ctx, upgradeCalm) }
		before, _, err := writeDuring(mount, calm)
		if err != nil {
			return err
		}
		r.Rate, r.Longest, err = writeDuring(mount, func() error { return u.roll(ctx, c, installed) })
		if err != nil {
			return err
		}
		after, _, err := writeDuring(mount, calm)
		r.Baseline = (before + after) / 2
		r.Ratio = r.Rate / r.Baseline
		return err
	})
	return r, err
}

// installBinary replaces a binary as a package manager does.
func installBinary(ctx context.Context, from, to string) error {
	if out, err := exec.CommandContext(ctx, "cp", from, to+".new").CombinedOutput(); err != nil {
		return fmt.Errorf("copy %s: %w: %s", from, err, out)
	}
	return os.Rename(to+".new", to)
}

// roll reloads one node after another, and waits for the verdict ok in between.
func (u Upgrade) roll(ctx context.Context, c *devcluster.Cluster, binary string) error {
	ctx, cancel := context.WithTimeout(ctx, scaleTimeout)
	defer cancel()
	for _, n := range c.Nodes {
		if out, err := exec.CommandContext(ctx, binary, "node", "reload", "--data", n.Config.Data).CombinedOutput(); err != nil {
			return fmt.Errorf("reload %v: %w: %s", n, err, out)
		}
		for st, err := n.Status(ctx); err != nil || st.Health.Verdict != control.OK; st, err = n.Status(ctx) {
			if !tasks.Sleep(ctx, 100*time.Millisecond) {
				return fmt.Errorf("%v is not healthy after its reload: %w", n, errors.Join(err, ctx.Err()))
			}
		}
		tasks.Sleep(ctx, u.Pause)
	}
	return nil
}

// writeDuring creates, writes and syncs files below mount while action runs. It returns the files per second, and
// the longest time that a single call took.
func writeDuring(mount string, action func() error) (rate float64, longest time.Duration, _ error) {
	var writers [upgradeWriters]timedWriter
	var running sync.WaitGroup
	done := make(chan struct{})
	began := time.Now()
	for i := range writers {
		running.Go(func() { writers[i].run(mount, done) })
	}
	err := action()
	close(done)
	running.Wait()
	files := 0
	for _, w := range writers {
		files += w.files
		longest = max(longest, w.longest)
		err = errors.Join(err, w.err)
	}
	return float64(files) / time.Since(began).Seconds(), longest, err
}

// A timedWriter fills a directory of its own.
type timedWriter struct {
	files   int
	longest time.Duration
	err     error
}

func (w *timedWriter) run(mount string, done <-chan struct{}) {
	var dir string
	var f *os.File
	data := randomBytes(page)
	w.call(func() (err error) {
		dir, err = os.MkdirTemp(mount, "writer")
		return err
	})
	for ; w.err == nil && !tasks.Closed(done); w.files++ {
		w.call(func() (err error) {
			f, err = os.Create(filepath.Join(dir, fmt.Sprint(w.files)))
			return err
		})
		w.call(func() error {
			_, err := f.Write(data)
			return err
		})
		w.call(f.Sync)
		w.call(f.Close)
	}
}

// call times a system call, unless an earlier call has failed.
func (w *timedWriter) call(fn func() error) {
	if w.err == nil {
		began := time.Now()
		w.err = fn()
		w.longest = max(w.longest, time.Since(began))
	}
}
