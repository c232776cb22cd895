package groups

import (
	"context"
	"log/slog"
	"maps"
	"math/rand/v2"
	"slices"
	"time"

	"dfs/internal/fabric/sim"
	"dfs/internal/fs/contents"
	"dfs/internal/fs/fsmachine"
	"dfs/internal/index"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/landmark"
	"dfs/nvm/nvmtest"
	"dfs/shards"
	"dfs/shards/arbiter"
	"dfs/shards/group"
	"dfs/shards/placement"
	"dfs/shards/router"
	"dfs/versionlog"
	"dfs/versionlog/record"
	"dfs/views"
)

// halt stops a node or a client for good, because it has noticed a rollback.
func (p *process) halt(cause error) {
	if !p.c.rolledBack {
		fail("GS32: %s sees a rollback, but there was none: %v", name(p.id), cause)
	}
	p.kill(false)
	p.offUntil = forever
}

func (d *dir) Distrust(*slog.Logger) error {
	if !d.p.c.rolledBack {
		fail("GS32: %s takes its replica of group %d for an old copy", name(d.p.id), d.g)
	}
	s := d.p.stores[d.g]
	s.state = views.PersistentState{}
	s.logLost = true
	s.distrusted = true
	return nil
}

// An image is a crash-consistent snapshot of the disk of a node.
type image struct {
	stores       map[ids.Group]*store
	located      map[ids.Group]ids.Disk
	seen, stored map[ids.Group]landmark.Landmark
}

func (m *machine) takeImage() image {
	im := image{
		stores: map[ids.Group]*store{}, located: maps.Clone(m.located), seen: m.seen.All(), stored: m.stored.All(),
	}
	for _, g := range slices.Sorted(maps.Keys(m.stores)) {
		s := *m.stores[g]
		s.crash(rand.New(nvmtest.DurableOnly{}), true) // the running node goes on changing its dirty pages
		s.checkpoint = s.checkpoint.Crash()
		im.stores[g] = &s
	}
	return im
}

// restore puts an image back on a node that is down.
func (m *machine) restore(im image) {
	m.stores = im.stores
	m.located = im.located
	m.seen = landmark.NewSet()
	m.stored = landmark.NewSet()
	for g, l := range im.seen {
		m.seen.Note(g, l)
	}
	for g, l := range im.stored {
		m.stored.Note(g, l)
	}
}

// A rollback is a run in which all nodes, or a majority, go back to images.
//
// Each client keeps making one file of every shard longer, and syncs. So do the nodes, so that a cluster that
// has gone back soon passes all the versions that the clients have seen.
type rollback struct {
	*cluster
	synced map[ids.NodeID]*[dataShards + 1]int64 // the size that each client has synced in each shard
	spared []ids.NodeID                          // the nodes that are not rolled back
	halted int                                   // clients and nodes, in the end

	// subtle says that only the replicas on the spared nodes can tell the nodes of the rollback, when their groups have
	// gone on without them. Chance hardly ever brings that about, so without such runs GS34 would check nothing.
	subtle bool
}

func newRollback(seed uint64) *rollback {
	const ms = time.Millisecond
	rng := rand.New(rand.NewPCG(seed, 0x7011))
	p := parameters{
		app: fsmachine.Machine{}, rootRing: 64 << 10, segmentSize: versionlog.MinSegmentSize, importBytes: 8192,
		rebuildAfter: time.Hour, replicas: 3,
		engine: shards.Config{
			Shards: dataShards, RingBytes: 64 << 10, SyncAfter: 50 * ms,
			Heartbeat: 150 * ms, SuspectAfter: 600 * ms, Grace: 100 * ms, MaxSkew: 250 * ms,
		},
		wakeup: 20 * time.Microsecond, sync: ms, link: 500 * time.Microsecond, routes: ms,
	}
	network := sim.Config{
		Seed: rng.Uint64(), MinDelay: int64(p.link / 2), MaxDelay: int64(p.link), MinRetry: int64(ms), MaxRetry: int64(50 * ms),
	}
	r := &rollback{cluster: newCluster(p, rng, network, pick(rng, 3, 5), 2), synced: map[ids.NodeID]*[dataShards + 1]int64{}}
	r.subtle = seed%5 == 0
	r.planner = r.planTwoGroups
	r.onStart = func(p *process) { p.spawn(func() { r.work(p) }) }
	return r
}

