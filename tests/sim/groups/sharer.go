package groups

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"dfs/internal/fs/contents"
	"dfs/internal/fs/rights"
	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
)

// sharedFiles is the number of files that the mounts of TestRights share at a time. The first two have the root as
// their home, and are replaced by new files now and then.
const sharedFiles = 3

// A sharing makes the mounts of a run open, read and write the same files under the real rights.Sharer.
// A model of the kernel keeps a page and a size for each open file, and serves them without asking.
type sharing struct {
	s        *scenario
	current  [sharedFiles]namespace.FileRef
	returned map[ids.Ino][]*sharedWrite
	applied  map[ids.Ino][]*sharedWrite
	writes   map[*operation]*sharedWrite
	revoked  map[ids.NodeID]time.Duration // when each mount has last lost its rights

	crashes int
	// calmFrom is a term after the latest crash. Until then, a mount may use rights that the crash has lost.
	calmFrom time.Duration

	buffered, writtenThrough, cachedReads, grantedAtCreate int
}

// A sharedWrite is one call of write(2).
type sharedWrite struct {
	pendingCall
	file            ids.Ino
	began, returned time.Duration
	buffered        bool
	overwrites      bool           // it writes the first byte; the others append
	aloneUntil      hlc.Timestamp  // see contents.Write
	follows         []*sharedWrite // the writes that had returned when it began

	at   hlc.Timestamp // 0 until it is applied
	size int64         // of the file afterwards, if it has grown
}

// A sharer is one mount with its rights.
type sharer struct {
	*sharing
	m      *mount
	rights *rights.Sharer
	files  map[ids.Ino]*kernelFile
	slow   bool // it takes its time with recalls, as a hostile mount would
}

// A kernelFile is what a mount has buffered and cached of one file.
type kernelFile struct {
	pending     []*sharedWrite
	buffering   bool // a write with the right to buffer is being submitted
	reading     bool // a READ has locked the page
	hasPage     bool
	page        hlc.Timestamp // the ctime of its contents
	sparedUntil time.Duration // the page of a slow read may outlive the term until then
	size        int64
	sizedAt     time.Duration // when the file was opened with the right to cache its size; -1 if without
}

func newRightsScenario(seed uint64) *scenario {
	s := newLeaseScenario(seed)
	s.duration = 6 * time.Second
	g := &sharing{
		s: s, returned: map[ids.Ino][]*sharedWrite{}, writes: map[*operation]*sharedWrite{},
		applied: map[ids.Ino][]*sharedWrite{}, revoked: map[ids.NodeID]time.Duration{},
	}
	for i := range sharedFiles {
		g.current[i] = namespace.FileRef{Home: ids.RootIno + ids.Ino(i/2), Ino: leasedFiles + ids.Ino(i)}
	}
	s.tenancy.sharing = g
	if seed%2 == 0 { // crashes excuse a lot, so half of the runs have none
		s.faults = []func(){s.tenancy.strandHolder, s.tenancy.silenceLink, func() {}, func() {}}
	}
	return s
}

func (g *sharing) start(m *mount) {
	t := &sharer{sharing: g, m: m, rights: m.holder.Sharer(), slow: g.s.rng.IntN(8) == 0}
	t.files = map[ids.Ino]*kernelFile{}
	t.rights.Observe(rights.Observer{
		Drain:       t.drain,
		Refresh:     t.refresh,
		DropPages:   func(ino ids.Ino) { t.file(ino).drop() },
		ExpireAttrs: func([]ids.Ino) {},
	})
	pause := pick(g.s.rng, 300*time.Millisecond, 2*time.Second, 4*time.Second)
	for i := range sharedFiles {
		m.addWorker(func(w *worker) {
			w.await(w.connected)
			for w.sleep(g.s.delay(pause)); g.s.phase == working; w.sleep(g.s.delay(pause)) {
				if g.current[i].Home == ids.RootIno && w.rng.IntN(3) == 0 {
					t.create(w, i)
				} else {
					t.use(w, g.current[i], w.rng.IntN(2) == 0, w.rng.IntN(2) == 0)
				}
			}
		})
	}
}

// file returns what the mount has buffered and cached of a file.
func (t *sharer) file(ino ids.Ino) *kernelFile {
	if t.files[ino] == nil {
		t.files[ino] = new(kernelFile)
	}
	return t.files[ino]
}

