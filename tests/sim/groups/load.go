package groups

import (
	"context"
	"math/rand/v2"
	"slices"
	"time"

	"dfs/internal/fabric/sim"
	"dfs/internal/fs/contents"
	"dfs/internal/fs/fsmachine"
	"dfs/internal/fs/outbox"
	"dfs/internal/fs/state"
	"dfs/internal/fs/stripe"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/shards"
	"dfs/shards/group"
	"dfs/shards/placement"
	"dfs/shards/router"
)

// The machines of a testbed. docs/scaling.md lists these figures.
var standardCosts = costs{
	stepCost: 3 * time.Microsecond, memberCost: 20 * time.Nanosecond, packetCost: 4 * time.Microsecond,
	recordCost: 8 * time.Microsecond, requestCost: 10 * time.Microsecond, kibCost: 300 * time.Nanosecond,
	diskRate: 1e9,
}

const (
	linkRate    = 1_250_000_000 // bytes per second in each direction
	linkDelay   = 25 * time.Microsecond
	syncDelay   = 200 * time.Microsecond
	wakeupDelay = 10 * time.Microsecond
)

// A testbed is a cluster without faults for measurements in virtual time. Its engines have the
// settings of real nodes. Work is free until measure.
type testbed struct {
	*cluster
	written  []int // writes that each node has completed, by index
	stopping bool  // the writers must stop
}

// newTestbed returns a cluster that has not started. replicas is that of the root group.
func newTestbed(nodes, replicas int) *testbed {
	p := parameters{
		app: fsmachine.Machine{}, rebuildAfter: time.Hour, replicas: replicas,
		rootRing: 16 << 20, segmentSize: 16 << 20, steady: true,
		engine: shards.Config{Shards: 128, RingBytes: 8 << 20},
		wakeup: wakeupDelay, sync: syncDelay, link: linkDelay, routes: time.Millisecond,
	}
	network := sim.Config{Seed: 1, MinDelay: int64(linkDelay * 4 / 5), MaxDelay: int64(linkDelay * 6 / 5)}
	b := &testbed{cluster: newCluster(p, rand.New(rand.NewPCG(1, 1)), network, nodes, 0), written: make([]int, nodes)}
	for _, m := range b.machines {
		m.costs = standardCosts
		b.net.SetRate(m.id, linkRate, linkRate)
	}
	return b
}

func (b *testbed) runUntil(what string, done func() bool) {
	for end := b.now() + time.Minute; !done(); b.runFor(5*time.Millisecond, nil) {
		if b.now() > end {
			fail("GS7: timeout while waiting for %s", what)
		}
	}
}

// start waits until all nodes are in one view.
func (b *testbed) start() {
	for _, m := range b.machines {
		m.start()
		m.process.pausedUntil = 50 * time.Millisecond // it saves much time if all links come up at once
	}
	b.runUntil("a view", func() bool {
		return !slices.ContainsFunc(b.machines, func(m *machine) bool {
			return len(m.process.view.Members) < len(b.nodes) || !m.process.root.Engine.Serving()
		})
	})
}

// plan lets the planner work, and returns the shards in which each node then creates its files.
func (b *testbed) plan() func(ids.NodeID) []ids.Subgroup {
	settled := false
	b.planner = func(l placement.Layout, facts placement.Cluster) placement.Layout {
		settled = facts.Settled(l)
		return placement.Plan(l, facts)
	}
	b.runUntil("the planner", func() bool { return settled })
	return func(id ids.NodeID) []ids.Subgroup {
		if subs := b.node(id).process.placement.PreferredShards(); subs != nil {
			return subs
		}
		return []ids.Subgroup{ids.Subgroup(1 + int(id)%b.engine.Shards)}
	}
}

// arrange creates a group on each set of nodes, and moves shard i to group i, counting from 1.
func (b *testbed) arrange(sets ...[]ids.NodeID) {
	b.node(1).process.editLayout(func(l *placement.Layout) {
		l.Owner = slices.Repeat([]ids.Group{group.First}, b.engine.Shards+1)
		for _, nodes := range sets {
			l.LastGroup++
			l.Groups = append(l.Groups, placement.Group{ID: l.LastGroup, Nodes: nodes, Founders: nodes})
			if l.LastGroup != group.First {
				l.LastMove++
				l.Moves = append(l.Moves, placement.Move{
					ID: l.LastMove, From: group.First, To: l.LastGroup, Shards: []ids.Subgroup{ids.Subgroup(l.LastGroup)},
					Phase: placement.Copying,
				})
			}
		}
	})
	b.runUntil("the moves", func() bool { return b.registry.records[group.First].View > 0 && len(b.registry.layout.Moves) == 0 })
}