// planTwoGroups puts the first group on the first three nodes, and moves a shard to one on the last three.
func (r *rollback) planTwoGroups(l placement.Layout, _ placement.Cluster) placement.Layout {
	if l.Planned() {
		return l
	}
	first, last := r.nodes[:3], r.nodes[len(r.nodes)-3:]
	return placement.Layout{
		Owner:  slices.Repeat([]ids.Group{group.First}, dataShards+1),
		Groups: []placement.Group{{ID: 1, Nodes: first, Founders: first}, {ID: 2, Nodes: last, Founders: last}},
		Moves:  []placement.Move{{ID: 1, From: 1, To: 2, Shards: []ids.Subgroup{dataShards}, Phase: placement.Copying}},

		LastGroup: 2, LastMove: 1,
	}
}

// work is the application of a process. It checks GS33.
func (r *rollback) work(p *process) {
	if slices.Contains(r.spared, p.id) { // or its router would always notice before its replicas do
		return
	}
	if r.synced[p.id] == nil || !p.id.IsClient() {
		r.synced[p.id] = new([dataShards + 1]int64)
	}
	ctx, synced := context.Background(), r.synced[p.id]
	for p.await(p.connected); ; p.sleep(r.delay(50 * time.Millisecond)) {
		sub := ids.Subgroup(1 + r.rng.IntN(dataShards))
		ino := ids.Ino(p.id) << 8
		for ids.ShardOf(ino, dataShards) != sub {
			ino++
		}
		var size int64
		err := index.Read(ctx, func(ctx index.Scope) error {
			state, err := p.router.ReadLatest(ctx, sub)
			if err == nil {
				attr, _ := contents.Stat(state, ino)
				size = attr.Size
			}
			return err
		})
		if err != nil {
			return // the router has stopped
		}
		if size < synced[sub] {
			fail("GS33: %s has synced %d bytes in shard %d, and reads %d", name(p.id), synced[sub], sub, size)
		}
		encoded := contents.Truncate{Ino: ino, Size: size + 1}.Encode()
		_, err = p.router.Foreground().Submit(ctx, sub, encoded, nil, router.SubmitOptions{})
		if err != nil || p.router.Sync(ctx) != nil {
			return
		}
		synced[sub] = size + 1
	}
}

// run returns the failure, or "" on success. In a fifth of the runs the power only fails.
func (r *rollback) run() failure {
	return r.try(func() {
		shuffled := slices.Clone(r.nodes)
		r.rng.Shuffle(len(shuffled), func(i, j int) { shuffled[i], shuffled[j] = shuffled[j], shuffled[i] })
		r.spared = shuffled[:r.rng.IntN(len(r.nodes)/2+1)]
		if r.subtle {
			r.spared = r.nodes[2:3] // it is in both groups
		}
		for _, m := range r.machines {
			m.start()
		}
		r.runFor(2*time.Second, nil)
		if r.subtle { // the rollback ends before the next landmark is due
			r.awaitLandmark(group.First)
		} else if r.rng.IntN(2) == 0 { // the images are of stopped machines
			r.stopNodes()
		}
		images := map[ids.NodeID]image{}
		for _, id := range shuffled {
			if !slices.Contains(r.spared, id) {
				images[id] = r.node(id).takeImage()
			}
		}
		r.startNodes(0)
		forgotten := pick(r.rng, 300*time.Millisecond, time.Second, 4*time.Second)
		if r.subtle {
			forgotten = min(forgotten, time.Second)
		}
		r.runFor(forgotten, nil)
		r.stopNodes()

		witnessed, registered := r.witnessed(), r.registry
		r.rolledBack = r.rng.IntN(4) > 0 || r.subtle
		keepsRoot := r.rng.IntN(2) == 0 || r.subtle // or the root group would nearly always notice first
		for id, im := range images {
			if keepsRoot {
				im.stores[group.Root] = r.node(id).stores[group.Root]
			}
			if r.rolledBack {
				r.node(id).restore(im)
			}
		}
		r.note(0, "rolled back: %v, except for %v, and for the root group: %v", r.rolledBack, r.spared, keepsRoot)
		late := pick(r.rng, 0, 4*time.Second)
		if r.subtle {
			late = 4 * time.Second
		}
		r.startNodes(late)
		for _, m := range r.machines[len(r.nodes):] { // a client returns at once or late, and may have restarted
			r.cutOff(m, pick(r.rng, 0, 5*time.Second), r.rng.IntN(2) == 0)
		}
		r.runFor(8*time.Second, nil)
		r.checkGroups(registered)
		r.checkWitnesses(witnessed)
	})
}