// create replaces the shared file with the index i by a new file, and writes to that file. The other mounts may
// use the file before the mount has adopted its rights, as they can if the result is slow to arrive.
func (t *sharer) create(w *worker, i int) {
	op := namespace.Create{
		Parent: ids.RootIno, Name: fmt.Sprint("shared", len(t.s.operations)), Mode: 0o100644, Sharer: t.rights.Creator(),
	}
	c := w.submit(ids.Namespace, namespace.WithAuthor(op.Encode(), ids.Author{Node: w.id}), nil, false)
	res, err := c.call.Wait(context.Background())
	w.check(err, "Create")
	w.finish(c)
	if res.Kind != errs.OK {
		return
	}
	made, err := namespace.DecodeCreateResult(res.Body[tagLen:])
	w.check(err, "DecodeCreateResult")
	ref := namespace.FileRef{Home: made.Inode.Home, Ino: made.Ino}
	unused := ref.Ino > lastFileOfWorkers() && ref.Ino < leasedFiles
	if unused {
		t.current[i] = ref
	}
	w.sleep(t.s.delay(pick(w.rng, 0, 10*time.Millisecond, time.Second)))
	t.rights.Created(&made)
	if made.Rights != 0 {
		t.grantedAtCreate++
	}
	if unused {
		t.use(w, ref, w.rng.IntN(2) == 0, true)
	}
}

func (f *kernelFile) drop() {
	f.hasPage = false
}

func (t *sharer) drain(ino ids.Ino) error {
	f := t.file(ino)
	if f.buffering {
		t.m.await(func() bool { return !f.buffering })
	}
	for _, write := range slices.Clone(f.pending) {
		_, _ = write.call.Wait(context.Background())
	}
	return nil
}

func (t *sharer) refresh(ino ids.Ino, _ bool) error {
	delay := pick(t.s.rng, 0, time.Millisecond, 20*time.Millisecond)
	if t.slow {
		delay = pick(t.s.rng, 0, time.Second, 3*time.Second)
	}
	t.m.sleep(delay)
	a, err := t.attr(ino)
	f := t.file(ino)
	t.m.await(func() bool { return !f.reading })
	f.drop()
	f.size = max(f.size, a.Size)
	return err
}

// attr reads a file from its data shard.
func (t *sharer) attr(ino ids.Ino) (contents.Attr, error) {
	_ = t.drain(ino)
	sub := ids.ShardOf(ino, dataShards)
	if err := t.m.router.AwaitLatest(context.Background(), sub); err != nil {
		return contents.Attr{}, err
	}
	// A run retains so little history that a state with a fixed timestamp could expire during a fault.
	state := t.m.router.Applied(index.NewScope(context.Background()), sub)
	a, _ := contents.Stat(state, ino)
	return a, state.Err()
}

// use is stat(2) of a file, or a snapshot, or opens the file for a while.
func (t *sharer) use(w *worker, ref namespace.FileRef, reads, writes bool) {
	if !reads && !writes {
		pick(w.rng, t.stat, t.stat, t.snapshot)(w, ref)
		return
	}
	closed := t.rights.Open(ref, reads)
	if f := t.file(ref.Ino); reads {
		f.sizedAt = t.s.now()
		f.drop()
		size := t.fillPage(w, ref)
		f.size = max(f.size, size)
	}
	pause := pick(w.rng, time.Millisecond, 20*time.Millisecond, 200*time.Millisecond)
	for left := 1 + w.rng.IntN(30); left > 0 && t.s.phase == working; left-- {
		if writes && (!reads || w.rng.IntN(2) == 0) {
			t.write(w, ref)
		} else {
			t.sendfile(w, ref)
		}
		w.sleep(t.s.delay(pause))
	}
	for _, write := range t.file(ref.Ino).pending {
		w.finish(write.pendingCall)
	}
	t.file(ref.Ino).pending = nil
	closed()
}

func (t *sharer) stat(w *worker, ref namespace.FileRef) {
	earlier := t.returned[ref.Ino]
	w.check(t.rights.Settle(index.NewScope(context.Background()), ref, false), "Settle")
	a, err := t.attr(ref.Ino)
	w.check(err, "stat")
	t.checkSeen("GS26: stat on "+name(w.id), earlier, hlc.Timestamp(a.Ctime))
}

