package upgrade

import (
	"context"
	"log/slog"
	"reflect"
	"time"

	"dfs/internal/api/control"
	"dfs/internal/leaf/dataformat"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/tasks"
	"dfs/shards/registry"
	"dfs/views"
)

const (
	// stepPeriod is how often a node looks at its installed binary, and repeats a step that has failed.
	stepPeriod = 2 * time.Second
	// updateTimeout limits a node's attempt to write its record.
	updateTimeout = 5 * time.Second
)

// An Identity is the durable promise of a node. *datadir.Dir implements it.
type Identity interface {
	// Promised returns the format in the identity, without blocking.
	Promised() dataformat.Format
	// Promise durably raises that format.
	Promise(dataformat.Format) error
}

// Config configures a Finalizer. All fields but the last are required.
type Config struct {
	Self     views.Member
	Build    dataformat.Build
	Identity Identity
	Registry *registry.Client
	Logger   *slog.Logger

	// Cluster returns the nodes and the clients, as of the local replica of the root group. It must not block.
	Cluster func() Cluster
	// Serving reports whether the node is in an open view of the root group.
	Serving func() bool
	// Installed examines the binary that the node would execute after a restart.
	Installed func(context.Context) control.Installed
	// Activate is router.Router.UseFormat.
	Activate func(dataformat.Format)

	Scheduler *tasks.Scheduler // nil except in a simulator
}

// A Finalizer does one node's part of finalizations. It is safe for concurrent use.
type Finalizer struct{ cfg Config }

// New returns a finalizer that changes nothing until Run.
func New(cfg Config) *Finalizer { return &Finalizer{cfg} }

// Run keeps the node's record current and follows the State, until ctx ends.
func (z *Finalizer) Run(ctx context.Context) {
	failing := false
	for ctx.Err() == nil {
		snapshot, changed := z.cfg.Registry.Snapshot()
		var err error
		if snapshot != nil {
			err = z.step(ctx, snapshot)
		}
		if err != nil && ctx.Err() == nil && !failing {
			z.cfg.Logger.Warn("failed to record the node's version; retrying", "reason", err)
		}
		failing = err != nil
		z.cfg.Scheduler.Select(ctx, z.cfg.Scheduler.Aligned(stepPeriod), changed, nil, nil)
	}
}

// step brings the node up to date with the State, and then the State with the node.
func (z *Finalizer) step(ctx context.Context, snapshot registry.Snapshot) error {
	s, _ := registry.Get[State](snapshot, Key)
	z.cfg.Activate(s.Active)
	r := z.record(ctx)
	if s.Target > r.Promised && r.obstacle(z.cfg.Self, s.Target) == "" { // UP2
		if err := z.cfg.Identity.Promise(s.Target); err != nil {
			r.Failure = err.Error()
		} else {
			z.cfg.Logger.Info("promised a new data format; earlier releases no longer start here", "format", s.Target)
			r.Promised = s.Target
		}
	}
	trial, _ := registry.Get[State](snapshot, Key)
	trial.report(z.cfg.Self.Node, r, z.cfg.Cluster())
	if reflect.DeepEqual(trial, s) {
		return nil
	}
	ctx, cancel := z.cfg.Scheduler.WithTimeout(ctx, updateTimeout)
	defer cancel()
	return z.update(ctx, func(s *State) error {
		s.report(z.cfg.Self.Node, r, z.cfg.Cluster())
		return nil
	})
}

func (z *Finalizer) record(ctx context.Context) Record {
	return Record{
		Incarnation: z.cfg.Self.Incarnation, Build: z.cfg.Build, Promised: z.cfg.Identity.Promised(),
		Installed: z.cfg.Installed(ctx),
	}
}

// update changes the State atomically. fn may be called several times. The local replica of the root group
// is then at least as recent as the State, so Config.Cluster has every node that was admitted before.
func (z *Finalizer) update(ctx context.Context, fn func(*State) error) error {
	return registry.Update(ctx, z.cfg.Registry, Key, func(s *State) (*State, error) {
		if s == nil {
			s = new(State)
		}
		return s, fn(s)
	})
}

// Finalize activates the newest format that the nodes support. It returns the formats that were active
// before and afterwards, which are the same if there was nothing to do.
//
// Finalize fails with errs.Busy if a node or a client is in the way, and has then changed nothing. It fails
// with errs.Unavailable if ctx ends after the finalization has begun, or may have. That finalization goes on.
func (z *Finalizer) Finalize(ctx context.Context) (change control.FormatChange, _ error) {
	if !z.cfg.Serving() {
		return change, hint.Add(errs.New(errs.Busy, "cannot finalize: this node has no quorum, and every node must run"),
			"nothing has changed; see: dfs status")
	}
	own := z.record(ctx)
	decided := false
	err := z.update(ctx, func(s *State) error {
		c := z.cfg.Cluster()
		own.Promised = z.cfg.Identity.Promised() // Run may have promised a format since
		s.report(z.cfg.Self.Node, own, c)
		change.From = s.Active
		err := s.begin(c)
		change.To = s.Target
		decided = err == nil && s.Target > s.Active
		return err
	})
	if err != nil && decided { // the write may be on its way
		return change, hint.Add(errs.Wrap(errs.Unavailable, err, "the finalization may have begun"),
			"downgrade no node before dfs upgrade status has shown that it has not")
	} else if err != nil {
		return change, err
	}
	for {
		snapshot, changed := z.cfg.Registry.Snapshot()
		if s, _ := registry.Get[State](snapshot, Key); s.Active >= change.To {
			z.cfg.Activate(s.Active)
			return change, nil
		}
		if z.cfg.Scheduler.Wait(ctx, changed) != nil {
			return change, hint.Add(errs.New(errs.Unavailable, "not all nodes have recorded format %d yet", change.To),
				"the finalization goes on by itself, and no node can be downgraded; dfs upgrade status says what it waits for")
		}
	}
}

// Status describes the cluster as of the latest snapshot of the registry, or returns nil before the first
// snapshot. It needs no quorum. The node's own record is current.
func (z *Finalizer) Status(ctx context.Context) *control.Upgrade {
	snapshot, _ := z.cfg.Registry.Snapshot()
	s, ok := registry.Get[State](snapshot, Key)
	if snapshot == nil {
		return nil
	}
	own := z.record(ctx)
	if !ok {
		s = State{Active: own.Promised, Target: own.Promised, Nodes: map[ids.NodeID]Record{}}
	}
	own.Failure = s.Nodes[z.cfg.Self.Node].Failure
	s.Nodes[z.cfg.Self.Node] = own
	return s.describe(z.cfg.Cluster())
}
