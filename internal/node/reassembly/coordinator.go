package reassembly

import (
	"context"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"strings"
	"time"

	"dfs/internal/api/control"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/tasks"
	"dfs/internal/node/datadir"
	"dfs/shards/arbiter"
	"dfs/shards/group"
	"dfs/shards/placement"
	"dfs/shards/registry"
)

// The keys in the registry.
const (
	stateKey     = "reassembly"
	surveyPrefix = "survey/" // followed by the ID of a node
)

func init() {
	registry.Declare[state](stateKey)
	registry.Declare[datadir.Survey](surveyPrefix)
}

// retryPeriod is the pause after a failed step, and between looks at the configuration.
const retryPeriod = 250 * time.Millisecond

// state is the replicated state of a reassembly. It stays in the registry, for nodes that were down at the end.
type state struct {
	Lost     []ids.NodeID `json:"lost,omitempty"`     // what the operator has given up
	Accepted []string     `json:"accepted,omitempty"` // likewise, as in Plan.Losses

	Plan    *Plan `json:"plan,omitempty"`    // set once
	Written bool  `json:"written,omitempty"` // the registry has the entries of Plan, which then lacks them
}

// Config configures a Coordinator. All fields are required.
type Config struct {
	Self       ids.NodeID
	Data       string // the node's data directory, for the commands that Reason suggests
	Reassembly datadir.Reassembly
	Survey     datadir.Survey
	Registry   *registry.Client
	Logger     *slog.Logger
	Now        func() hlc.Timestamp

	// Configured returns the nodes of the new cluster.
	Configured func() []ids.NodeID
	// Reserve keeps the cluster from giving out the IDs up to lastNode and lastClient. It is idempotent.
	Reserve func(ctx context.Context, lastNode, lastClient ids.NodeID) error
}

// A Coordinator does one node's part of a reassembly. It is safe for concurrent use.
type Coordinator struct{ cfg Config }

// New returns a coordinator that is idle until Run.
func New(cfg Config) *Coordinator { return &Coordinator{cfg} }

// Run returns the plan once the registry has its entries (RA1). It fails if ctx ends, and with errs.NotPermitted if
// the plan has left this node out. Its replicas must then not start, because those that the plan lacks would be deleted.
func (c *Coordinator) Run(ctx context.Context) (Plan, error) {
	var explained string
	for {
		s, err := c.step(ctx)
		if s.Written && slices.Contains(s.Plan.Missing, c.cfg.Self) {
			err := errs.New(errs.NotPermitted, "the cluster was recovered without the disks of node %d", c.cfg.Self)
			return Plan{}, hint.Add(err, "keep them: they are unchanged, and may have the last copy of the files that "+
				"dfs lost lists. On another node, run: dfs node remove %d", c.cfg.Self)
		}
		if s.Written {
			return *s.Plan, nil
		}
		if err != nil && ctx.Err() == nil {
			c.cfg.Logger.Warn("a step of the recovery from disks has failed; retrying", "err", err)
		} else if reason := c.Reason(); reason != explained && ctx.Err() == nil {
			c.cfg.Logger.Warn("waiting", "reason", reason)
			explained = reason
		}
		if !tasks.Sleep(ctx, retryPeriod) {
			return Plan{}, tasks.Interrupted(ctx)
		}
	}
}

// step takes the reassembly as far as it can go now, and returns its state.
func (c *Coordinator) step(ctx context.Context) (s state, _ error) {
	snapshot, err := c.cfg.Registry.Refresh(ctx)
	if err != nil {
		return s, err
	}
	s, _ = registry.Get[state](snapshot, stateKey)
	if s.Plan == nil {
		err := registry.Update(ctx, c.cfg.Registry, fmt.Sprint(surveyPrefix, uint32(c.cfg.Self)),
			func(*datadir.Survey) (*datadir.Survey, error) { return &c.cfg.Survey, nil })
		if err != nil {
			return s, err
		}
		if s, err = c.update(ctx, c.decide); err != nil {
			return s, err
		}
	}
	if s.Plan == nil || s.Written {
		return s, nil
	}
	if err := c.write(ctx, s.Plan); err != nil {
		return s, err
	}
	return c.update(ctx, func(s *state) error {
		s.Written = true
		s.Plan.Layout = placement.Layout{}
		s.Plan.Records = nil
		return nil
	})
}

