package bench

import (
	"context"
	"fmt"
	"os"
	"slices"
	"time"

	"dfs/internal/api/control"
	"dfs/internal/cli/devcluster"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
)

// ScaleNodes is the size of the cluster that Scale compares others with, and its replica count.
const ScaleNodes = 3

// Scale measures how the cost of an operation depends on the size of the cluster, on clusters of
// local processes with TCP and TLS. It needs FUSE.
type Scale struct {
	Binary   string        // the dfs program
	Dir      string        // for the clusters' temporary directories
	Nodes    int           // size of the larger cluster: above ScaleNodes and at most devcluster.MaxNodes
	Clients  int           // idle client mounts, at most devcluster.MaxClients; 0 skips that part
	Time     time.Duration // of one measurement
	Rounds   int           // measurements of each case, of which the median counts
	Pause    time.Duration // of a node outside the writer's groups; 0 skips that part
	Progress func(string)
}

// ScaleResult is the result of Scale.Run.
type ScaleResult struct {
	Costs   []ScaleCost    `json:"costs"`
	Pauses  []ScalePause   `json:"pauses"`
	Clients []ScaleClients `json:"clients"`
}

// ScaleCost is the cost of a workload of one writer.
type ScaleCost struct {
	Workload  string     `json:"workload"`
	Nodes     int        `json:"nodes"`
	Writer    ids.NodeID `json:"writer"`
	Namespace bool       `json:"namespace"` // the writer's node is a replica of the namespace
	PerSecond float64    `json:"per_second"`
	// CPU is the time that all nodes together used for each operation, including their idle work.
	CPU   time.Duration `json:"cpu_ns"`
	Ratio float64       `json:"ratio"` // CPU relative to that of ScaleNodes nodes
}

// ScalePause is the longest write + fsync while a node is paused, and for as long after that.
type ScalePause struct {
	Writer    ids.NodeID    `json:"writer"`
	Namespace bool          `json:"namespace"` // as in ScaleCost
	Paused    ids.NodeID    `json:"paused"`    // a replica of neither the namespace nor the file
	Pause     time.Duration `json:"pause_ns"`
	Longest   time.Duration `json:"longest_ns"`
	Baseline  time.Duration `json:"baseline_ns"` // the longest in an equal period without a pause
}

// ScaleClients compares a writer on ScaleNodes nodes with and without idle client mounts.
type ScaleClients struct {
	Workload  string  `json:"workload"`
	Clients   int     `json:"clients"`
	PerSecond float64 `json:"per_second"`
	Baseline  float64 `json:"baseline_per_second"` // without clients
	Ratio     float64 `json:"ratio"`
	Resident  int64   `json:"resident_bytes"` // of the largest client, including shared pages
}

// Run measures the clusters one after the other, and removes them. It fails with errs.Invalid
// if a field is out of range.
func (s *Scale) Run(ctx context.Context) (*ScaleResult, error) {
	switch {
	case s.Nodes <= ScaleNodes || s.Nodes > devcluster.MaxNodes:
		return nil, errs.New(errs.Invalid, "nodes: %d is not between %d and %d", s.Nodes, ScaleNodes+1, devcluster.MaxNodes)
	case s.Clients < 0 || s.Clients > devcluster.MaxClients:
		return nil, errs.New(errs.Invalid, "clients: %d is not between 0 and %d", s.Clients, devcluster.MaxClients)
	case s.Time <= 0 || s.Rounds < 1 || s.Pause < 0:
		return nil, errs.New(errs.Invalid, "the time and the rounds must be positive, and the pause must not be negative")
	}
	res := &ScaleResult{Pauses: []ScalePause{}, Clients: []ScaleClients{}}
	if err := s.onCluster(ctx, ScaleNodes, res, s.measureSmall); err != nil {
		return nil, err
	}
	if err := s.onCluster(ctx, s.Nodes, res, s.measureLarge); err != nil {
		return nil, err
	}
	for i := range res.Costs {
		base := res.Costs[i%len(scaleWorkloads)]
		res.Costs[i].Ratio = float64(res.Costs[i].CPU) / float64(max(base.CPU, 1))
	}
	return res, nil
}

// scaleTimeout limits each wait for processes to start or for a cluster to settle.
const scaleTimeout = 2 * time.Minute

// A scaleCluster is a running cluster that has settled.
type scaleCluster struct {
	*devcluster.Cluster
	pids   []int           // of the nodes
	status *control.Status // of the first node
}

// onCluster calls measure with a new cluster.
func (s *Scale) onCluster(
	ctx context.Context, nodes int, res *ScaleResult, measure func(context.Context, *scaleCluster, *ScaleResult) error,
) error {
	s.Progress(fmt.Sprintf("starting %d nodes", nodes))
	return onDeployed(ctx, s.Binary, s.Dir, nodes, func(deployed *devcluster.Cluster) error {
		c := &scaleCluster{Cluster: deployed}
		if err := c.settle(ctx); err != nil {
			return err
		}
		return measure(ctx, c, res)
	})
}