// awaitLandmark runs until a group has registered its next landmark.
func (r *rollback) awaitLandmark(g ids.Group) {
	last := r.registry.records[g].Landmark
	r.runFor(5*time.Second, func() bool { return r.registry.records[g].Landmark != last })
}

func (r *rollback) stopNodes() {
	for _, id := range r.nodes {
		r.node(id).kill(true)
	}
}

// startNodes starts the nodes that are down, and the spared ones among them after a delay.
func (r *rollback) startNodes(delay time.Duration) {
	for _, id := range r.nodes {
		if slices.Contains(r.spared, id) {
			r.node(id).offUntil = r.now() + delay
		}
		r.node(id).start()
	}
}

func (r *rollback) cutOff(m *machine, d time.Duration, restart bool) {
	m.cutOffUntil = r.now() + d
	if restart {
		m.kill(false)
		m.start()
	}
}

// witnessed returns the operations that the replicas of the spared nodes know to be durable.
func (r *rollback) witnessed() map[ids.NodeID]map[ids.Group]landmark.Landmark {
	all := map[ids.NodeID]map[ids.Group]landmark.Landmark{}
	for _, id := range r.spared {
		all[id] = r.node(id).stored.All()
	}
	return all
}

// has reports whether the log of a replica has an operation.
func (s *store) has(l landmark.Landmark) bool {
	log, err := versionlog.Open(versionlog.Config{Dir: s.disk.Crash(nil), SegmentSize: versionlog.MinSegmentSize})
	if err != nil {
		fail("cannot open a log: %v", err)
	}
	at, _, _ := log.FindVersion(l.Version)
	return at == l.Time
}

// checkWitnesses checks GS34.
func (r *rollback) checkWitnesses(witnessed map[ids.NodeID]map[ids.Group]landmark.Landmark) {
	for _, m := range r.machines {
		if m.offUntil == forever {
			r.halted++
		}
		for _, g := range slices.Sorted(maps.Keys(witnessed[m.id])) {
			if l := witnessed[m.id][g]; m.stores[g] == nil || !m.stores[g].has(l) {
				fail("GS34: %s has dropped %v of group %d", name(m.id), l, g)
			}
		}
	}
}

// checkGroups checks GS35. before is the registry as it was before the rollback.
func (r *rollback) checkGroups(before *snapshot) {
	for _, id := range r.nodes {
		p := r.node(id).process
		if p == nil || !p.root.Engine.Serving() {
			continue
		}
		for _, replica := range p.replicas[1:] {
			l := before.records[replica.ID].Landmark
			registeredAt := hlc.Timestamp(before.entries[arbiter.Key(replica.ID)].Revision)
			if replica.Engine.Serving() && !replica.store.has(l) && p.root.store.hasTime(registeredAt) {
				fail("GS35: group %d serves on %s without %v", replica.ID, name(p.id), l)
			}
		}
	}
}

// hasTime reports whether the log of a running replica has an operation with a timestamp.
func (s *store) hasTime(at hlc.Timestamp) (found bool) {
	_ = s.opened.log.ScanMetadata(0, func(_ versionlog.LSN, r record.Record) error { // the disk cannot fail
		found = found || r.Kind() == record.Op && r.Header().Timestamp == at
		return nil
	})
	return found
}