// update changes the state, and returns the result. It returns the zero state if it fails.
func (c *Coordinator) update(ctx context.Context, change func(*state) error) (result state, _ error) {
	err := registry.Update(ctx, c.cfg.Registry, stateKey, func(s *state) (*state, error) {
		if s == nil {
			s = new(state)
		}
		err := change(s)
		result = *s
		return s, err
	})
	if err != nil {
		return state{}, err
	}
	return result, nil
}

// decide stores the plan if it needs no further word of the operator (RA2).
func (c *Coordinator) decide(s *state) error {
	if s.Plan != nil {
		return nil
	}
	s.Lost = union(s.Lost, c.cfg.Reassembly.Lost)
	plan, err := NewPlan(c.surveys())
	if err == nil && len(c.awaited(plan, s.Lost)) == 0 && (plan.Losses == nil || slices.Equal(plan.Losses, s.Accepted)) {
		plan.MissedUntil = c.cfg.Now()
		s.Plan = &plan
	}
	return nil
}

// awaited returns the nodes whose surveys the plan must wait for. A node that has joined is among them even if the
// operator has given it up, or no manifest knows it: its replicas would otherwise start with no record of them.
func (c *Coordinator) awaited(plan Plan, lost []ids.NodeID) []ids.NodeID {
	surveys := c.surveys()
	missing := slices.DeleteFunc(slices.Clone(plan.Missing), func(n ids.NodeID) bool { return slices.Contains(lost, n) })
	silent := slices.DeleteFunc(c.cfg.Configured(), func(n ids.NodeID) bool {
		_, has := surveys[n]
		return has
	})
	return union(missing, silent)
}

func union(a, b []ids.NodeID) []ids.NodeID {
	return slices.Compact(slices.Sorted(slices.Values(slices.Concat(a, b))))
}

// surveys returns those of the configured nodes in the latest snapshot.
func (c *Coordinator) surveys() map[ids.NodeID]datadir.Survey {
	snapshot, _ := c.cfg.Registry.Snapshot()
	all := map[ids.NodeID]datadir.Survey{}
	for _, node := range c.cfg.Configured() {
		if s, ok := registry.Get[datadir.Survey](snapshot, fmt.Sprint(surveyPrefix, uint32(node))); ok {
			all[node] = s
		}
	}
	return all
}

// write creates the entries of a plan. Several nodes may do so at once, and one of them may be so slow that the cluster
// runs already. So write changes no entry that exists.
func (c *Coordinator) write(ctx context.Context, plan *Plan) error {
	if err := c.cfg.Reserve(ctx, plan.LastNode, plan.LastClient); err != nil {
		return err
	}
	if plan.Skipped > 0 {
		if err := create(ctx, c.cfg.Registry, registry.FenceKey(group.SkipCounter), plan.Skipped); err != nil {
			return err
		}
	}
	for _, g := range slices.Sorted(maps.Keys(plan.Records)) {
		if err := create(ctx, c.cfg.Registry, arbiter.Key(g), plan.Records[g]); err != nil {
			return err
		}
	}
	return create(ctx, c.cfg.Registry, placement.LayoutKey, plan.Layout)
}

func create[T any](ctx context.Context, r *registry.Client, key string, value T) error {
	return registry.Update(ctx, r, key, func(old *T) (*T, error) {
		if old != nil {
			return old, nil
		}
		return &value, nil
	})
}

// IsOpen reports whether the reassembly still takes the disks of further nodes, as far as this node knows.
func (c *Coordinator) IsOpen() bool { return c.state().Plan == nil }

func (c *Coordinator) state() state {
	snapshot, _ := c.cfg.Registry.Snapshot()
	s, _ := registry.Get[state](snapshot, stateKey)
	return s
}

