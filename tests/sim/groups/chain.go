package groups

import (
	"context"
	"fmt"
	"slices"
	"time"

	"dfs/internal/fs/contents"
	"dfs/internal/fs/outbox"
	"dfs/internal/fs/state"
	"dfs/internal/index"
	"dfs/internal/leaf/dataformat"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
	"dfs/namespace/retain"
	"dfs/shards"
	"dfs/shards/statemachine"
)

// A fileChain is the files that one process creates in bursts, each after it has written the one before. So what remains of
// them must be a prefix.
type fileChain struct {
	links    []chainFile
	returned int // links whose calls have all returned
	synced   int // links that a sync has covered
	misses   []miss

	writer  ids.NodeID
	beganAt []time.Duration // when the writer began to create each link
}

// A miss is a look that has failed to see a link that had returned.
type miss struct {
	link    int
	how     string
	by      *mount
	at      moment
	revoked bool // the writer's leases had been revoked since it began the link
}

// isUndone reports whether a crash may have undone the state that the look saw.
//
// A revocation normally loses the writer's queue. But a crash can undo the revocation, and the writer then sends its
// queue after all. The mount that looked has depended on the revocation, so that mount cannot have synced since, and
// cannot have gone on (RT5).
func (m miss) isUndone() bool {
	synced := slices.ContainsFunc(m.by.syncs, func(s syncCall) bool { return s.began > m.at })
	return m.revoked && !synced && (m.by.dead || m.by.router.Err() != nil)
}

// A chainFile is a link of a chain, with linkSize bytes.
type chainFile struct {
	dir, ino ids.Ino
	name     string
	path     []ids.Ino // the directories from below the root to dir
}

const linkSize = 3

func newWriteBackScenario(seed uint64) *scenario {
	s := newLeaseScenario(seed)
	s.thins, s.tenancy.writesBack = false, true
	s.faults = append(s.faults, s.tenancy.silenceLink, s.tenancy.silenceLink)
	return s
}

// silenceLink makes one link of a client lose all messages, until the client gives up on it.
func (y *tenancy) silenceLink() {
	s := y.s
	if p := pick(s.rng, s.machines[len(s.nodes):]...).process; p != nil && len(p.links) > 0 {
		l := pick(s.rng, p.links...)
		s.note(p.id, "has a silent link to %s", name(l.node.id))
		l.silent = true
		p.after(2*time.Second, l.close)
	}
}

// applyQueued applies the operations of a queue, which have no tags.
func (r recorder) applyQueued(
	f dataformat.Format, w index.Writer, sub ids.Subgroup, at hlc.Timestamp, op []byte, data statemachine.DataRef,
) (kind errs.Kind, body []byte) {
	if batch, _ := namespace.Decode(op); sub == ids.Namespace && f.Allows(batch) != nil {
		fail("GS44: a batch is applied in a group of format %d, which is older than its preview", f)
	}
	kind, body = r.Machine.Apply(f, w, sub, at, op, data)
	if kind == errs.Stale && (len(r.s.tenancy.revokedAt) > 0 || len(r.s.crashes) > 0) {
		r.s.tenancy.lostQueues++
	} else if kind != errs.OK {
		fail("GS25: a queued operation fails with %v", kind)
	}
	return kind, body
}

// noteLeaseOp records whether a lease may have been revoked. r is the state after the operation.
func (y *tenancy) noteLeaseOp(r index.Reader, encoded []byte) {
	op, _ := namespace.Decode(encoded)
	if share, ok := op.(namespace.Share); ok {
		y.sharing.onShare(r, share)
	}
	intend, _ := op.(namespace.Intend)
	for _, b := range intend.Waited {
		if b.Overdue {
			y.revokedAt[b.Node] = y.s.now()
		}
	}
}

func isQueued(sub ids.Subgroup, encoded []byte) bool {
	if sub == ids.Namespace {
		return namespace.StepsOf(encoded) != nil
	}
	op, _ := contents.Decode(encoded)
	_, fills := op.(contents.Fill)
	return fills
}

