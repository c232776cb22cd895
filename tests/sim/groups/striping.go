package groups

import (
	"context"
	"math/rand/v2"
	"slices"
	"time"

	"dfs/internal/fs/contents"
	"dfs/internal/fs/outbox"
	"dfs/internal/fs/reclaim"
	"dfs/internal/fs/state"
	"dfs/internal/fs/stripe"
	"dfs/internal/index"
	"dfs/internal/leaf/dataformat"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/shards/group"
	"dfs/shards/placement"
)

const (
	stripedBytes           = 40 << 10 // how much of a file the writes at an offset cover
	stripedQuota ids.Quota = 7        // of the files with odd numbers
	maxAimed               = 8        // faults of a run that are aimed at a chunk
)

// A striping gives each mount the real outbox.Outbox, stripe.Writer and stripe.Reader, and each node a reclaim.Collector.
// This file has the workload and the faults, and striping_check.go and striping_order.go have the checkers.
type striping struct {
	*scenario
	chunks     map[chunkOf]*chunkHistory
	lastWriter map[ids.Ino]*mount
	thinned    hlc.Timestamp     // history before this may have been discarded
	aims       []func(rangeStep) // the kinds of aimed faults in this run
	aimedAt    int               // how many of those the run has had
	alarms     int               // calls of alarmCollectors
	audits     bool              // the collectors audit even without a loss, which would hide a breach of SP2
	filled     bool              // some group has been full
	stripingCounts
}

// stripingCounts says which parts of the protocol a run has reached.
type stripingCounts struct{ attached, expired, copied, punched, stripedReads, lostReads int }

func (c *stripingCounts) add(other stripingCounts) {
	c.attached += other.attached
	c.expired += other.expired
	c.copied += other.copied
	c.punched += other.punched
	c.stripedReads += other.stripedReads
	c.lostReads += other.lostReads
}

// newStripingScenario returns a run with striped files. Of eight runs, one has a disaster and one a rewind.
func newStripingScenario(seed uint64) *scenario {
	switch seed % 8 {
	case 0:
		return newDisasterScenario(seed).useStriping()
	case 3:
		return newRewindScenario(seed)
	}
	return newScenario(seed).useStriping()
}

// newRewindScenario returns a run in which a group goes back to a replica that is out of date. The shards of that
// group are home to some files, and have chunks of others. Another group has the namespace and the other shards.
func newRewindScenario(seed uint64) *scenario {
	s := newScenarioWith(seed, func(s *scenario, p *parameters, nodes *int) {
		s.stormy = false
		s.loses = false
		*nodes = 5
		p.replicas = 7
		p.importBytes = 8192 // the workers write until the first move is over, and could outrun a slower one
	}).useStriping()
	s.aimed = false
	const victim = group.First + 1
	subs := pick(s.rng, []ids.Subgroup{1}, []ids.Subgroup{2, 3})
	s.planner = func(l placement.Layout, _ placement.Cluster) placement.Layout {
		if !l.Planned() {
			l.Owner = slices.Repeat([]ids.Group{group.First}, dataShards+1)
			for _, nodes := range [][]ids.NodeID{{1, 2}, {3, 4}} {
				l.LastGroup++
				l.Groups = append(l.Groups, placement.Group{ID: l.LastGroup, Nodes: nodes, Founders: nodes})
			}
			l.LastMove++
			l.Moves = []placement.Move{{ID: l.LastMove, From: group.First, To: victim, Shards: subs, Phase: placement.Copying}}
		}
		return l
	}
	s.quietUntil = forever // no other fault and no other move
	var rewind func()
	rewind = func() {
		const retry = 20 * time.Millisecond
		if l := s.registry.layout; l.Planned() && len(l.Moves) == 0 && len(s.registry.records[victim].Members) == 2 {
			const alone = 2500 * time.Millisecond // a takeover needs half of this
			s.crash(s.node(pick(s.rng, s.replicasOf(victim)...)), true, alone)
			s.end = max(s.end, s.now()+alone)
			s.after(alone-time.Millisecond, func() { s.loseSide(placement.Move{From: victim, To: victim, Shards: subs}) })
		} else if s.now() < settleTime {
			s.end = max(s.end, s.now()+2*retry)
			s.after(retry, rewind)
		}
	}
	s.after(s.duration/2, rewind)
	return s
}

