package groups

import (
	"context"
	"errors"
	"slices"

	"dfs/internal/fabric"
	"dfs/internal/fabric/mux"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/landmark"
	"dfs/internal/node/rebalance"
	"dfs/internal/node/replicas"
	"dfs/internal/streams/hub"
	"dfs/shards"
	"dfs/shards/group"
	"dfs/shards/placement"
	"dfs/shards/registry"
	"dfs/views"
)

// startNode connects the parts of a node and starts them, as package node does.
func (p *process) startNode() {
	c, r, ctx, scheduler, logger := p.c, p.router, context.Background(), p.scheduler(), p.logger()
	p.openRoot()
	p.mux = mux.New(p.id, p.incarnation, p.root.Engine.Events(), fabric.Events{
		Up:      func(peer ids.NodeID) { delete(p.held, peer); r.OnUp(peer) },
		Down:    func(peer ids.NodeID, _ error) { delete(p.held, peer); r.OnDown(peer) },
		Message: r.OnMessage,
	})
	p.connect()
	p.registry = registry.New(watchedStore{registry.NewStore(p.root.Replica, scheduler), p}, scheduler)
	p.root.Engine.OnApply(func(_ ids.Subgroup, _ ids.NodeID, _ hlc.Timestamp, op []byte) {
		if _, ok := group.PutKey(op); ok {
			p.notifyRegistry()
		}
	})
	p.placement = rebalance.New(rebalance.Config{
		ImportBytes: p.c.importBytes,
		Settings: rebalance.Settings{
			Self: p.id, Shards: c.engine.Shards, Replicas: c.replicas, RebuildAfter: c.rebuildAfter,
		},
		Root: p.root.Engine, Registry: p.registry, Router: r, Locals: p.locals, Disks: p.diskRecords, Logger: logger,
		Clock: p.clock.Time, Monotonic: c.now, Scheduler: scheduler,
		Recovered: p.recovering, Evidence: p.examineReplicas(), Report: p.reporter(),
		Planner: func(l placement.Layout, facts placement.Cluster) placement.Layout { return c.planner(l, facts) },
	})
	host := replicas.New(replicas.Config{
		Self: p.id, Store: dirs{p}, Mux: p.mux, Registry: p.registry, Logger: logger, Application: c.app,
		Engine: p.engineConfig(), Address: func(ids.NodeID) string { return "" }, Attach: r.Attach, Detach: r.Detach,
		Removed:   func(id ids.NodeID) bool { return p.view.ID > 0 && !p.view.Configured(id) },
		Abandoned: rebalance.Abandoned,
		Mark:      p.placement.Mark, Revive: p.placement.Revive, AwaitLayout: p.placement.AwaitLayout,
		Stored: p.stored, OnRolledBack: func(err error) { p.fenced = err; p.wake() },
		Scheduler: scheduler, RunEngine: p.runEngine, Formats: p.installed,
	})
	if c.hubs {
		p.hub = hub.New(hub.Config{
			Self: p.id, Incarnation: p.incarnation, Shards: c.engine.Shards, Router: r,
			Scheduler: scheduler, Logger: logger,
		})
		p.hub.Attach(p.root.Replica)
		host.OnStart(func(r *replicas.Replica) func(context.Context) {
			detach := p.hub.Attach(r.Replica)
			return func(ctx context.Context) {
				_ = scheduler.Wait(ctx, nil) // until the replica stops
				detach()
			}
		})
	}
	if c.maintains {
		p.startMaintenance(host)
	}
	p.root.Engine.Start(p.mux.Root())
	if p.keyFiles != nil {
		p.startKeys()
	}
	if c.finalizes {
		p.startFinalizer()
	}
	p.spawn(func() { r.Claim(ctx, p.root.Replica) })
	p.spawn(func() { p.registry.Run(ctx) })
	p.spawn(func() { p.placement.Run(ctx) })
	p.spawn(func() {
		_ = p.placement.AwaitRecords(ctx) // cannot fail
		p.mustAmend = false
		host.Run(ctx)
	})
	if p.recovering {
		p.spawn(p.finishRecovery)
	}
}

