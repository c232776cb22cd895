package bench

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"time"

	"dfs/internal/api/control"
	"dfs/internal/cli/devcluster"
	"dfs/internal/leaf/tasks"
	"dfs/tests/loopdisk"
)

// Disks configures the benchmarks of nodes with several disks. The disks are loop devices, so it needs root.
type Disks struct {
	Binary  string // the dfs binary to measure
	Against string // for Sequential: the binary of the baseline, or empty
	Dir     string // for the temporary clusters and the images of their disks
	Rate    int64  // bytes per second that a node can read from each disk, and write to it; 0 for no limit
	Rounds  int    // repetitions; the median ratio is reported

	Files     int   // that Sequential writes at the same time
	FileBytes int64 // of each of them
	Block     int   // bytes in each of its writes

	RebuildBytes int64 // of files on the disk that Rebuild pulls
}

// DisksResult is a rate, that of its baseline, and their ratio.
type DisksResult struct {
	Rate     float64 `json:"rate"`
	Baseline float64 `json:"baseline"`
	Ratio    float64 `json:"ratio"`

	RebuildRate float64 `json:"rebuild_bytes_per_second,omitempty"`
}

const manyDisks = 4

// SequentialResult has the bytes per second of writing files, and of reading them with empty
// caches.
type SequentialResult struct {
	Write DisksResult `json:"write"`
	Read  DisksResult `json:"read"`
}

// Sequential measures a client of three nodes with four disks each. The baseline has one disk a
// node, or runs the binary Against on four.
func (b Disks) Sequential(ctx context.Context) (r SequentialResult, _ error) {
	base := b
	baseDisks := 1
	if b.Against != "" {
		base.Binary = b.Against
		baseDisks = manyDisks
	}
	err := b.onShelves(ctx, manyDisks, func(measured *devcluster.Cluster, _ []*loopdisk.Disk) error {
		return base.onShelves(ctx, baseDisks, func(baseline *devcluster.Cluster, _ []*loopdisk.Disk) error {
			var writes, reads []DisksResult
			for range max(b.Rounds, 1) {
				write, read, err := b.writeAndRead(ctx, measured.Clients[0].Config.Mount)
				baseWrite, baseRead, baseErr := b.writeAndRead(ctx, baseline.Clients[0].Config.Mount)
				if err := errors.Join(err, baseErr); err != nil {
					return err
				}
				writes = append(writes, DisksResult{Rate: write, Baseline: baseWrite, Ratio: write / baseWrite})
				reads = append(reads, DisksResult{Rate: read, Baseline: baseRead, Ratio: read / baseRead})
			}
			ratio := func(r DisksResult) float64 { return r.Ratio }
			r = SequentialResult{Write: medianBy(writes, ratio), Read: medianBy(reads, ratio)}
			return nil
		})
	})
	return r, err
}

// writeAndRead writes and syncs new files, and then reads them with empty caches. It returns the
// bytes per second of both.
func (b Disks) writeAndRead(ctx context.Context, mount string) (write, read float64, _ error) {
	dir, err := os.MkdirTemp(mount, "")
	if err != nil {
		return 0, 0, err
	}
	write, err = b.dd(ctx, dir, `if=/dev/zero of="$0/$i" conv=fsync`)
	if err := errors.Join(err, dropKernelCaches()); err != nil {
		return 0, 0, err
	}
	read, err = b.dd(ctx, dir, `if="$0/$i" of=/dev/null iflag=fullblock`)
	return write, read, err
}

// dd starts a dd for each file, and returns their bytes per second until all have ended.
func (b Disks) dd(ctx context.Context, dir, operands string) (float64, error) {
	script := `for i in $(seq $1); do dd ` + operands + ` bs=$2 count=$3 status=none || echo failed & done; wait`
	blocks, began := b.FileBytes/int64(b.Block), time.Now()
	out, err := exec.CommandContext(ctx, "sh", "-c", script, dir, fmt.Sprint(b.Files), fmt.Sprint(b.Block), fmt.Sprint(blocks)).
		CombinedOutput()
	if err != nil || len(out) > 0 {
		return 0, fmt.Errorf("dd: %v: %s", err, out)
	}
	return float64(b.Files) * float64(blocks) * float64(b.Block) / time.Since(began).Seconds(), nil
}

// Rebuild compares the appends of 4 KiB that a client syncs per second while the replica of its file is being rebuilt,
// and before and after that. Each round pulls a disk from a new cluster.
func (b Disks) Rebuild(ctx context.Context) (DisksResult, error) {
	rounds := make([]DisksResult, max(b.Rounds, 1))
	for i := range rounds {
		err := b.onShelves(ctx, 1, func(c *devcluster.Cluster, disks []*loopdisk.Disk) (err error) {
			rounds[i], err = b.rebuildOnce(ctx, c, disks[len(disks)-1])
			return err
		})
		if err != nil {
			return DisksResult{}, err
		}
	}
	return medianBy(rounds, func(r DisksResult) float64 { return r.Ratio }), nil
}

