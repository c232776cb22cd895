package replicas

import (
	"cmp"
	"context"
	"log/slog"
	"sync"
	"sync/atomic"

	"dfs/internal/fabric/mux"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/landmark"
	"dfs/internal/leaf/tasks"
	"dfs/internal/node/datadir"
	"dfs/shards"
	"dfs/shards/arbiter"
	"dfs/shards/group"
	"dfs/views"
)

// A Replica is one run of a group's engine on this node.
type Replica struct {
	*group.Replica
	Dir     *datadir.Dir     // set by the Store that OnDisk returns
	Storage *datadir.Storage // opened by that Store
	Logger  *slog.Logger

	sole       bool              // the group has no other replica, as far as the supervisor knows
	tolerated  error             // see Repairs
	served     atomic.Bool       // the engine has been in a view
	hidden     bool              // it runs only for Host.rewind
	rolledBack bool              // Dir.Open has found that the replica is an old copy
	since      hlc.Timestamp     // if hidden: it had all changes up to here
	has        landmark.Landmark // one that the log is known to have; only for the supervisor
	standing   atomic.Pointer[arbiter.Standing]
	changed    func() // tells the supervisor and the placer about a new standing

	stop  context.CancelFunc // stops the engine
	done  chan struct{}      // closed when the engine has stopped
	err   error              // why it stopped; valid after done
	tasks tasks.Group
	dir   Dir
}

// Standing returns the engine's last report about its view, without blocking.
func (r *Replica) Standing() arbiter.Standing { return *r.standing.Load() }

// IsLeader reports whether this node is the first member of a confirmed view.
func (r *Replica) IsLeader() bool {
	s := r.Standing()
	return s.Phase == arbiter.Confirmed && s.View.Rank(r.Engine.Self()) == 0
}

func (r *Replica) onStanding(s arbiter.Standing) {
	if old := r.standing.Swap(&s); old.Phase != s.Phase || old.View.ID != s.View.ID {
		r.changed()
	}
}

// open opens the storage and recovers the engine. The caller must call close even if it fails.
func (r *Replica) open(h *Host, g ids.Group, epoch uint32, start arbiter.Action) error {
	r.standing.Store(&arbiter.Standing{})
	c := h.cfg.Engine
	machine := group.NewMachine(h.cfg.Application, g)
	machine.Formats = cmp.Or(h.cfg.Formats, machine.Formats)
	c.Self.Node = h.cfg.Self
	c.Nodes = h.peers(start.Record.Nodes)
	c.Join = start.Join
	c.Machine = machine
	c.Imports = true
	c.Logger = r.Logger
	c.FirstEpoch = epoch == 1
	c.Landmark = h.cfg.Stored.Get(g)
	c.OnLandmark = func(l landmark.Landmark) { h.cfg.Stored.Note(g, l) }
	clearMarker := sync.OnceFunc(func() {
		r.tasks.Go(func() {
			if err := r.dir.ClearLostMarker(); err != nil {
				r.Logger.Error("failed to clear the lost-log marker", "err", err)
			}
			if r.Dir != nil {
				r.Dir.DropAside(r.Engine.Verify, r.Logger)
			}
		})
	})
	c.OnStanding = r.onStanding
	c.OnView = func(views.View) {
		r.served.Store(true)
		clearMarker()
	}
	if err := r.dir.Open(r, &c); err != nil {
		return err
	}
	engine, err := shards.New(c)
	if err != nil {
		return err
	}
	r.Replica = group.NewReplica(machine, engine, c.Index)
	if r.tolerated != nil {
		engine.Rebuilder().Report(r.tolerated)
	}
	return nil
}

// start connects the engine to its channel and to the router, and runs it with its tasks (RH1).
func (r *Replica) start(h *Host, l *link, epoch uint32) error {
	var channel *mux.Channel
	var background []func(context.Context)
	ctx, cancel := context.WithCancel(context.Background())
	r.stop = cancel
	r.done = make(chan struct{})
	err := l.connect(r, func() (_ func(), err error) {
		if channel, err = h.cfg.Mux.Open(mux.Key{Group: r.ID, Epoch: epoch}, r.Engine.Events()); err != nil {
			return nil, err
		}
		background = r.attach(h)
		return func() {
			cancel()
			_ = channel.Close() // cannot fail
			if !r.hidden {
				h.publish(r.ID, nil)
				h.cfg.Detach(r.Replica)
			}
		}, nil
	})
	if err != nil {
		cancel()
		return err
	}
	r.Engine.Start(channel)
	if !r.hidden {
		l.do(func() { h.publish(r.ID, r) })
	}
	for _, task := range background {
		r.tasks.Go(func() { task(ctx) })
	}
	h.cfg.Scheduler.Go(func() {
		defer close(r.done)
		r.err = h.cfg.RunEngine(ctx, r)
		l.drop()
	})
	return nil
}

// attach makes the replica known to the router and the hooks, unless it is hidden. It returns its tasks.
func (r *Replica) attach(h *Host) (background []func(context.Context)) {
	if r.hidden {
		return append(background, func(ctx context.Context) { h.rewind(ctx, r) })
	}
	for _, hook := range h.hooks {
		if task := hook(r); task != nil {
			background = append(background, task)
		}
	}
	h.cfg.Attach(r.Replica)
	return background
}

// close releases the storage of a replica whose engine has stopped or never started.
func (r *Replica) close() error {
	if r.Replica != nil {
		r.Engine.Close()
		r.tasks.Wait()
		r.tasks.Scheduler.Expect(context.Background(), r.TryClose)
		r.Replica.Close()
	}
	return r.dir.Close()
}

func (h *Host) peers(nodes []ids.NodeID) (peers []views.Peer) {
	for _, n := range nodes {
		peers = append(peers, views.Peer{Node: n, Addr: h.cfg.Address(n)})
	}
	return peers
}