// useStriping makes the mounts of a run stripe their files.
func (s *scenario) useStriping() *scenario {
	y := &striping{scenario: s, chunks: map[chunkOf]*chunkHistory{}, lastWriter: map[ids.Ino]*mount{}}
	s.striping = y
	y.audits = s.rng.IntN(4) == 0
	s.think /= 2
	s.spreadBytes = pick(s.rng, 0, 0, 1) // a helper may lag behind the gateway
	s.faults = append(s.faults, y.ageChunks, y.ageChunks)
	if s.disaster == nil && s.rng.IntN(4) == 0 {
		s.faults = append(s.faults, y.fillGroup)
	}
	y.aims = []func(rangeStep){y.expireChunk}
	for _, aim := range []func(rangeStep){y.cutHomePower, y.cutChunkPower, y.stopWriter, y.delayWriter} {
		if s.rng.IntN(2) == 0 {
			y.aims = append(y.aims, aim)
		}
	}
	return s
}

// isStriped reports whether a subgroup has chunks. Its rows then depend on where the Writers have put the
// data, so its model is not an index but effect.files.
func (s *scenario) isStriped(sub ids.Subgroup) bool { return s.striping != nil && sub != ids.Namespace }

// start gives a new mount its Outbox and its Reader, and on a node runs a Collector.
func (y *striping) start(m *mount) {
	m.openOutbox(nil)
	m.reader = stripe.NewReader(m.router, func(context.Context) { y.stripedReads++ })
	if !m.id.IsClient() {
		m.spawn(func() { y.collect(m.process) })
	}
}

// roomyShards returns the data shards of each group. While there is only one such group, each shard
// passes for a group, so that even short runs have chunks.
func (p *process) roomyShards() (roomy [][]ids.Subgroup) {
	groups, owned := p.router.Owners()
	for _, g := range groups {
		subs := slices.DeleteFunc(owned[g], func(sub ids.Subgroup) bool { return sub == ids.Namespace })
		if len(subs) > 0 {
			roomy = append(roomy, subs)
		}
	}
	if len(roomy) == 1 {
		return slices.Collect(slices.Chunk(roomy[0], 1))
	}
	return roomy
}

// collect is the collector of a node. It works on all shards, so that the collectors race.
func (y *striping) collect(p *process) {
	collector := reclaim.Collector{Router: p.router, Physical: p.physical}
	for {
		alarms := y.alarms
		p.awaitFor(y.delay(y.duration/2), func() bool { return y.alarms != alarms })
		p.sleep(y.delay(y.roundTrip()))
		for _, i := range y.rng.Perm(dataShards) {
			sub := ids.Subgroup(1 + i)
			_, err := collector.Collect(context.Background(), sub)
			if err == nil && (y.audits || y.hasLostData()) {
				_, err = collector.Audit(context.Background(), sub)
			}
			if err != nil {
				y.note(p.id, "fails to collect in shard %d: %v", sub, err)
			}
		}
	}
}

// alarmCollectors makes all collectors begin at about the same time.
func (y *striping) alarmCollectors() {
	y.alarms++
	y.wakeAll()
}

// act is one call of a worker. It reports false if the worker should do what it does in other runs.
func (y *striping) act(w *worker) bool {
	sub := ids.Subgroup(1 + w.rng.IntN(dataShards))
	switch w.rng.IntN(12) {
	case 0, 1, 2:
		y.stream(w, sub)
	case 3, 4:
		y.copy(w, sub)
	case 5:
		y.readApplied(w, sub)
	case 6:
		if at := pick(w.rng, y.effects...).at; at > 0 {
			w.readAt(sub, min(at, w.physical()))
		}
	default:
		return false
	}
	return true
}

// stream changes one file many times without waiting, and then reads it.
func (y *striping) stream(w *worker, sub ids.Subgroup) {
	ino := fileIn(w.rng, sub)
	var calls []pendingCall
	for range 2 + w.rng.IntN(6) {
		op, data := stripedOperation(w.rng, ino)
		calls = append(calls, w.submit(sub, op, data, false))
	}
	for _, c := range calls {
		w.finish(c)
	}
	w.readLatest(sub, true)
}

func quotaOf(ino ids.Ino) ids.Quota { return stripedQuota * ids.Quota(ino%2) }

