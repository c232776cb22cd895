package bench

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"time"

	"golang.org/x/sys/unix"

	"dfs/internal/cli/devcluster"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/tasks"
)

// Removal measures how the cost of removing a file depends on the number of idle client mounts, on
// clusters of local processes with TCP and TLS. It needs FUSE.
type Removal struct {
	Binary   string // the dfs program
	Dir      string // for the clusters' temporary directories
	Nodes    int    // from ScaleNodes to devcluster.MaxNodes
	Clients  int    // idle client mounts to compare with one, from 2 to devcluster.MaxClients
	Files    int    // of 4 KiB, removed in each measurement
	Rounds   int    // measurements of each case, of which the median counts
	Progress func(string)
}

// RemovalCost is the cost of a removal with some number of idle clients.
type RemovalCost struct {
	Clients int `json:"clients"`
	// Time is from the first unlink until all inodes are deleted and the reaper has had time for the contents.
	Time time.Duration `json:"time_ns"`
	// CPU is what all nodes and clients together have used during Time, for each file.
	CPU   time.Duration `json:"cpu_ns"`
	Ratio float64       `json:"ratio"` // CPU relative to that with one client
	// Net is CPU without what the same processes use in as much time if no file is removed.
	Net      time.Duration `json:"net_cpu_ns"`
	NetRatio float64       `json:"net_ratio"`
}

const (
	// removalQuiet is how long a measurement waits for work that no call shows, such as the deletion of
	// contents after that of the inodes. It is also the time over which the idle CPU time is measured.
	removalQuiet   = 3 * time.Second
	removalTimeout = 10 * time.Minute // for the deletion of the inodes
)

// Run returns the costs with one idle client and with Clients. It fails with errs.Invalid if a field is
// out of range.
func (r *Removal) Run(ctx context.Context) ([]RemovalCost, error) {
	switch {
	case r.Nodes < ScaleNodes || r.Nodes > devcluster.MaxNodes:
		return nil, errs.New(errs.Invalid, "nodes: %d is not between %d and %d", r.Nodes, ScaleNodes, devcluster.MaxNodes)
	case r.Clients < 2 || r.Clients > devcluster.MaxClients:
		return nil, errs.New(errs.Invalid, "clients: %d is not between 2 and %d", r.Clients, devcluster.MaxClients)
	case r.Files < 1 || r.Rounds < 1:
		return nil, errs.New(errs.Invalid, "the files and the rounds must be positive")
	}
	var rounds [2][]RemovalCost
	for round := 1; round <= r.Rounds; round++ {
		for i, clients := range []int{1, r.Clients} {
			r.Progress(fmt.Sprintf("round %d of %d, idle clients: %d", round, r.Rounds, clients))
			err := onDeployed(ctx, r.Binary, r.Dir, r.Nodes, func(c *devcluster.Cluster) error {
				cost, err := r.measure(ctx, &scaleCluster{Cluster: c}, clients)
				rounds[i] = append(rounds[i], cost)
				return err
			})
			if err != nil {
				return nil, err
			}
		}
	}
	var costs []RemovalCost
	for _, all := range rounds {
		costs = append(costs, medianBy(all, func(c RemovalCost) float64 { return float64(c.CPU) }))
	}
	for i := range costs {
		costs[i].Ratio = float64(costs[i].CPU) / float64(max(costs[0].CPU, 1))
		costs[i].NetRatio = float64(costs[i].Net) / float64(max(costs[0].Net, 1))
	}
	return costs, nil
}

// measure mounts clients of a new cluster, and takes one measurement.
func (r *Removal) measure(ctx context.Context, c *scaleCluster, clients int) (RemovalCost, error) {
	if err := c.settle(ctx); err != nil {
		return RemovalCost{}, err
	}
	pids := slices.Clone(c.pids)
	for i := range clients {
		if err := c.DeployClient(ctx); err != nil {
			return RemovalCost{}, err
		}
		st, err := c.Clients[i].Status(ctx)
		if err != nil {
			return RemovalCost{}, err
		}
		pids = append(pids, st.PID)
	}
	// The first removal makes each mount do what it does only once.
	mount := c.Nodes[0].Config.Mount
	if _, err := measureRemoval(ctx, mount, pids, 1, 0); err != nil {
		return RemovalCost{}, err
	}
	cost, err := measureRemoval(ctx, mount, pids, r.Files, removalQuiet)
	cost.Clients = clients
	return cost, err
}

// measureRemoval creates a tree of files in a mount, and measures its removal.
func measureRemoval(
	ctx context.Context, mount string, pids []int, files int, quiet time.Duration,
) (cost RemovalCost, _ error) {
	inodes, err := inodesIn(mount)
	if err != nil {
		return cost, err
	}
	tree := filepath.Join(mount, "removal")
	if err := writeSmallFiles(tree, files); err != nil {
		return cost, err
	}
	tasks.Sleep(ctx, quiet)
	idle := -cpuTimeOf(pids)
	tasks.Sleep(ctx, quiet)
	idle += cpuTimeOf(pids)

	began := time.Now()
	used := -cpuTimeOf(pids)
	if err := os.RemoveAll(tree); err != nil {
		return cost, err
	}
	if err := awaitInodes(ctx, mount, inodes); err != nil {
		return cost, err
	}
	tasks.Sleep(ctx, quiet)
	used += cpuTimeOf(pids)
	cost.Time = time.Since(began)
	cost.CPU = used / time.Duration(files)
	idle = time.Duration(float64(idle) * float64(cost.Time) / float64(max(quiet, 1)))
	cost.Net = max(used-idle, 0) / time.Duration(files)
	return cost, ctx.Err()
}

func writeSmallFiles(tree string, files int) error {
	data := make([]byte, 4<<10)
	for i := range files {
		dir := filepath.Join(tree, strconv.Itoa(i/setFanOut))
		if i%setFanOut == 0 {
			if err := os.MkdirAll(dir, 0o755); err != nil {
				return err
			}
		}
		if err := os.WriteFile(filepath.Join(dir, strconv.Itoa(i)), data, 0o644); err != nil {
			return err
		}
	}
	return nil
}

// inodesIn returns the number of inodes in a filesystem, which includes the orphans.
func inodesIn(mount string) (uint64, error) {
	var st unix.Statfs_t
	if err := unix.Statfs(mount, &st); err != nil {
		return 0, errs.Wrap(errs.IO, err, "count the inodes of %s", mount)
	}
	return st.Files - st.Ffree, nil
}

// awaitInodes waits until a filesystem has at most the given number of inodes.
func awaitInodes(ctx context.Context, mount string, want uint64) error {
	ctx, cancel := context.WithTimeout(ctx, removalTimeout)
	defer cancel()
	for {
		left, err := inodesIn(mount)
		if err != nil || left <= want {
			return err
		}
		if !tasks.Sleep(ctx, 100*time.Millisecond) {
			return errs.Wrap(errs.Unavailable, ctx.Err(), "wait for the deletion of %d inodes", left-want)
		}
	}
}
