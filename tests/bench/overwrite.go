package bench

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"time"

	"dfs/internal/cli/devcluster"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/tasks"
)

// Overwrite measures what it costs to overwrite a striped file in place, on clusters of local processes with
// TCP and TLS. It needs FUSE.
type Overwrite struct {
	Binary   string // the dfs program
	Against  string // another one for the baseline, or empty
	Dir      string // for the clusters' temporary directories
	Nodes    int    // more than ScaleNodes, so that files are striped
	MiB      int    // the size of the file
	Duration time.Duration
	Rounds   int // measurements of each binary, of which the medians count
	Progress func(string)
}

// An OverwriteCost is the result for one binary.
type OverwriteCost struct {
	// Purge is from the end of an overwrite until dfs purge has erased the old bytes on all nodes. The file
	// is moved aside in between, and keeps its new bytes.
	Purge time.Duration `json:"purge_ns"`
	// Rate is that of overwriting the file again and again for Duration, in a directory without history.
	Rate float64 `json:"mib_per_second"`
	// Space is the most that all nodes together have stored meanwhile.
	Space int64 `json:"space_bytes"`
}

// spacePeriod is the pause between two measurements of the space in use.
const spacePeriod = 250 * time.Millisecond

// Run returns the costs of Binary and of Against, which is zero without one. It fails with errs.Invalid if
// a field is out of range.
func (o *Overwrite) Run(ctx context.Context) (ours, baseline OverwriteCost, _ error) {
	switch {
	case o.Nodes <= ScaleNodes || o.Nodes > devcluster.MaxNodes:
		return ours, baseline, errs.New(errs.Invalid, "nodes: %d is not between %d and %d",
			o.Nodes, ScaleNodes+1, devcluster.MaxNodes)
	case o.MiB < 1 || o.Rounds < 1 || o.Duration <= 0:
		return ours, baseline, errs.New(errs.Invalid, "the size, the duration and the rounds must be positive")
	}
	binaries := []string{o.Binary}
	if o.Against != "" {
		binaries = append(binaries, o.Against)
	}
	var rounds [2][]OverwriteCost
	for round := 1; round <= o.Rounds; round++ {
		for i, binary := range binaries {
			var cost OverwriteCost
			err := onDeployed(ctx, binary, o.Dir, o.Nodes, func(c *devcluster.Cluster) (err error) {
				cost, err = o.measure(ctx, binary, &scaleCluster{Cluster: c})
				return err
			})
			if err != nil {
				return ours, baseline, err
			}
			o.Progress(fmt.Sprintf("round %d of %d, %s: %s, %.0f MiB/s, %d MiB",
				round, o.Rounds, binary, FormatDuration(cost.Purge), cost.Rate, cost.Space>>20))
			rounds[i] = append(rounds[i], cost)
		}
	}
	if o.Against != "" {
		baseline = medianCost(rounds[1])
	}
	return medianCost(rounds[0]), baseline, nil
}

func medianCost(all []OverwriteCost) OverwriteCost {
	return OverwriteCost{
		Purge: medianBy(all, func(c OverwriteCost) float64 { return float64(c.Purge) }).Purge,
		Rate:  medianBy(all, func(c OverwriteCost) float64 { return c.Rate }).Rate,
		Space: medianBy(all, func(c OverwriteCost) float64 { return float64(c.Space) }).Space,
	}
}

func (o *Overwrite) measure(ctx context.Context, binary string, c *scaleCluster) (cost OverwriteCost, _ error) {
	if err := c.settle(ctx); err != nil {
		return cost, err
	}
	dfs := func(args ...string) error {
		if out, err := exec.CommandContext(ctx, binary, args...).CombinedOutput(); err != nil {
			return fmt.Errorf("dfs %s: %w: %s", args[0], err, out)
		}
		return nil
	}
	data := make([]byte, o.MiB<<20)
	_, _ = rand.Read(data) // so that compression saves nothing; it cannot fail
	secret := inMount(c.Cluster, "secret")
	if err := errors.Join(overwriteFile(secret, data), overwriteFile(secret, data)); err != nil {
		return cost, err
	}
	began := time.Now()
	if err := errors.Join(os.Rename(secret, inMount(c.Cluster, "kept")), dfs("purge", "--yes", secret)); err != nil {
		return cost, err
	}
	cost.Purge = time.Since(began)

	// The image takes the place of the file that was kept, so that the cluster stores only one file.
	dir := inMount(c.Cluster, "scratch")
	image := filepath.Join(dir, "image")
	err := errors.Join(os.Mkdir(dir, 0o755), os.Rename(inMount(c.Cluster, "kept"), image),
		dfs("retention", "set", dir, "--keep", "none", "--yes"))
	if err != nil {
		return cost, err
	}
	measuring, stop := context.WithCancel(ctx)
	defer stop()
	most := make(chan int64)
	go func() { most <- mostSpace(measuring, c.Cluster) }()
	passes := 0
	for began = time.Now(); time.Since(began) < o.Duration && err == nil && ctx.Err() == nil; passes++ {
		err = overwriteFile(image, data)
	}
	cost.Rate = float64(passes*o.MiB) / time.Since(began).Seconds()
	stop()
	cost.Space = <-most
	return cost, errors.Join(err, ctx.Err())
}

// overwriteFile is dd bs=1M conv=notrunc,fsync.
func overwriteFile(path string, data []byte) error {
	f, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE, 0o644)
	if err != nil {
		return err
	}
	for ; len(data) > 0 && err == nil; data = data[1<<20:] {
		_, err = f.Write(data[:1<<20])
	}
	return errors.Join(err, f.Sync(), f.Close())
}

// mostSpace returns the most bytes that the data directories of a cluster have taken until ctx ends.
func mostSpace(ctx context.Context, c *devcluster.Cluster) (most int64) {
	for tasks.Sleep(ctx, spacePeriod) {
		var bytes int64
		for _, n := range c.Nodes {
			_ = filepath.WalkDir(n.Config.Data, func(_ string, entry fs.DirEntry, err error) error {
				if err != nil { // the node has deleted the directory meanwhile
					return nil
				}
				if info, err := entry.Info(); err == nil {
					bytes += 512 * info.Sys().(*syscall.Stat_t).Blocks
				}
				return nil
			})
		}
		most = max(most, bytes)
	}
	return most
}