// A load is what the writers of each node do. Each overwrites the start of its own files, in turn.
type load struct {
	shards  func(ids.NodeID) []ids.Subgroup
	writers int
	window  int // writes that a writer has in flight
	bytes   int
	fsync   bool          // a writer syncs after each write
	period  time.Duration // of the measurement, which follows a warm-up of half as long
}

// measure returns the writes per second that each node completes.
func (b *testbed) measure(l load) []float64 {
	b.runFor(60*time.Millisecond, nil) // until earlier writes are durable
	b.charging, b.stopping = true, false
	for i, m := range b.machines {
		for n := range l.writers {
			m.process.spawn(func() { b.write(m.process, l, ids.Ino((i*l.writers+n+1)<<16)) })
		}
	}
	b.runFor(l.period/2, nil)
	clear(b.written)
	b.runFor(l.period, nil)
	var rates []float64
	for _, n := range b.written {
		rates = append(rates, float64(n)/l.period.Seconds())
	}
	b.charging, b.stopping = false, true
	return rates
}

// write is one writer, whose inode numbers begin at first.
func (b *testbed) write(p *process, l load, first ids.Ino) {
	ctx, subs, data := context.Background(), l.shards(p.id), make([]byte, l.bytes)
	var calls []*router.Call
	for i := 0; !b.stopping; i++ {
		sub := subs[i%len(subs)]
		p.spend(p.requestCost)
		encoded := contents.Write{Ino: first + ids.Ino(sub)}.Encode()
		call, err := p.router.Foreground().Submit(ctx, sub, encoded, data, router.SubmitOptions{})
		p.checkWrite(shards.Result{}, err)
		calls = append(calls, call)
		if l.fsync {
			p.checkWrite(shards.Result{}, p.router.Sync(ctx, sub))
		}
		if len(calls) == l.window {
			p.checkWrite(calls[0].Wait(ctx))
			calls = calls[1:]
			b.written[p.id-1]++
		}
	}
}

// sharedFile is the file of writeSharedFile.
const sharedFile ids.Ino = 1 << 16

// writeSharedFile makes each node write its own part of one file in pieces, and sync it. It returns the bytes
// per second of all nodes together, from the first write until the last sync.
func (b *testbed) writeSharedFile(part, piece int) float64 {
	b.runFor(60*time.Millisecond, nil) // until earlier writes are durable
	b.charging = true
	began := b.now()
	var ended time.Duration
	writing := len(b.machines)
	for i, m := range b.machines {
		m.process.spawn(func() {
			m.process.writePart(stripe.DefaultGeometry.Head+int64(i*part), part, piece)
			ended = b.now()
			writing--
		})
	}
	b.runUntil("the writers", func() bool { return writing == 0 })
	b.charging = false
	return float64(part*len(b.machines)) / (ended - began).Seconds()
}

// writePart writes length bytes of sharedFile from an offset on, and syncs. It reserves no room, like a mount
// whose stream has reached its full rate. A part is too short to show the disks otherwise.
func (p *process) writePart(from int64, length, piece int) {
	ctx := context.Background()
	sub := ids.ShardOf(sharedFile, p.c.engine.Shards)
	writer := stripe.NewWriter(stripe.Config{
		Router: p.router, Roomy: p.placement.RoomyShards, Geometry: stripe.DefaultGeometry, Scheduler: p.scheduler(),
	})
	data := make([]byte, piece)
	box := outbox.New(outbox.Config{Router: p.router, Stripes: writer, Scheduler: p.scheduler()})
	file := new(outbox.File)
	var calls []state.Call
	for off := from; off < from+int64(length); off += int64(piece) {
		p.spend(p.requestCost)
		call, err := box.Write(ctx, outbox.Write{File: file, Ino: sharedFile, Off: off, Data: data, Buffered: true})
		p.checkWrite(shards.Result{}, err)
		calls = append(calls, call)
	}
	for _, call := range calls {
		p.checkWrite(call.Wait(ctx))
	}
	p.checkWrite(shards.Result{}, p.router.Sync(ctx, sub))
}

func (p *process) checkWrite(result shards.Result, err error) {
	if err != nil || result.Kind != errs.OK {
		fail("GS7: a write on %s failed: %v, %v", name(p.id), result.Kind, err)
	}
}
