package bench

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"time"

	"dfs/internal/cli/devcluster"
	"dfs/internal/leaf/tasks"
)

// Idle configures the benchmark of the CPU time that a node uses when nobody uses the cluster.
type Idle struct {
	Binary  string // the dfs binary to measure
	Against string // the binary of the baseline; empty means none
	Dir     string // for the temporary clusters
	Nodes   int
	Settle  time.Duration // between the start and the measurement
	Time    time.Duration // of the measurement
}

// IdleResult is the CPU time of the average node, as a fraction of one core.
type IdleResult struct {
	CPU      float64 `json:"cpu"`
	Baseline float64 `json:"baseline_cpu,omitempty"`
	Ratio    float64 `json:"ratio,omitempty"` // CPU divided by Baseline
}

// Run measures the clusters of both binaries during the same period.
func (b Idle) Run(ctx context.Context) (r IdleResult, _ error) {
	measure := func(clusters ...*devcluster.Cluster) error {
		var pids [2][]int
		for i, c := range clusters {
			for _, n := range c.Nodes {
				st, err := n.Status(ctx)
				if err != nil {
					return err
				}
				pids[i] = append(pids[i], st.PID)
			}
		}
		tasks.Sleep(ctx, b.Settle)
		began, own, other := time.Now(), cpuTimeOf(pids[0]), cpuTimeOf(pids[1])
		tasks.Sleep(ctx, b.Time)
		available := float64(time.Since(began)) * float64(b.Nodes)
		r.CPU, r.Baseline = float64(cpuTimeOf(pids[0])-own)/available, float64(cpuTimeOf(pids[1])-other)/available
		return ctx.Err()
	}
	err := onDeployed(ctx, b.Binary, b.Dir, b.Nodes, func(c *devcluster.Cluster) error {
		if b.Against == "" {
			return measure(c)
		}
		return onDeployed(ctx, b.Against, b.Dir, b.Nodes, func(other *devcluster.Cluster) error {
			return measure(c, other)
		})
	})
	if r.Baseline > 0 {
		r.Ratio = r.CPU / r.Baseline
	}
	return r, err
}

// Scrub configures the benchmark of a client that writes and syncs 4 KiB while all nodes scrub.
type Scrub struct {
	Binary string        // the dfs binary to measure
	Dir    string        // for the temporary cluster
	Bytes  int64         // of the files to scrub
	Rounds int           // repetitions; the median ratio is reported
	Time   time.Duration // of each measurement
	Args   []string      // of dfs scrub
}

// ScrubResult is the writes per second of one round.
type ScrubResult struct {
	Scrubbing float64 `json:"scrubbing_per_second"`
	Idle      float64 `json:"idle_per_second"`
	Ratio     float64 `json:"ratio"`
}

// Run alternates between a cluster of three nodes that all scrub, and the same cluster at rest.
func (b Scrub) Run(ctx context.Context) (r ScrubResult, _ error) {
	err := onDeployed(ctx, b.Binary, b.Dir, ScaleNodes, func(c *devcluster.Cluster) error {
		if err := errors.Join(c.DeployClient(ctx), b.fill(c.Nodes[0].Config.Mount)); err != nil {
			return err
		}
		f, err := os.Create(filepath.Join(c.Clients[0].Config.Mount, "log"))
		if err != nil {
			return err
		}
		defer f.Close()
		before, err := syncedWriteRate(f, b.Time)
		var rounds []ScrubResult
		for range max(b.Rounds, 1) {
			var during, after float64
			if err == nil {
				during, err = b.whileScrubbing(ctx, c, f)
			}
			if err == nil {
				after, err = syncedWriteRate(f, b.Time)
			}
			idle := (before + after) / 2
			rounds, before = append(rounds, ScrubResult{during, idle, during / idle}), after
		}
		r = medianBy(rounds, func(r ScrubResult) float64 { return r.Ratio })
		return err
	})
	return r, err
}

// fill writes the data that the nodes will scrub.
func (b Scrub) fill(dir string) error {
	f, err := os.Create(filepath.Join(dir, "data"))
	if err != nil {
		return err
	}
	data := randomBytes(1 << 20)
	for written := int64(0); written < b.Bytes && err == nil; written += int64(len(data)) {
		_, err = f.Write(data)
	}
	return errors.Join(err, f.Sync(), f.Close())
}

// whileScrubbing measures the writer while each node runs one dfs scrub after another.
func (b Scrub) whileScrubbing(ctx context.Context, c *devcluster.Cluster, f *os.File) (float64, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	ended := make(chan error, len(c.Nodes))
	for _, n := range c.Nodes {
		go func() {
			for args := append([]string{"scrub", "--data", n.Config.Data}, b.Args...); ; {
				if out, err := exec.CommandContext(ctx, b.Binary, args...).CombinedOutput(); ctx.Err() != nil {
					ended <- nil
					return
				} else if err != nil {
					ended <- fmt.Errorf("dfs scrub on %v: %w: %s", n, err, out)
					return
				}
			}
		}()
	}
	tasks.Sleep(ctx, scrubMargin)
	rate, err := syncedWriteRate(f, b.Time)
	cancel()
	for range c.Nodes {
		err = errors.Join(err, <-ended)
	}
	time.Sleep(scrubMargin)
	return rate, err
}

// scrubMargin is how long the commands may take to start, and the nodes to finish their last request.
const scrubMargin = 300 * time.Millisecond

// syncedWriteRate appends 4 KiB and syncs for the time d, and returns how often it did so per second.
func syncedWriteRate(f *os.File, d time.Duration) (float64, error) {
	data, began, count := randomBytes(page), time.Now(), 0.0
	for ; time.Since(began) < d; count++ {
		_, err := f.Write(data)
		if err := errors.Join(err, f.Sync()); err != nil {
			return 0, err
		}
	}
	return count / time.Since(began).Seconds(), nil
}
