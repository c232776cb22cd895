package groups

import (
	"context"
	"fmt"
	"slices"
	"time"

	"dfs/internal/fs/contents"
	"dfs/internal/fs/fsmachine"
	"dfs/internal/fs/guard"
	"dfs/internal/fs/recall"
	"dfs/internal/index"
	"dfs/internal/leaf/dataformat"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/linux/clock"
	"dfs/namespace"
	"dfs/namespace/retain"
	"dfs/shards/gateway"
	"dfs/shards/group"
	"dfs/shards/placement"
	"dfs/shards/statemachine"
)

// A mounting gives each machine a whole mount: the real vfs.FS on the real fsstore.Store, and for a client the real
// guard.Guard. This file has the run and its faults. kernel.go has the model of the kernel, shell.go the programs, and
// shell_check.go and shell_files.go the model of what the programs may see.
type mounting struct {
	*scenario
	hosts          map[ids.NodeID]*host
	shells         []*shell                     // of all machines, including those that a power failure has ended
	programs       []func(*child) error         // the kinds of commands in this run
	aims           []func(*kernel)              // the kinds of faults that follow a write
	stopsWriter    func(*kernel)                // see afterBufferedOverwrite; may be nil
	cutsAfterSync  bool                         // see afterSync
	cutsAfterGrant bool                         // see afterBufferedOverwrite
	sharedAt       map[ids.NodeID]time.Duration // when the namespace has applied a mount's latest Share
	killedAt       map[ids.NodeID]time.Duration // when the latest process of a machine has ended
	tellsOneIn     int                          // see tell; 0 means never
	aimedAt        int                          // how many faults have followed a write
	largeCopies    int                          // how many more the run may have
	refusals       int                          // likewise, for refusingGuard
	refused        ids.NodeID                   // the client whose next write is refused, or 0
	purging        bool                         // the shells purge some of the names that they remove
	finalizeAfter  time.Duration                // from the start of the shells; 0 if the run keeps its format
	quota          namespace.Limits             // of limitedDir
	rightless      ids.NodeID                   // a machine with the setting leases = "off", or 0
	keepsLittle    bool                         // history expires after retainedFor
	delayed        []context.Context            // see collectDuringRead
	buffered       int                          // counts the buffered writes to slots
	ready          bool                         // the directories and the shared files are durable
	readyAt        time.Duration                // when the faults began
	finished       bool                         // a mount has checked the final state

	files  []*privateFile
	copies []*mappedCopy
	slots  *slotFile
	log    *logFile

	troubles
	mountingCounts
}

// mountingCounts says which parts of a mount a run has reached.
type mountingCounts struct {
	calls, looks, queuedChanges, chunkWrites, expired, snapshots int
	noSpace, overQuota, toldOfLoss, overtaken                    int // errors
	lostChanges, resumed, repeated, sessions, removers           int
	purges, erasures, refusedReads                               int
	oldWrites, finalizations                                     int // see useOldFormat
	seemedLate, slowReads                                        int
	unmountedPages, excessPages                                  int // see removeSource
}

func (c *mountingCounts) add(other mountingCounts) {
	c.calls += other.calls
	c.looks += other.looks
	c.queuedChanges += other.queuedChanges
	c.chunkWrites += other.chunkWrites
	c.expired += other.expired
	c.snapshots += other.snapshots
	c.noSpace += other.noSpace
	c.overQuota += other.overQuota
	c.toldOfLoss += other.toldOfLoss
	c.overtaken += other.overtaken
	c.lostChanges += other.lostChanges
	c.resumed += other.resumed
	c.repeated += other.repeated
	c.sessions += other.sessions
	c.removers += other.removers
	c.purges += other.purges
	c.erasures += other.erasures
	c.refusedReads += other.refusedReads
	c.oldWrites += other.oldWrites
	c.finalizations += other.finalizations
	c.seemedLate += other.seemedLate
	c.slowReads += other.slowReads
	c.unmountedPages += other.unmountedPages
	c.excessPages += other.excessPages
}

// The directories below the root. Each machine also has one of its own, in which it can get exclusive leases.
const (
	commonDir  = "common"
	limitedDir = "limited" // has a quota
)

// maxAimedAtWrites limits the faults of a run that follow a write.
const maxAimedAtWrites = 4