// connect attaches the node to the network. It refuses a peer whose clock differs too much.
func (p *process) connect() {
	e, up := p.mux.Events().WithDefaults(), map[ids.NodeID]bool{}
	p.endpoint = p.meter(p.c.net.Endpoint(p.id, fabric.Events{
		Up: func(peer ids.NodeID) {
			if other := p.c.node(peer).process; other != nil && !p.compareClocks(other) {
				p.endpoint.Disconnect(peer, errSkew)
				return
			}
			if err := errors.Join(p.checkRelease(p.c.node(peer)), p.keys.shakeHands(peer)); err != nil {
				p.endpoint.Disconnect(peer, err)
				return
			}
			up[peer] = true
			e.Up(peer)
			p.wake()
		},
		Down: func(peer ids.NodeID, err error) {
			if up[peer] {
				delete(up, peer)
				p.keys.onLinkDown(peer)
				e.Down(peer, err)
				p.wake()
			}
		},
		Message: func(peer ids.NodeID, msg []byte) {
			if up[peer] {
				p.received()
				e.Message(peer, msg)
				p.wake()
			}
		},
		Wake:    func() { p.received(); e.Wake(); p.wake() },
		Written: e.Written, WrittenAnywhere: e.WrittenAnywhere,
	}))
	p.mux.Attach(p.endpoint)
}

func (p *process) engineConfig() shards.Config {
	cfg := p.c.engine
	cfg.Physical, cfg.OnAhead, cfg.Monotonic = p.clock.Now, p.clock.Reach, p.c.now
	cfg.Scheduler = p.scheduler()
	return cfg
}

// openRoot recovers the engine of the root group.
func (p *process) openRoot() {
	cfg, machine := p.engineConfig(), group.NewMachine(p.c.app, group.Root)
	cfg.Self, cfg.Machine = views.Member{Node: p.id, Incarnation: p.incarnation}, machine
	cfg.RingBytes, cfg.Logger = p.c.rootRing, p.logger()
	machine.Formats = p.installed
	machine.ValidateEntry = registry.Validate
	cfg.Join = p.joins
	cfg.Recovered = p.mustAmend
	if p.c.reportsDisks {
		cfg.OtherDisks = p.otherDisks
	}
	for _, id := range p.c.nodes {
		cfg.Nodes = append(cfg.Nodes, views.Peer{Node: id})
	}
	cfg.OnView = func(v views.View) {
		p.view, p.root.store.logLost = v, false
		p.registry.Notify()
		if p.keys != nil {
			p.keys.Wake()
		}
		if p.placement.OnView(v); p.hub != nil {
			p.hub.OnView(v)
		}
	}
	cfg.Landmark = p.stored.Get(group.Root)
	cfg.OnLandmark = func(l landmark.Landmark) { p.stored.Note(group.Root, l) }
	p.root = p.openReplica(group.Root, &cfg)
	engine, err := shards.New(cfg)
	if err != nil {
		fail("GS20: %s cannot start the root group: %v", name(p.id), err)
	}
	p.root.start(group.NewReplica(machine, engine, cfg.Index))
}

// repairRoot prepares the next start, after the engine of the root group has stopped with cause.
func (p *process) repairRoot(cause error) {
	cause = new(replicas.Repairs).Repair(&dir{p: p}, replicas.Failure{Cause: cause}, p.logger())
	if cause != nil {
		fail("GS20: the root group stopped on %s: %v", name(p.id), cause)
	}
}

// runEngine stands in for shards.Node.Run. The process steps the engine meanwhile.
func (p *process) runEngine(ctx context.Context, hosted *replicas.Replica) error {
	r := p.stores[hosted.ID].opened
	r.start(hosted.Replica)
	p.await(func() bool { return (ctx.Err() != nil || r.Engine.Err() != nil) && !r.stepping })
	p.c.note(p.id, "stops group %d: %v", r.ID, r.Engine.Err())
	r.loop.stop()
	r.stopped, p.replicas = true, slices.DeleteFunc(p.replicas, func(o *replica) bool { return o == r })
	r.Engine.Close()
	return r.Engine.Err()
}

func (p *process) replica(g ids.Group) *replica {
	if i := slices.IndexFunc(p.replicas, func(r *replica) bool { return r.ID == g }); i >= 0 {
		return p.replicas[i]
	}
	return nil
}

func (p *process) locals() (all []rebalance.Local) {
	for _, r := range p.replicas {
		bytes, _ := r.log.Size()
		all = append(all, rebalance.Local{Replica: r.Replica, LogBytes: bytes, Logged: int64(r.log.End())})
	}
	return all
}