// snapshot checks that a snapshot would have all writes that have returned on other mounts.
func (t *sharer) snapshot(w *worker, _ namespace.FileRef) {
	var earlier []*sharedWrite
	for _, ino := range slices.Sorted(maps.Keys(t.returned)) {
		earlier = append(earlier, t.returned[ino]...)
	}
	earlier = slices.DeleteFunc(earlier, func(write *sharedWrite) bool { return write.mount == t.m })
	began := t.s.now()
	w.check(t.rights.SettleAll(index.NewScope(context.Background())), "SettleAll")
	if t.s.now()-began < namespace.SnapshotPatience {
		t.checkSeen("GS26: a snapshot on "+name(w.id), earlier, hlc.Latest)
	}
}

// fillPage is a READ for the page cache. It returns the size of the file.
func (t *sharer) fillPage(w *worker, ref namespace.FileRef) int64 {
	f := t.file(ref.Ino)
	earlier := t.returned[ref.Ino]
	f.reading = true
	began := t.s.now()
	losses := t.rights.Losses()
	w.check(t.rights.Cache(index.NewScope(context.Background()), ref), "Cache")
	covered := t.rights.Remaining(ref, namespace.CachesSize) > 0
	a, err := t.attr(ref.Ino)
	w.check(err, "read")
	f.reading = false
	took := t.s.now() - began
	valid := t.rights.Fetched(ref, losses, took)
	f.sparedUntil = t.s.now() + 2*took + namespace.LeaseTerm/4
	f.hasPage = covered && valid
	f.page = hlc.Timestamp(a.Ctime)
	if !covered {
		f.sizedAt = -1
	}
	t.checkSeen("GS26: a read on "+name(w.id), earlier, f.page)
	return a.Size
}

// sendfile reads what the kernel has cached.
func (t *sharer) sendfile(w *worker, ref namespace.FileRef) {
	if w.pausedUntil > 0 && t.s.now() < w.pausedUntil+namespace.LeaseTerm/2 {
		return // a mount that hangs cannot drop pages
	}
	f := t.file(ref.Ino)
	spared := t.s.now() < f.sparedUntil && t.rights.Remaining(ref, namespace.UsesFile) == 0
	if f.hasPage && !spared {
		t.cachedReads++
		t.checkSeen("GS27: a cached page on "+name(w.id), t.returned[ref.Ino], f.page)
	}
	for _, write := range t.returned[ref.Ino] {
		if t.counts(write) && f.sizedAt > max(t.revoked[w.id], t.calmFrom) && write.mount != t.m && f.size < write.size {
			fail("GS27: %s caches the size %d after operation %d has returned with %d", name(w.id), f.size, write.id, write.size)
		}
	}
	if !f.hasPage && w.rng.IntN(2) == 0 {
		t.fillPage(w, ref)
	}
}

// write is write(2) as package vfs makes it.
func (t *sharer) write(w *worker, ref namespace.FileRef) {
	ctx := index.NewScope(context.Background())
	t.noteCrashes()
	write := &sharedWrite{file: ref.Ino, began: t.s.now(), follows: t.returned[ref.Ino]}
	write.operation = &operation{id: -1, mount: t.m} // until it is submitted
	w.check(t.rights.BeforeChange(ctx, ref), "BeforeChange")
	until := t.rights.AloneUntil(ref)
	op := pick[contents.Op](w.rng, contents.Append{Ino: ref.Ino}, contents.Write{Ino: ref.Ino, AloneUntil: until})
	_, write.overwrites = op.(contents.Write)
	write.aloneUntil = until
	encoded := contents.WithAuthor(op.Encode(), ids.Author{Node: w.id})
	t.file(ref.Ino).buffering = until != 0
	if until != 0 && w.rng.IntN(4) == 0 {
		t.holdBack(w, write)
	}
	write.pendingCall = w.submit(ids.ShardOf(ref.Ino, dataShards), encoded, []byte{1}, false)
	t.file(ref.Ino).buffering = false
	t.writes[write.operation] = write
	t.file(ref.Ino).pending = append(t.file(ref.Ino).pending, write)
	t.file(ref.Ino).drop()
	if write.buffered {
		return
	}
	write.buffered = until != 0 && t.rights.Remaining(ref, namespace.MayBuffer) > 0
	if write.buffered {
		t.buffered++
	} else {
		t.writtenThrough++
		res, err := write.call.Wait(ctx)
		w.check(err, "a write")
		if res.Kind == errs.Stale {
			return
		}
		if w.rng.IntN(8) == 0 { // the recall of a truncation must refresh the same kernels
			w.check(t.rights.AfterTruncate(ctx, ref), "AfterTruncate")
		} else {
			w.check(t.rights.AfterChange(ctx, ref, contents.Grew(res.Body[tagLen:])), "AfterChange")
		}
	}
	write.returned = t.s.now()
	t.returned[ref.Ino] = append(t.returned[ref.Ino], write)
}