func newMountScenario(seed uint64) *scenario {
	y := &mounting{}
	s := newScenarioWith(seed, func(s *scenario, p *parameters, nodes *int) {
		s.stormy = false
		s.loses = false
		s.thins = false
		s.defragments = false
		s.duration = 1500 * time.Millisecond
		s.think = 500 * time.Millisecond
		*nodes = 3
		p.app = mountWatcher{y: y}
		p.replicas = 3
		p.rebuildAfter = time.Hour
		p.importBytes = 32 << 10
		p.engine.RingBytes = 256 << 10
	})
	y.attach(s)
	y.quota = pick(s.rng, namespace.Limits{Bytes: 20 << 10}, namespace.Limits{Bytes: 60 << 10, Files: 30})
	y.slots = newSlotFile(s.rng, pick(s.rng, s.machines[len(s.nodes)-1:]...).id)
	y.log = &logFile{}
	y.largeCopies = pick(s.rng, 0, 0, 0, 0, 0, 0, 1, 2)
	if s.rng.IntN(4) == 0 {
		y.rightless = pick(s.rng, s.machines...).id
	}
	y.refusals = pick(s.rng, 0, 1, 3)
	y.keepsLittle = s.rng.IntN(5) == 0
	y.tellsOneIn = pick(s.rng, 0, 1, 3, 10)
	y.choosePrograms()
	y.chooseFaults()
	if s.rng.IntN(3) == 0 {
		y.useOldFormat()
	}
	return s
}

// attach gives the machines of a run whole mounts.
func (y *mounting) attach(s *scenario) {
	y.scenario = s
	y.hosts = map[ids.NodeID]*host{}
	y.sharedAt = map[ids.NodeID]time.Duration{}
	y.killedAt = map[ids.NodeID]time.Duration{}
	y.revoked = map[ids.NodeID]time.Duration{}
	y.refusedAt = map[ids.NodeID]time.Duration{}
	s.mounting = y
	s.onStart = y.start
	s.losesQueues = true
	s.onKill = y.noteKill
	s.guardOf = y.newGuard
	s.planner = y.planTwoGroups
}

// useOldFormat begins the run as after an upgrade that is not finalized. Operations cannot name conditions in that format,
// so the outbox sends dependent writes one by one.
func (y *mounting) useOldFormat() {
	y.finalizes = true
	y.refusals = 3 // the order matters only if a write fails
	for _, m := range y.machines {
		m.promised = dataformat.Conditions - 1
	}
	if y.rng.IntN(4) > 0 {
		y.finalizeAfter = y.delay(y.duration / 3)
	}
}

// finalize runs dfs upgrade finalize on some node, and again after a failure, until the faults end.
func (y *mounting) finalize() {
	if y.phase != working || y.finalizations > 0 {
		return
	}
	if p := y.node(pick(y.rng, y.nodes...)).process; p != nil {
		p.spawn(func() {
			y.burst() // so that writes are on their way
			if p.finalize() == nil && y.phase == working {
				y.finalizations = 1
			}
		})
	}
	y.after(200*time.Millisecond, y.finalize)
}

// planTwoGroups moves some shards to a second group at once. The run is too short to wait for administer.
func (y *mounting) planTwoGroups(l placement.Layout, _ placement.Cluster) placement.Layout {
	if l.Planned() {
		return l
	}
	for len(l.Groups) < 2 {
		y.addGroup(&l)
	}
	l.LastMove++
	subs := pick(y.rng, []ids.Subgroup{1}, []ids.Subgroup{2, 3}, []ids.Subgroup{1, 2, 3})
	move := placement.Move{ID: l.LastMove, From: group.First, To: l.LastGroup, Shards: subs, Phase: placement.Copying}
	l.Moves = []placement.Move{move}
	return l
}

// chooseFaults adds the faults of this file. A crash excuses a lot, so half of the runs have none.
func (y *mounting) chooseFaults() {
	aims := []func(*kernel){y.fillDisks, y.fillDisks, y.fillDisks, y.hang, y.hangAndStepBack, y.skipChunkTerm}
	if y.rng.IntN(2) == 0 {
		y.faults = []func(){y.maintain, pick(y.rng, y.maintain, y.pauseOne, y.breakLink, y.delayRoutes)}
		y.aimed = false
	} else {
		y.cutsAfterSync = y.rng.IntN(2) == 0
		aims = append(aims, y.killMount, y.killMount, func(*kernel) { y.cutGroupPower() })
		y.cutsAfterGrant = true
	}
	y.stopsWriter = pick(y.rng, nil, nil, y.hang, y.hangAndStepBack, y.hangAndStepBack)
	for range y.rng.IntN(4) {
		y.aims = append(y.aims, pick(y.rng, aims...))
	}
}