// routeDirect sends an operation after the queued ones. The Outbox would drop the tag of a write.
func (w *worker) routeDirect(o *operation) (state.Call, error) {
	ctx := context.Background()
	if len(o.data) == 0 {
		return w.outbox.Submit(ctx, outbox.Change{Sub: o.sub, Op: slices.Concat(o.op, tag(o.id))})
	}
	if err := w.outbox.Pass(ctx); err != nil {
		return nil, err
	}
	return w.route(o)
}

// direct submits an operation as package vfs does, and returns its result without the tag.
func (t *tenant) direct(w *worker, sub ids.Subgroup, op, data []byte, claims ...namespace.Claim) shards.Result {
	ctx := context.Background()
	for intend := t.holder.Intend; ; intend = t.holder.Recall {
		w.check(intend(ctx, claims...), "Intend")
		c := w.submitThrough(w.routeDirect, sub, op, data, false)
		t.holder.Release(claims...)
		w.finish(c)
		res, _ := c.call.Wait(ctx)
		res.Body = res.Body[tagLen:]
		if res.Kind != errs.Leased {
			return res
		}
		t.refusals++
		claims, _ = namespace.DecodeConflicts(res.Body)
	}
}

// create creates a file or a directory, mostly in the queue. It returns 0 if the name exists.
func (t *tenant) create(w *worker, dir ids.Ino, name string, typ namespace.Type) ids.Ino {
	c := outbox.Step{
		Op:     namespace.Create{Parent: dir, Name: name, Mode: typ.Mode(), Exclusive: true},
		Author: ids.Author{Node: w.id}, Opens: typ == namespace.Regular,
	}
	var out outbox.Outcome
	var queued bool
	if dir != ids.RootIno && w.rng.IntN(30) > 0 {
		var err error
		out, queued, err = w.outbox.WriteBack().Queue(index.NewScope(context.Background()), c)
		w.check(err, "Queue")
	}
	if !queued {
		out.Body = t.direct(w, ids.Namespace, namespace.WithAuthor(c.Op.Encode(), c.Author), nil).Body
	}
	made, _ := namespace.DecodeCreateResult(out.Body)
	return made.Ino
}

// extendChain runs bursts until the faults end. Some go into directories that other mounts use too.
func (t *tenant) extendChain(w *worker) {
	w.await(w.connected)
	t.direct(w, ids.Namespace, namespace.Init{}.Encode(), nil)
	c, id := &fileChain{writer: w.id}, len(t.chains)
	t.chains = append(t.chains, c)
	for ; t.s.phase == working; w.sleep(t.s.delay(500 * time.Millisecond)) {
		top := pick(w.rng, "shared", fmt.Sprint("own", id), fmt.Sprint("new", id, "-", len(c.links)))
		t.create(w, ids.RootIno, top, namespace.Directory)
		dir, _, err := namespace.Lookup(t.current(w, ids.RootIno), ids.RootIno, top)
		w.check(err, "a lookup")
		path := []ids.Ino{dir}
		for range 1 + w.rng.IntN(20) {
			name := fmt.Sprint(id, "-", len(c.links))
			if w.rng.IntN(8) == 0 {
				dir = t.create(w, dir, "dir"+name, namespace.Directory)
				path = append(path, dir)
			}
			t.addLink(w, c, chainFile{dir: dir, name: name, path: path})
			w.sleep(t.s.delay(pick(w.rng, 0, time.Millisecond, 5*time.Millisecond)))
		}
		if w.rng.IntN(3) == 0 {
			t.syncChain(w, c)
		}
	}
	t.syncChain(w, c)
}

func (t *tenant) addLink(w *worker, c *fileChain, l chainFile) {
	c.beganAt = append(c.beganAt[:len(c.links)], t.s.now())
	l.ino = t.create(w, l.dir, l.name, namespace.Regular)
	if l.ino == 0 {
		fail("GS25: %s cannot create %+v", name(w.id), l)
	}
	c.links = append(c.links, l)
	t.s.note(w.id, "has created %+v", l)
	if data := make([]byte, linkSize); !w.outbox.WriteBack().Write(l.ino, 0, data) {
		t.direct(w, ids.ShardOf(l.ino, dataShards), contents.Append{Ino: l.ino}.Encode(), data,
			namespace.Claim{Dir: l.dir, Parts: namespace.Contents, For: l.ino})
	}
	w.outbox.WriteBack().Close(l.ino)
	c.returned++
	if w.rng.IntN(12) == 0 { // another mount looks at once, whether or not it has a queue of its own
		if w.id.IsClient() && t.s.phase == working && w.rng.IntN(4) == 0 { // and the writer misses the recall
			w.deafUntil = max(w.deafUntil, t.s.now()+2*namespace.LeaseTerm)
		}
		if other := t.tenants[pick(w.rng, t.s.machines...).id]; other != nil && !other.m.dead {
			other.m.addWorker(func(w *worker) { other.observe(w, c) })
		}
	}
}