// holdBack lets a write return before it is submitted, as one in a batch does. At times the mount is cut off
// meanwhile, for long enough to lose its rights.
func (t *sharer) holdBack(w *worker, write *sharedWrite) {
	t.buffered++
	write.buffered = true
	write.returned = t.s.now()
	t.returned[write.file] = append(t.returned[write.file], write)
	delay := t.s.delay(100 * time.Millisecond)
	if w.id.IsClient() && w.rng.IntN(4) == 0 {
		delay = 2 * namespace.RevokeAfter
		w.deafUntil = max(w.deafUntil, t.s.now()+delay)
	}
	w.sleep(delay)
}

// onEffect is called when an operation has first succeeded, with the state after it.
func (g *sharing) onEffect(r index.Reader, e *effect) {
	write := g.writes[e.op]
	if write == nil {
		return
	}
	write.at = e.at
	g.applied[write.file] = append(g.applied[write.file], write)
	if write.overwrites {
		g.checkNotLate(write, e)
	} else {
		a, _ := contents.Stat(r, write.file)
		write.size = a.Size
	}
	g.checkSeen("GS26: a write on "+name(e.op.mount.id), write.follows, e.at)
}

// checkNotLate fails if the effect e of a write replaces the byte of a later write.
//
// Only the effects below e count. Replicas may apply both writes at the end of a view, and then lose their group to a
// replica that has neither. No node has crashed then, and the mount sends both writes again.
func (g *sharing) checkNotLate(write *sharedWrite, e *effect) {
	g.noteCrashes()
	for _, later := range g.returned[write.file] {
		isLater := later.overwrites && later.at != 0 && slices.Contains(later.follows, write)
		if isLater && write.began >= g.calmFrom && e.isAfter(later.operation) {
			fail("GS28: operation %d of %s lands on top of operation %d of %s",
				write.id, name(write.mount.id), later.id, name(later.mount.id))
		}
	}
}

// onShare is called for each Share, with the state after it.
func (g *sharing) onShare(r index.Reader, op namespace.Share) {
	if op.Reset && op.Seq > 1 {
		g.revoked[op.Holder.Node] = g.s.now()
	}
	for _, recall := range op.Overdue {
		if namespace.GetSharing(r, recall.Holder).Revoked {
			g.revoked[recall.Holder] = g.s.now()
		}
	}
}

// checkSeen fails unless the state of a file with a ctime includes some writes.
func (g *sharing) checkSeen(what string, writes []*sharedWrite, ctime hlc.Timestamp) {
	for _, write := range writes {
		if (write.at == 0 || write.at > ctime) && g.counts(write) {
			fail("%s misses operation %d of %s, which returned at %v (buffered: %v)",
				what, write.id, name(write.mount.id), write.returned, write.buffered)
		}
	}
}

// counts reports whether every later call must see a write. That excludes what a crash may have lost,
// what a mount had buffered when it stopped or lost its rights, and a buffered write that was overtaken.
func (g *sharing) counts(write *sharedWrite) bool {
	g.noteCrashes()
	m := write.mount
	excused := m.dead || m.router.Err() != nil || g.revoked[m.id] >= write.returned || g.isOvertaken(write)
	return write.began >= g.calmFrom && !(write.buffered && excused)
}

// isOvertaken reports whether the shard has refused a write as stale, and has applied one late that another mount had
// begun earlier. A real mount then repeats its write, unless the namespace has a new view (LE13). This model has no
// outbox to do that.
func (g *sharing) isOvertaken(write *sharedWrite) bool {
	refused := slices.ContainsFunc(write.effects, func(e *effect) bool { return e.kind == errs.Stale })
	return refused && slices.ContainsFunc(g.applied[write.file], func(other *sharedWrite) bool {
		return other.mount != write.mount && other.began < write.began && other.at > write.aloneUntil
	})
}

func (g *sharing) noteCrashes() {
	if len(g.s.crashes) > g.crashes {
		g.crashes = len(g.s.crashes)
		g.calmFrom = g.s.now() + namespace.RevokeAfter
	}
}