// awaitReady runs the cluster without faults, until a mount has prepared the run. y may be nil.
func (y *mounting) awaitReady() {
	if y == nil {
		return
	}
	if !y.runFor(settleTime, func() bool { return y.ready }) {
		fail("GS55: no mount has prepared the run")
	}
	y.readyAt = y.now()
	y.duration += y.now()
	if y.finalizeAfter != 0 {
		y.after(y.finalizeAfter, y.finalize)
	}
	y.wakeAll()
}

// newGuard returns the guard that package node would give to a client that may do everything.
func (y *mounting) newGuard(client, node *process) gateway.Guard {
	g := guard.New(guard.Config{
		Client: client.id, Incarnation: client.incarnation, Manager: true, WriteBack: true,
		State: node.router, Shards: dataShards, Format: node.router.Format, Stalled: node.router.Stalled,
		GroupDown: func() bool {
			m, _ := node.placement.Map()
			return m.AnyDown()
		},
		Fence: func(context.Context, ids.NodeID, uint32) error { return errs.NotPermitted },
		Now:   func() time.Time { return node.physical().Time() }, MaxSkew: y.engine.MaxSkew,
		Scheduler: node.scheduler(),
	})
	return refusingGuard{g, y, client.id}
}

// A refusingGuard refuses one write of mounting.refused for lack of space, and takes the writes after it. So does a
// gateway if a disk is full for a moment, and the write is large or the client has used up its allowance.
type refusingGuard struct {
	gateway.Guard
	y      *mounting
	client ids.NodeID
}

// Check implements gateway.Guard.
func (g refusingGuard) Check(ctx context.Context, q gateway.Request) (gateway.Permit, error) {
	if y := g.y; y.refused == g.client && q.Access == gateway.AccessSubmit && q.Sub != ids.Namespace {
		switch op, _ := contents.Decode(q.Op); op.(type) {
		case contents.Write, contents.WriteMany, contents.Append:
			y.note(g.client, "has a write refused")
			y.refused = 0
			y.refusedAt[g.client] = y.now()
			return gateway.Permit{}, errs.NoSpace
		}
	}
	return g.Guard.Check(ctx, q)
}

// afterWrite may aim a fault at the time in which a write that has just returned is still on its way.
func (y *mounting) afterWrite(k *kernel, oneIn int) {
	if len(y.aims) == 0 || y.phase != working || y.aimedAt == maxAimedAtWrites || y.rng.IntN(oneIn) > 0 {
		return
	}
	y.aimedAt++
	aim := pick(y.rng, y.aims...)
	y.after(y.delay(pick(y.rng, 0, y.link, y.roundTrip()+y.sync)), func() {
		if y.phase == working && !k.dead {
			aim(k)
		}
	})
}

// beforeExtension may have a gateway refuse a client's next write; see refusingGuard.
func (y *mounting) beforeExtension(k *kernel) {
	if y.refusals > 0 && k.id.IsClient() && y.phase == working && y.rng.IntN(6) == 0 {
		y.refusals--
		y.refused = k.id
	}
}

// beforeRareWrite is beforeExtension for a write that few runs make.
func (y *mounting) beforeRareWrite(k *kernel) {
	if k.id.IsClient() && y.rng.IntN(3) > 0 {
		y.refused = k.id
	}
}

// afterBufferedOverwrite may stop a mount that is buffering a write to a slot, in each way once in a run.
func (y *mounting) afterBufferedOverwrite(k *kernel) {
	y.buffered++
	mayLoseShare := y.now()-y.sharedAt[k.id] < y.sync
	if y.cutsAfterGrant && mayLoseShare && k.id.IsClient() && y.phase == working {
		y.cutsAfterGrant = false
		y.hangAndLoseTails(k)
	} else if stop := y.stopsWriter; stop != nil && y.phase == working && (k.id.IsClient() || y.rng.IntN(3) == 0) {
		y.stopsWriter = nil
		stop(k)
		if k.id.IsClient() && y.rng.IntN(2) == 0 { // the client must send the write again when it wakes up
			y.after(0, k.breakLinks)
		}
		y.overtake(k)
	}
}