// settle waits until all nodes are in the view and no data is moving.
func (c *scaleCluster) settle(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, scaleTimeout)
	defer cancel()
	for {
		err := c.AwaitSettled(ctx)
		if err != nil {
			return err
		}
		c.pids = nil
		for _, n := range slices.Backward(c.Nodes) {
			if c.status, err = n.Status(ctx); err != nil {
				return err
			}
			if len(c.status.Members) == len(c.Nodes) && c.status.Rebalancing == nil {
				c.pids = append(c.pids, c.status.PID)
			}
		}
		if len(c.pids) == len(c.Nodes) {
			return nil
		}
		time.Sleep(100 * time.Millisecond)
	}
}

// replicasOf returns the nodes that replicate a subgroup.
func (c *scaleCluster) replicasOf(sub ids.Subgroup) []ids.NodeID {
	for _, g := range c.status.Groups {
		if g.Group == c.status.Subgroups[sub].Group {
			return g.Nodes
		}
	}
	return nil
}

// lastExcept returns the last node that is not in excluded, or nil.
func (c *scaleCluster) lastExcept(excluded []ids.NodeID) *devcluster.Node {
	for _, n := range slices.Backward(c.Nodes) {
		if !slices.Contains(excluded, n.Config.ID) {
			return n
		}
	}
	return nil
}

func (c *scaleCluster) hasNamespace(n *devcluster.Node) bool {
	return slices.Contains(c.replicasOf(ids.Namespace), n.Config.ID)
}

// measureSmall alternates between rounds without and with clients.
func (s *Scale) measureSmall(ctx context.Context, c *scaleCluster, res *ScaleResult) error {
	if err := c.AddClients(s.Clients); err != nil {
		return err
	}
	var alone, crowded [][]ScaleCost
	var resident int64
	for round := 1; round <= s.Rounds; round++ {
		s.Progress(fmt.Sprintf("%d nodes, round %d of %d", len(c.Nodes), round, s.Rounds))
		costs, err := s.measureCosts(ctx, c, c.Nodes[0])
		alone = append(alone, costs)
		if err != nil {
			return err
		}
		if s.Clients > 0 {
			costs, bytes, err := s.measureWithClients(ctx, c)
			crowded = append(crowded, costs)
			resident = max(resident, bytes)
			if err != nil {
				return err
			}
		}
	}
	res.Costs = medianCosts(alone)
	for i, with := range medianCosts(crowded) {
		without := res.Costs[i].PerSecond
		res.Clients = append(res.Clients, ScaleClients{
			Workload: with.Workload, Clients: s.Clients, PerSecond: with.PerSecond, Baseline: without,
			Ratio: with.PerSecond / without, Resident: resident,
		})
	}
	return nil
}

// measureWithClients is measureCosts while the clients are mounted. It also returns the resident
// memory of the largest.
func (s *Scale) measureWithClients(ctx context.Context, c *scaleCluster) (_ []ScaleCost, resident int64, err error) {
	starting, cancel := context.WithTimeout(ctx, scaleTimeout)
	defer cancel()
	if _, err := c.Start(starting, s.Binary, c.Clients); err != nil {
		return nil, 0, err
	}
	for _, n := range c.Clients {
		if _, err := os.ReadDir(n.Config.Mount); err != nil {
			return nil, 0, errs.Wrap(errs.IO, err, "use the mount of %v", n)
		}
	}
	costs, err := s.measureCosts(ctx, c, c.Nodes[0])
	if err != nil {
		return nil, 0, err
	}
	for _, n := range c.Clients {
		st, err := n.Status(ctx)
		if err != nil {
			return nil, 0, err
		}
		resident = max(resident, residentOf(st.PID))
	}
	_, err = c.Stop(c.Clients)
	return costs, resident, err
}

// measureLarge measures a writer on the first node, and one outside the group of the namespace.
func (s *Scale) measureLarge(ctx context.Context, c *scaleCluster, res *ScaleResult) error {
	writers := []*devcluster.Node{c.Nodes[0]}
	if outsider := c.lastExcept(c.replicasOf(ids.Namespace)); outsider != nil && outsider != writers[0] {
		writers = append(writers, outsider)
	}
	rounds := make([][]ScaleCost, s.Rounds)
	for round := range rounds {
		s.Progress(fmt.Sprintf("%d nodes, round %d of %d", len(c.Nodes), round+1, s.Rounds))
		for _, writer := range writers {
			costs, err := s.measureCosts(ctx, c, writer)
			rounds[round] = append(rounds[round], costs...)
			if err != nil {
				return err
			}
		}
	}
	res.Costs = append(res.Costs, medianCosts(rounds)...)
	if s.Pause == 0 {
		return nil
	}
	for _, writer := range writers {
		if err := c.settle(ctx); err != nil {
			return err
		}
		if err := s.measurePause(ctx, c, writer, res); err != nil {
			return err
		}
	}
	return nil
}

// medianCosts combines rounds that list the same cases in the same order.
func medianCosts(rounds [][]ScaleCost) []ScaleCost {
	if len(rounds) == 0 {
		return nil
	}
	all := slices.Clone(rounds[0])
	for i := range all {
		all[i].CPU = medianBy(rounds, func(r []ScaleCost) float64 { return float64(r[i].CPU) })[i].CPU
		all[i].PerSecond = medianBy(rounds, func(r []ScaleCost) float64 { return r[i].PerSecond })[i].PerSecond
	}
	return all
}
