package bench

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"time"

	"dfs/internal/cli/devcluster"
	"dfs/internal/host/config"
	"dfs/internal/leaf/tasks"
	dfsnode "dfs/internal/node"
	"dfs/versionlog"
)

// Transfer configures the benchmark of a state transfer to one of three nodes, which has been absent
// for longer than the others keep their logs.
type Transfer struct {
	Binary   string // the dfs binary to measure
	Against  string // the binary of the baseline; empty means none
	Dir      string // for the temporary clusters
	MiB      int    // of file data in the state
	Rounds   int    // repetitions, each on a new cluster; the median is reported
	Progress func(text string)
}

// TransferResult has rates in MiB of file data per second.
type TransferResult struct {
	Rate     float64 `json:"rate"`
	Baseline float64 `json:"baseline,omitempty"`
	Ratio    float64 `json:"ratio,omitempty"`
}

// Run measures both binaries in turn.
func (b Transfer) Run(ctx context.Context) (r TransferResult, _ error) {
	binaries := []string{b.Binary}
	if b.Against != "" {
		binaries = append(binaries, b.Against)
	}
	o := devcluster.Options{Nodes: ScaleNodes, Replicas: ScaleNodes}
	o.Configure = func(c *dfsnode.Config) { c.CatchUp = config.Duration(time.Second) }
	var rates [2][]float64
	for round := range max(b.Rounds, 1) {
		for k := range binaries {
			k = (k + round) % len(binaries)
			err := onDeployedWith(ctx, binaries[k], b.Dir, o, func(c *devcluster.Cluster) error {
				took, err := b.once(ctx, c, binaries[k])
				if err == nil {
					b.Progress(fmt.Sprintf("round %d: %s took %s", round+1, binaries[k], FormatDuration(took)))
					rates[k] = append(rates[k], float64(b.MiB)/took.Seconds())
				}
				return err
			})
			if err != nil {
				return r, err
			}
		}
	}
	itself := func(rate float64) float64 { return rate }
	r.Rate = medianBy(rates[0], itself)
	if b.Against != "" {
		r.Baseline = medianBy(rates[1], itself)
		r.Ratio = r.Rate / r.Baseline
	}
	return r, nil
}

// once returns the time from the receiver's first request until the state is durable on its disk.
func (b Transfer) once(ctx context.Context, c *devcluster.Cluster, binary string) (time.Duration, error) {
	ctx, cancel := context.WithTimeout(ctx, 10*time.Minute)
	defer cancel()
	absent := c.Nodes[len(c.Nodes)-1:]
	if _, err := c.Stop(absent); err != nil {
		return 0, err
	}
	if err := dropRecords(ctx, c, binary); err != nil {
		return 0, err
	}
	if err := writeAndSync(inMount(c, "data"), b.MiB); err != nil {
		return 0, err
	}
	var pids []int
	for _, n := range c.Nodes[:len(c.Nodes)-1] {
		st, err := n.Status(ctx)
		if err != nil {
			return 0, err
		}
		pids = append(pids, st.PID)
	}
	awaitIdle(pids)

	log, err := os.Open(absent[0].LogPath())
	if err != nil {
		return 0, err
	}
	defer log.Close()
	if _, err := log.Seek(0, io.SeekEnd); err != nil {
		return 0, err
	}
	started := make(chan error, 1)
	go func() {
		_, err := c.Start(ctx, binary, absent)
		if err != nil {
			cancel()
		}
		started <- err
	}()
	// The node's log has these events in every version, and reading it costs the nodes nothing.
	times, err := awaitLines(ctx, log, "starting state transfer", "state transfer complete")
	if err := errors.Join(<-started, err); err != nil {
		return 0, err
	}
	return times[1].Sub(times[0]), nil
}

// dropRecords makes all nodes but the last drop records that the last one has missed.
func dropRecords(ctx context.Context, c *devcluster.Cluster, binary string) error {
	retain := func(all string) error {
		return tool(c.Dir, binary, "retention", "set", "--all", all, "--hourly", "0s", "--daily", "0s", "--yes",
			"--data", c.Nodes[0].Config.Data)
	}
	if err := retain("1s"); err != nil {
		return err
	}
	garbage := inMount(c, "garbage")
	if err := errors.Join(writeAndSync(garbage, versionlog.DefaultSegmentSize/mib+1), os.Remove(garbage)); err != nil {
		return err
	}
	for _, n := range c.Nodes[:len(c.Nodes)-1] {
		for !hasSparseSegment(n.Config.Data) {
			if !tasks.Sleep(ctx, 100*time.Millisecond) {
				return fmt.Errorf("%v has not compacted its log: %w", n, ctx.Err())
			}
		}
	}
	return retain("24h") // or garbage collection would keep running
}

// hasSparseSegment reports whether compaction has dropped records from the first segment of a log.
func hasSparseSegment(data string) (found bool) {
	const formatOffset, formatSparse = 12, 3 // see the header of a segment in package versionlog
	_ = filepath.WalkDir(data, func(path string, d fs.DirEntry, err error) error {
		if err != nil || d.Name() != "segment-0000000000" {
			return nil
		}
		if f, err := os.Open(path); err == nil {
			var format [4]byte
			_, _ = f.ReadAt(format[:], formatOffset)
			_ = f.Close()
			found = found || binary.LittleEndian.Uint32(format[:]) == formatSparse
		}
		return nil
	})
	return found
}

// awaitLines follows a log, and returns the time at which each of the texts has appeared in it.
func awaitLines(ctx context.Context, log io.Reader, texts ...string) (times []time.Time, _ error) {
	var seen bytes.Buffer
	for _, text := range texts {
		for !bytes.Contains(seen.Bytes(), []byte(text)) {
			if !tasks.Sleep(ctx, 10*time.Millisecond) {
				return nil, fmt.Errorf("the node has not logged %q: %w", text, ctx.Err())
			}
			if _, err := seen.ReadFrom(log); err != nil {
				return nil, err
			}
		}
		times = append(times, time.Now())
	}
	return times, nil
}