// afterSync may cut the power of all nodes just after a sync, once in a run. It prefers a sync that has begun
// while a change was still in the outbox.
func (y *mounting) afterSync(followsChange bool) {
	if y.cutsAfterSync && y.ready && (followsChange || y.rng.IntN(12) == 0) {
		y.cutsAfterSync = false
		y.after(0, y.cutPower)
	}
}

// fillDisks takes the free space of one group or of all. The space may come and go a few times, as it does while
// garbage collection races with the writers.
func (y *mounting) fillDisks(*kernel) {
	groups := []ids.Group{y.active}
	if y.rng.IntN(2) == 0 {
		groups = nil
		for _, g := range y.registry.layout.Groups {
			groups = append(groups, g.ID)
		}
	}
	period := pick(y.rng, y.roundTrip(), 4*(y.roundTrip()+y.sync), 200*time.Millisecond)
	var from time.Duration
	for range pick(y.rng, 1, 1, 3, 8) {
		d := y.delay(period)
		y.after(from, func() {
			y.note(0, "the groups %v are full for %v", groups, d)
			y.filledUntil = max(y.filledUntil, y.now()+d)
			for _, g := range groups {
				y.fullUntil[g] = y.now() + d
			}
		})
		from += d + y.delay(period)
	}
}

// hang stops a mount, at times for long enough to lose its rights and its leases.
func (y *mounting) hang(k *kernel) {
	y.hangFor(k, pick(y.rng, y.delay(100*time.Millisecond), 2*namespace.RevokeAfter))
}

// hangFor stops a mount, and makes the other shells use the shared files meanwhile. The first long hang
// prolongs the run.
func (y *mounting) hangFor(k *kernel, d time.Duration) {
	y.note(k.id, "hangs for %v", d)
	k.pause(d)
	y.end = max(y.end, min(y.now()+d/2, 2*y.duration))
	y.provokeOverwrites()
}

// provokeOverwrites makes some shells overwrite the slots next.
func (y *mounting) provokeOverwrites() {
	for _, sh := range y.shells {
		if !sh.done && sh.rng.IntN(2) == 0 {
			sh.line = append(sh.line, (*child).overwrite)
		}
	}
	y.burst()
}

// hangAndStepBack stops a mount, and sets all clocks back by a step that package clock follows. The timestamps of all
// groups then stand still while the mount loses its rights.
func (y *mounting) hangAndStepBack(k *kernel) {
	const d = 2 * namespace.RevokeAfter
	step := -time.Second - time.Duration(y.rng.Int64N(int64(clock.MaxStep-2*time.Second)))
	y.note(0, "all clocks are set off by %v for %v", step, d)
	y.stepped = true
	setStep := func(step time.Duration) {
		for _, m := range y.machines {
			m.step = step
		}
	}
	setStep(step)
	y.after(d, func() { setStep(0) })
	y.hangFor(k, d)
}

// hangAndLoseTails is hangAndStepBack with a power failure of all nodes. The groups then use the timestamps of their
// lost operations again.
func (y *mounting) hangAndLoseTails(k *kernel) {
	y.hangAndStepBack(k)
	y.after(0, func() {
		y.cutPower()
		y.afterRecovery(y.active, func() { y.overtake(k) })
	})
}

// overtake makes the other machines overwrite the slots and sync, while a mount hangs with a buffered write.
func (y *mounting) overtake(k *kernel) {
	for _, sh := range y.shells {
		if slices.Contains(k.host.shells, sh) { // before further writes hide what the late one has done
			sh.line = slices.Insert(sh.line, 0, (*child).lookAtSlots)
		} else {
			sh.line = slices.Insert(sh.line, 0, (*child).overwrite, (*child).sync)
		}
	}
	y.burst()
}

// straggle may delay a change of the slots that has found no rights in its way, until another mount buffers the file.
func (k *kernel) straggle() {
	y := k.y
	if y.phase != working || y.rng.IntN(2) == 0 {
		return
	}
	before := y.buffered
	y.provokeOverwrites()
	k.awaitFor(100*time.Millisecond, func() bool { return y.buffered > before })
}