// stripedOperation returns an operation on a file, and its data. Most writes are large enough for a chunk.
func stripedOperation(rng *rand.Rand, ino ids.Ino) (op, data []byte) {
	off := 512 * rng.Int64N(stripedBytes/512)
	length := int(stripe.TinyGeometry.Large) + rng.IntN(3000)
	if rng.IntN(4) == 0 {
		length = 1 + rng.IntN(500)
	}
	for len(data) < length {
		data = append(data, randomData(rng)...)
	}
	data = data[:length]
	switch rng.IntN(24) {
	case 0, 1:
		return contents.Truncate{Ino: ino, Size: pick(rng, 0, off, off)}.Encode(), nil
	case 2, 3:
		return contents.PunchHole{Ino: ino, Off: off, Len: 2 * int64(length)}.Encode(), nil
	case 4:
		return contents.Drop{Inos: []ids.Ino{ino}}.Encode(), nil
	case 5:
		return contents.Prune{Limit: 1 + rng.IntN(40)}.Encode(), nil
	case 6, 7, 8:
		return contents.Append{Ino: ino, Quota: quotaOf(ino)}.Encode(), data
	case 9, 10: // so many extents are deleted only by Prune
		many := contents.WriteMany{Ino: ino, Quota: quotaOf(ino)}
		for part := range slices.Chunk(data, pick(rng, 60, 1000)) {
			many.Parts = append(many.Parts, contents.Part{Off: off, Len: int64(len(part))})
			off += int64(len(part)) + rng.Int64N(100)
		}
		return many.Encode(), data
	}
	return contents.Write{Ino: ino, Off: off, Quota: quotaOf(ino)}.Encode(), data
}

// submit passes an operation of the foreground lane to the mount's Outbox.
func (y *striping) submit(w *worker, o *operation) (state.Call, error) {
	ctx := context.Background()
	o.called = y.tick()
	if len(o.data) == 0 {
		return w.outbox.Submit(ctx, outbox.Change{Sub: o.sub, Op: y.label(o)})
	}
	write := writeOf(w.rng, o)
	y.lastWriter[write.Ino] = w.mount
	if w.files[write.Ino] == nil {
		w.files[write.Ino] = new(outbox.File)
	}
	write.File = w.files[write.Ino]
	room, err := w.outbox.Reserve(ctx, write.File, write.Ino, 0, len(o.data))
	if err != nil {
		return nil, err
	}
	defer room.Release()
	return w.outbox.Write(ctx, write)
}

// followsFailure reports whether an Outbox may fail a write with a kind, because an earlier write of the mount to
// the same file has failed so (OX2). That happens to the files of a lost shard. y may be nil.
func (y *striping) followsFailure(o *operation, kind errs.Kind) bool {
	if y == nil || len(o.data) == 0 {
		return false
	}
	fileOf := func(o *operation) ids.Ino {
		op, _ := contents.Decode(o.op)
		return op.Footprint().Written
	}
	return slices.ContainsFunc(o.mount.operations, func(earlier *operation) bool {
		failed := slices.ContainsFunc(earlier.effects, func(e *effect) bool { return e.kind == kind })
		return failed && earlier.id < o.id && len(earlier.data) > 0 && fileOf(earlier) == fileOf(o)
	})
}

// writeOf returns the write that an Outbox encodes as an operation with its label. The write merges with no other.
func writeOf(rng *rand.Rand, o *operation) outbox.Write {
	op, _ := contents.Decode(o.op)
	write := outbox.Write{
		Ino: op.Footprint().Written, Data: o.data, Author: authorOf(o), Buffered: rng.IntN(2) == 0,
		Off: rng.Int64N(stripedBytes), // the estimate for an append is arbitrary
	}
	write.Quota = quotaOf(write.Ino)
	switch op := op.(type) {
	case contents.Write:
		write.Off = op.Off
	case contents.WriteMany:
		write.Parts = op.Parts
	case contents.Append:
		write.Append = true
	}
	return write
}

func authorOf(o *operation) ids.Author { return ids.Author{Node: o.mount.id, UID: uint32(o.id)} }

// label returns an operation with its ID. An Outbox encodes a write itself, so the ID takes the
// place of the author wherever there is one. y may be nil.
func (y *striping) label(o *operation) []byte {
	if y == nil || o.sub == ids.Namespace || !contents.TakesAuthor(o.op) {
		return slices.Concat(o.op, tag(o.id))
	}
	return contents.WithAuthor(slices.Clone(o.op), authorOf(o))
}

// isPlain reports whether an operation lacks a tag, because it has an author or is on chunks. y may be nil.
func (y *striping) isPlain(sub ids.Subgroup, op []byte) bool {
	if y == nil || sub == ids.Namespace {
		return false
	}
	_, err := contents.Decode(op)
	return err == nil
}

// isOnChunks reports whether package stripe or package reclaim has made an operation for its own purposes. y may be nil.
func (y *striping) isOnChunks(sub ids.Subgroup, op []byte) bool {
	return y.isPlain(sub, op) && contents.AuthorOf(op).Node == 0
}

