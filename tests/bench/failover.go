package bench

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"dfs/internal/cli/devcluster"
)

// Failover configures the benchmark of a writer on a cluster of three nodes, one of which is killed.
type Failover struct {
	Binary   string // the dfs binary to measure
	Against  string // the binary of the baseline; empty means none
	Dir      string // for the temporary clusters
	Rounds   int    // repetitions; the median is reported
	Progress func(text string)
}

// FailoverResult is the longest time that the writer took for one file.
type FailoverResult struct {
	Killed   int           `json:"killed"` // the number of the node
	Wait     time.Duration `json:"wait_ns"`
	Baseline time.Duration `json:"baseline_ns,omitempty"`
	Ratio    float64       `json:"ratio,omitempty"` // Baseline divided by Wait
}

// The writer works for failoverWarmUp before the node is killed, and for failoverTime afterwards.
const (
	failoverWarmUp = time.Second
	failoverTime   = 2 * time.Second
)

// Run returns a result for the first node, which leads, and one for the last.
func (f Failover) Run(ctx context.Context) (rows []FailoverResult, _ error) {
	binaries := []string{f.Binary}
	if f.Against != "" {
		binaries = append(binaries, f.Against)
	}
	for _, victim := range []int{1, ScaleNodes} {
		var waits [2][]time.Duration
		for round := range max(f.Rounds, 1) {
			f.Progress(fmt.Sprintf("round %d: killing node %d", round+1, victim))
			for k := range binaries {
				k = (k + round) % len(binaries)
				err := onDeployed(ctx, binaries[k], f.Dir, ScaleNodes, func(c *devcluster.Cluster) error {
					wait, err := measureFailover(ctx, c, victim)
					waits[k] = append(waits[k], wait)
					return err
				})
				if err != nil {
					return nil, fmt.Errorf("%s: %w", binaries[k], err)
				}
			}
		}
		r := FailoverResult{Killed: victim, Wait: medianBy(waits[0], time.Duration.Seconds)}
		if f.Against != "" {
			r.Baseline = medianBy(waits[1], time.Duration.Seconds)
			r.Ratio = float64(r.Baseline) / float64(r.Wait)
		}
		rows = append(rows, r)
	}
	return rows, nil
}

func measureFailover(ctx context.Context, c *devcluster.Cluster, victim int) (time.Duration, error) {
	dir := c.Nodes[1].Config.Mount
	if _, err := longestCreate(ctx, dir, failoverWarmUp); err != nil {
		return 0, err
	}
	killed := make(chan error, 1)
	go func() { killed <- c.Kill(c.Nodes[victim-1 : victim]) }()
	longest, err := longestCreate(ctx, dir, failoverTime)
	return longest, errors.Join(err, <-killed)
}

// longestCreate creates, writes and syncs files in dir for the time d, and returns the longest time
// that one of them took.
func longestCreate(ctx context.Context, dir string, d time.Duration) (longest time.Duration, _ error) {
	data := randomBytes(page)
	for began := time.Now(); time.Since(began) < d && ctx.Err() == nil; {
		start := time.Now()
		f, err := os.Create(filepath.Join(dir, fmt.Sprint(start.UnixNano())))
		if err != nil {
			return 0, err
		}
		_, err = f.Write(data)
		if err := errors.Join(err, f.Sync(), f.Close()); err != nil {
			return 0, err
		}
		longest = max(longest, time.Since(start))
	}
	return longest, ctx.Err()
}