func (t *tenant) syncChain(w *worker, c *fileChain) {
	w.sync()
	c.synced = c.returned
}

// current returns a state that is current for a directory, as package vfs does.
func (t *tenant) current(w *worker, dir ids.Ino) index.Reader {
	ctx, claim := index.NewScope(context.Background()), namespace.Claim{Dir: dir, Parts: namespace.Listing, For: dir}
	if _, local := w.router.Locate(ids.Namespace); !local && w.rng.IntN(3) == 0 {
		for range 4 {
			t.holder.Missed(ctx, claim, 0)
		}
	}
	if t.holder.Remaining(claim) > 0 {
		t.leasedReads++
		return t.holder.Draft(ctx)
	}
	r, err := w.router.ReadLatest(ctx, ids.Namespace)
	w.check(err, "ReadLatest")
	w.sleep(t.s.delay(pick(w.rng, 0, 0, 20*time.Millisecond)))
	since, err := t.holder.Settle(ctx, claim)
	if w.check(err, "Settle"); since > index.TimestampOf(r) {
		r, err = w.router.ReadLatest(ctx, ids.Namespace)
		w.check(err, "ReadLatest")
	}
	return r
}

// observe looks for the latest link of a chain: by its path, or in a new snapshot.
func (t *tenant) observe(w *worker, c *fileChain) {
	w.await(w.connected)
	at := c.returned - 1
	l, how := c.links[at], pick(w.rng, "lookup", "lookup", "lookup", "snapshot")
	var r index.Reader
	if how == "snapshot" {
		op := retain.Snapshot{Dir: ids.RootIno, Name: fmt.Sprint("s", t.s.tick())}
		res := t.direct(w, ids.Namespace, op.Encode(), nil)
		r = w.router.At(index.NewScope(context.Background()), ids.Namespace, res.Timestamp)
	} else {
		for _, dir := range l.path {
			r = t.current(w, dir)
		}
	}
	ino, _, _ := namespace.Lookup(r, l.dir, l.name)
	if w.check(r.Err(), "a lookup"); ino != l.ino {
		t.s.note(w.id, "misses %+v", l)
		revoked := t.revokedAt[c.writer] > c.beganAt[at]
		c.misses = append(c.misses, miss{link: at, how: how, by: t.m, at: t.s.clock, revoked: revoked})
	}
}

// verifyChains checks the final state.
func (y *tenancy) verifyChains(w *worker) {
	var states [dataShards + 1]index.Reader
	for sub := range states {
		var err error
		states[sub], err = w.router.ReadLatest(index.NewScope(context.Background()), ids.Subgroup(sub))
		w.check(err, "ReadLatest")
	}
	for id, c := range y.chains {
		for _, m := range c.misses {
			if m.link < c.synced && !m.isUndone() {
				fail("GS24: a %s on %s has missed link %d of chain %d, which had returned", m.how, name(m.by.id), m.link, id)
			}
		}
		complete := 0
		for i, l := range c.links {
			ino, _, _ := namespace.Lookup(states[0], l.dir, l.name)
			a, _ := contents.Stat(states[ids.ShardOf(l.ino, dataShards)], l.ino)
			switch w.check(nil, ""); {
			case ino != 0 && (complete < i || ino != l.ino):
				fail("GS25: chain %d has link %d as inode %d, and only %d complete ones before it", id, i, ino, complete)
			case ino != 0 && a.Size == linkSize:
				complete++
			case i < c.synced:
				fail("GS25: link %d of chain %d was synced, and has inode %d with %d bytes", i, id, ino, a.Size)
			}
		}
	}
}