// copy clones a range of the present or an earlier state of some file into a file of sub, as package vfs does.
func (y *striping) copy(w *worker, sub ids.Subgroup) {
	from := pick(w.rng, sub, ids.Subgroup(1+w.rng.IntN(dataShards)))
	if y.loses { // see randomOperation
		from = sub
	}
	op := contents.Clone{
		Src: fileIn(w.rng, from), SrcOff: w.rng.Int64N(stripedBytes / 2), Len: 1 + w.rng.Int64N(stripedBytes),
		Dst: fileIn(w.rng, sub), DstOff: w.rng.Int64N(stripedBytes / 2), From: contents.Source{Shard: from},
	}
	op.Quota = quotaOf(op.Dst)
	for range w.rng.IntN(3) { // so that there is something to copy
		write, data := stripedOperation(w.rng, op.Src)
		w.finish(w.submit(from, write, data, false))
	}
	scope := index.NewScope(context.Background())
	var past contents.Source
	var rows index.Reader
	var err error
	if w.past != 0 && !y.thins && w.rng.IntN(2) == 0 {
		past = contents.Source{At: w.past, Checked: hlc.Latest}
		op.From = contents.Source{Shard: from, At: past.At, Checked: past.Checked}
		rows, err = w.router.ReadAt(scope, from, past.At)
	} else {
		rows, err = w.router.ReadLatest(scope, from)
	}
	if w.refused(err) {
		return
	}
	w.check(err, "the read of a source")
	if w.installed.Newest >= dataformat.Striping {
		op.Copies, err = w.writer.PrepareClone(scope, rows, op, past)
	}
	if err != nil {
		y.note(w.id, "fails to prepare a copy: %v", err)
		return
	}
	w.sleep(y.delay(pick(w.rng, y.link, y.think)))
	w.finish(w.submit(sub, op.Encode(), nil, false))
}

// disturb may aim a fault at the moment after a step on a range, or after the sync that follows the step. It
// does so once in oneIn calls.
func (y *striping) disturb(r contents.FileRange, at hlc.Timestamp, oneIn int) {
	if y.phase != working || y.now() < y.quietUntil || y.aimedAt == maxAimed || y.rng.IntN(oneIn) > 0 {
		return
	}
	y.aimedAt++
	y.after(y.delay(pick(y.rng, y.link, y.roundTrip()+y.sync, 2*(y.roundTrip()+y.sync))), func() {
		if y.phase == working {
			pick(y.rng, y.aims...)(rangeStep{FileRange: r, at: at})
		}
	})
}

// skip lets time pass on all clocks at once, as if the whole cluster were suspended. Only timeouts do not
// notice. A term of a chunk would otherwise take ten times as long as the rest of a run.
func (y *striping) skip(d time.Duration) {
	y.note(0, "%v pass at once", d)
	y.skipped += max(d, 0)
	y.alarmCollectors()
}

func (y *striping) ageChunks() { y.skip(pick(y.rng, contents.ChunkTerm/3, contents.ChunkTerm)) }

// expireChunk ends the term of a chunk, and only just, so that later chunks stay in use.
func (y *striping) expireChunk(step rangeStep) { y.skip(time.Duration(step.Chunk.Expires() - step.at)) }

func (y *striping) cutHomePower(step rangeStep)  { y.cutPowerOf(ids.ShardOf(step.Ino, dataShards)) }
func (y *striping) cutChunkPower(step rangeStep) { y.cutPowerOf(step.Chunk.Shard) }

func (y *striping) cutPowerOf(sub ids.Subgroup) {
	y.crashAll(y.replicasOf(y.registry.layout.OwnerOf(sub)), true)
}

// stopWriter kills or fences the mount that has last written to a file.
func (y *striping) stopWriter(step rangeStep) {
	switch m := y.lastWriter[step.Ino]; {
	case m == nil || m.dead:
	case y.rng.IntN(2) == 0:
		y.crash(m.machine, false, y.outage())
	default:
		y.fenceMount(y.node(pick(y.rng, y.nodes...)).process, m)
	}
}

// delayWriter pauses the mount that has last written to a file, while the chunk expires and is freed. A
// few pauses really last for a term, so that the Writer's own timeouts end too.
func (y *striping) delayWriter(step rangeStep) {
	m := y.lastWriter[step.Ino]
	if m == nil || m.dead {
		return
	}
	d := y.delay(pick[time.Duration](y.rng, 2, 8) * (y.roundTrip() + y.sync))
	if y.rng.IntN(16) == 0 {
		d = contents.ChunkTerm + y.delay(time.Second)
	} else {
		y.expireChunk(step)
	}
	y.note(m.id, "is paused for %v", d)
	m.pause(d)
}

// fillGroup takes the free space of a group's disks for a while.
func (y *striping) fillGroup() {
	g := y.active
	d := y.delay(y.duration / 4)
	y.note(0, "group %d is full for %v", g, d)
	y.filled = true
	y.fullUntil[g] = y.now() + d
}

// mayLackSpace reports whether a group may have refused operations for lack of space. y may be nil.
func (y *striping) mayLackSpace() bool { return y != nil && y.filled }