// collectDuringRead delays a read that has chosen its state, at times, if the run keeps little. Meanwhile the other
// shells overwrite the slots, history expires, and the replicas collect their garbage.
//
// A call is delayed only once, because a read that is overtaken three times may fail.
func (k *kernel) collectDuringRead(call context.Context) {
	y := k.y
	if !y.keepsLittle || y.phase != working || slices.Contains(y.delayed, call) || y.rng.IntN(4) > 0 {
		return
	}
	y.delayed = append(y.delayed, call)
	y.slowReads++
	before := y.slots.count()
	y.provokeOverwrites()
	k.awaitFor(100*time.Millisecond, func() bool { return y.slots.count() > before })
	k.sleep(2 * retainedFor)
	if p := y.node(pick(y.rng, y.nodes...)).process; p != nil {
		p.spawn(func() { y.expireAndCollect(p) })
	}
	k.sleep(retainedFor + y.delay(100*time.Millisecond))
}

// expireAndCollect does the part of a node's maintenance that deletes history.
func (y *mounting) expireAndCollect(p *process) {
	ctx := context.Background()
	_, err := recall.Do(ctx, p.router.Background(), retain.Thin{Now: hlc.Latest}, recall.Optional)
	if err != nil || p.router.SyncOwner(ctx, ids.Namespace, 0) != nil {
		return
	}
	for _, id := range y.nodes {
		if p := y.node(id).process; p != nil {
			for _, r := range p.replicas {
				p.spawn(r.sweep)
			}
		}
	}
}

// skipChunkTerm makes the chunks that are in use expire; see striping.skip.
func (y *mounting) skipChunkTerm(*kernel) {
	y.note(0, "%v pass at once", contents.ChunkTerm)
	y.skipped += contents.ChunkTerm
}

// killMount kills the process of a mount. The programs of its machine live on.
func (y *mounting) killMount(k *kernel) { y.crash(k.machine, false, y.delay(20*time.Millisecond)) }

// noteKill notes whether the namespace may have lost its last operations. That takes the crash of half of its replicas
// at nearly the same time. During a move, each of the two groups counts.
func (y *mounting) noteKill(p *process) {
	y.killedAt[p.id] = y.now()
	for _, r := range p.replicas {
		members := y.registry.records[r.ID].Members
		crashed := 0
		for _, id := range members {
			at, killed := y.killedAt[id]
			if killed && at+lossLag >= y.now() || y.node(id).process == nil {
				crashed++
			}
		}
		if 2*crashed >= len(members) && r.State(ids.Namespace) != group.Absent {
			y.forgotAt = y.now()
		}
	}
}

// mountWatcher is the filesystem's state machine. It changes no operation, and tells the run what the mounts do not.
type mountWatcher struct {
	fsmachine.Machine
	y *mounting
}

// Apply implements statemachine.Machine.
func (m mountWatcher) Apply(
	f dataformat.Format, w index.Writer, sub ids.Subgroup, at hlc.Timestamp, op []byte, data statemachine.DataRef,
) (errs.Kind, []byte) {
	kind, body := m.Machine.Apply(f, w, sub, at, op, data)
	if f < dataformat.Conditions && sub != ids.Namespace {
		m.y.oldWrites++
	}
	m.y.onApply(w, sub, at, op, kind)
	return kind, body
}

// onApply is called on each replica, with the state after an operation.
func (y *mounting) onApply(r index.Reader, sub ids.Subgroup, at hlc.Timestamp, encoded []byte, kind errs.Kind) {
	var op any
	if sub == ids.Namespace {
		op, _ = namespace.Decode(encoded)
	} else {
		op, _ = contents.Decode(encoded)
		y.active = y.applying
	}
	if y.trace.show != nil {
		y.trace.show(fmt.Sprintf("%22s group %d applies %.300s at %v: %v", "", y.applying, fmt.Sprintf("%T%+v", op, op),
			time.Duration(at-epoch), kind))
	}
	if kind == errs.Expired {
		y.expired++
	}
	if kind == errs.Stale && sub != ids.Namespace {
		y.seemedLateAt = y.now()
		y.seemedLate++
	}
	switch op := op.(type) {
	case contents.WriteChunk:
		y.chunkWrites++
	case namespace.Batch:
		y.queuedChanges += len(op.Steps)
	case namespace.Intend:
		for _, b := range op.Waited {
			if b.Overdue {
				y.revoked[b.Node] = y.now()
			}
		}
	case namespace.Share:
		y.sharedAt[op.Holder.Node] = y.now()
		if op.Reset && op.Seq > 1 {
			y.revoked[op.Holder.Node] = y.now()
		}
		for _, recall := range op.Overdue {
			if recall.File == namespace.AllFiles || namespace.GetSharing(r, recall.Holder).Revoked {
				y.revoked[recall.Holder] = y.now()
			}
		}
	}
}