// rebuildOnce pulls the disk of the last node, and gives it another.
func (b Disks) rebuildOnce(ctx context.Context, c *devcluster.Cluster, pulled *loopdisk.Disk) (r DisksResult, _ error) {
	const baselineTime, slice = 3 * time.Second, 250 * time.Millisecond
	mount, last := c.Clients[0].Config.Mount, c.Nodes[len(c.Nodes)-1]
	f, err := os.Create(filepath.Join(mount, "log"))
	if err != nil {
		return r, err
	}
	defer f.Close()
	if err := (Scrub{Bytes: b.RebuildBytes}).fill(mount); err != nil {
		return r, err
	}
	before, err := syncedWriteRate(f, baselineTime)
	if err := errors.Join(err, pulled.Pull()); err != nil {
		return r, err
	}
	spare, err := b.addDisk(ctx, last, pulled.Path+"-spare")
	if err != nil {
		return r, err
	}
	defer spare.Close()
	var rates []float64
	var began time.Time
	for done := false; !done; {
		rate, err := syncedWriteRate(f, slice)
		st, statusErr := last.Status(ctx)
		if err := errors.Join(err, statusErr); err != nil {
			return r, err
		}
		switch d := st.Nodes[last.N-1].Disks; {
		case len(d[len(d)-1].Groups) == 0: // the rebuild has not begun
		case began.IsZero():
			began = time.Now()
		default:
			rates, done = append(rates, rate), len(st.Groups[1].Members) == len(c.Nodes)
		}
	}
	r.RebuildRate = float64(b.RebuildBytes) / time.Since(began).Seconds()
	after, err := syncedWriteRate(f, baselineTime)
	for _, rate := range rates {
		r.Rate += rate / float64(len(rates))
	}
	r.Baseline = (before + after) / 2
	r.Ratio = r.Rate / r.Baseline
	return r, err
}

// throttleGroup is the cgroup in which the nodes run.
var throttleGroup = fmt.Sprint("dfs-bench-", os.Getpid())

// onShelves calls fn with three nodes and a client, once each node has files on count disks.
func (b Disks) onShelves(ctx context.Context, count int, fn func(*devcluster.Cluster, []*loopdisk.Disk) error) (err error) {
	dir, err := os.MkdirTemp(b.Dir, "dfs-bench-disks-")
	if err != nil {
		return err
	}
	var disks []*loopdisk.Disk
	defer func() {
		for _, d := range disks {
			err = errors.Join(err, d.Close())
		}
		err = errors.Join(err, os.RemoveAll(dir))
		loopdisk.RemoveCgroup(throttleGroup)
	}()
	o := devcluster.Options{Nodes: ScaleNodes, Replicas: ScaleNodes, RebuildAfter: time.Second}
	return onDeployedWith(ctx, b.Binary, b.Dir, o, func(c *devcluster.Cluster) error {
		for _, n := range c.Nodes {
			for i := range count {
				d, err := b.addDisk(ctx, n, filepath.Join(dir, fmt.Sprintf("disk%d-%d", n.N, i)))
				if err != nil {
					return err
				}
				disks = append(disks, d)
				if i > 0 {
					continue
				}
				// If the node had count+1 disks for a while, the cluster would keep a group more than it has disks.
				if err := b.run(ctx, n, "disk", "remove", "0"); err != nil {
					return err
				}
			}
		}
		for used := false; !used; tasks.Sleep(ctx, time.Second) {
			st, err := c.Nodes[0].Status(ctx)
			if err != nil {
				return err
			}
			used = st.Rebalancing == nil && !slices.ContainsFunc(st.Nodes, func(n control.Node) bool {
				return slices.ContainsFunc(n.Disks[1:], func(d control.Disk) bool { return len(d.Groups) == 0 })
			})
		}
		if err := c.DeployClient(ctx); err != nil {
			return err
		}
		return fn(c, disks)
	})
}

// addDisk gives a node a new disk.
func (b Disks) addDisk(ctx context.Context, n *devcluster.Node, path string) (*loopdisk.Disk, error) {
	d, err := loopdisk.New(path, 32<<30)
	if err != nil {
		return nil, err
	}
	st, err := n.Status(ctx)
	if err == nil && b.Rate > 0 {
		err = d.Throttle(throttleGroup, st.PID, b.Rate)
	}
	if err == nil {
		err = b.run(ctx, n, "disk", "add", path)
	}
	if err != nil {
		return nil, errors.Join(err, d.Close())
	}
	return d, nil
}

func (b Disks) run(ctx context.Context, n *devcluster.Node, args ...string) error {
	if out, err := exec.CommandContext(ctx, b.Binary, append(args, "--data", n.Config.Data)...).CombinedOutput(); err != nil {
		return fmt.Errorf("dfs %v: %w: %s", args, err, out)
	}
	return nil
}