// Reason says what the reassembly waits for, and what the operator can do. It does not block.
func (c *Coordinator) Reason() string {
	const prefix = "the cluster is being recovered from its disks"
	s := c.state()
	surveys := c.surveys()
	plan, err := NewPlan(surveys)
	awaited := c.awaited(plan, s.Lost)
	command := "dfs node recover --data " + hint.Quote(c.cfg.Data)
	switch {
	case s.Plan != nil || len(surveys) == 0:
		return prefix
	case len(awaited) > 0:
		return fmt.Sprintf("%s, and waits for those of %s: run dfs join with --disk there, with a token from "+
			"dfs token create, and start the node (if you ran dfs node recover there too, first stop that node "+
			"and move its new data directory away); only for nodes whose disks are lost for good: %s --lost ID",
			prefix, ids.Names(awaited), command)
	case err != nil:
		return fmt.Sprintf("%s, but %s", prefix, strings.Join(append([]string{err.Error()}, notes(surveys)...), "; "))
	}
	return fmt.Sprintf("%s, but %s. To add a disk, stop its node and run dfs disk add; to go on without: %s --force",
		prefix, strings.Join(slices.Concat(plan.Losses, notes(surveys)), "; "), command)
}

func notes(surveys map[ids.NodeID]datadir.Survey) (all []string) {
	for _, node := range slices.Sorted(maps.Keys(surveys)) {
		for _, note := range surveys[node].Notes {
			all = append(all, fmt.Sprintf("on node %d, %s", node, note))
		}
	}
	return all
}

// GiveUp serves control.Reassemble. It fails with errs.Invalid if the request does not fit the plan, and with
// errs.NotFound if there would be no namespace.
func (c *Coordinator) GiveUp(ctx context.Context, req control.ReassembleRequest) (reply control.Reassembly, _ error) {
	_, err := c.update(ctx, func(s *state) error {
		if s.Plan != nil {
			return errs.New(errs.Invalid, "the cluster has been recovered from its disks already")
		}
		surveys := c.surveys()
		lost := union(s.Lost, req.Lost)
		plan, err := NewPlan(surveys)
		if err != nil {
			return hint.Add(err, "nothing was changed; join a node that had the namespace, or restore a backup into a "+
				"new cluster on other disks: dfs backup restore --help")
		}
		for _, n := range req.Lost {
			if !slices.Contains(plan.Missing, n) {
				return errs.New(errs.Invalid, "node %d is not missing; the recovery lacks %s", n, ids.Names(plan.Missing))
			}
		}
		if awaited := c.awaited(plan, lost); len(awaited) > 0 {
			return hint.Add(errs.New(errs.Invalid, "the recovery would still wait for %s", ids.Names(awaited)),
				"join and start those nodes first; name a node with --lost only if its disks are gone for good")
		}
		reply = control.Reassembly{Missing: plan.Missing, Losses: plan.Losses, Notes: notes(surveys), Since: plan.MissedSince}
		if !req.Commit {
			return nil
		}
		if !slices.Equal(req.Losses, plan.Losses) {
			return errs.New(errs.Invalid, "the disks of the cluster have changed meanwhile; repeat the command")
		}
		s.Lost = lost
		s.Accepted = plan.Losses
		return nil
	})
	return reply, err
}

// CleanUp releases the locks and leases of the mounts that have ended with the former cluster, and deletes the surveys.
// It needs the namespace. It does nothing, and does not wait, unless a reassembly has left that to do.
func CleanUp(ctx context.Context, r *registry.Client, release func(context.Context, ids.NodeID) error) error {
	snapshot, _ := r.Snapshot()
	keys := snapshot.Keys(surveyPrefix)
	s, _ := registry.Get[state](snapshot, stateKey)
	if len(keys) == 0 || !s.Written {
		return nil
	}
	for _, holder := range s.Plan.Holders {
		if err := release(ctx, holder); err != nil {
			return err
		}
	}
	for _, key := range keys {
		if err := registry.Update(ctx, r, key, func(*any) (*any, error) { return nil, nil }); err != nil {
			return err
		}
	}
	return nil
}
