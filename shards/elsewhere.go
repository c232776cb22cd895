package shards

import (
	"context"
	"encoding/binary"
	"errors"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"dfs/internal/errs"
	"dfs/internal/ids"
	"dfs/versionlog"
	"dfs/versionlog/record"
)

// Data that others keep is read from them, in units:
//
//	request  number u64 | version u64 | offset u32 | length u32
//	reply    number u64 | the bytes, or none
//
// They are verified by the sums that are here. Who does not answer, or not well, is not asked again before all others
// were. Readers wait for as long as a node that is to keep the data has not said that it lacks it: it may be away, and everything else that needs
// nodes which are missing waits too.
const (
	unitBytes    = 64 << 10
	cachedBytes  = 16 << 20 // of units fetched lately
	readPatience = time.Second
	readTime     = 5 * time.Second // then the read fails if nobody is left who may have it
	retryRead    = 250 * time.Millisecond
	tellAwaited  = time.Minute // how often the log says that reads wait for nodes
)

// answer is what a reader waits for that others are to send. What is beside done is written before that is closed.
type answer struct {
	done chan struct{}
	err  error
	left atomic.Bool // nobody waits for it any more
}

func newAnswer() answer { return answer{done: make(chan struct{})} }

func (a *answer) finish(err error) {
	a.err = err
	close(a.done)
}

func (a *answer) over() bool {
	select {
	case <-a.done:
		return true
	default:
		return false
	}
}

// await waits for an answer. It fails with errs.Interrupted if ctx ends first, with errs.Unavailable if the node is closed.
func (n *Node) await(ctx context.Context, a *answer) error {
	select {
	case <-a.done:
		return a.err
	case <-ctx.Done():
		a.left.Store(true)
		return errs.Wrap(errs.Interrupted, ctx.Err(), "waiting for data that others keep")
	case <-n.gone:
		return errs.New(errs.Unavailable, "data is not here, and the node was stopped")
	}
}

// unitKey names a unit of the data of a record.
type unitKey struct {
	version ids.Version
	unit    int
}

// unitRead is a unit that is being fetched.
type unitRead struct {
	answer
	data []byte

	key  unitKey
	head record.Record
	sub  ids.Subgroup
	off  int
	size int

	number uint64
	peer   ids.NodeID // being asked, or 0
	asked  time.Duration
	waited time.Duration
	tried  int
	denied []ids.NodeID // who has said that it does not have the unit, since the first was asked
	same   []*unitRead  // others who wait for the same
}

// leftByAll reports whether nobody waits for the unit any more.
func (w *unitRead) leftByAll() bool {
	w.same = slices.DeleteFunc(w.same, func(o *unitRead) bool { return o.left.Load() })
	return len(w.same) == 0 && w.left.Load()
}

// units are what was fetched lately.
type units struct {
	mu    sync.Mutex
	data  map[unitKey][]byte
	order []unitKey
	bytes int
}

func (u *units) get(k unitKey) []byte {
	u.mu.Lock()
	defer u.mu.Unlock()
	return u.data[k]
}

func (u *units) put(k unitKey, b []byte) {
	u.mu.Lock()
	defer u.mu.Unlock()
	if u.data == nil {
		u.data = map[unitKey][]byte{}
	}
	if u.data[k] != nil {
		return
	}
	u.data[k], u.order, u.bytes = b, append(u.order, k), u.bytes+len(b)
	for u.bytes > cachedBytes {
		u.bytes -= len(u.data[u.order[0]])
		delete(u.data, u.order[0])
		u.order = u.order[1:]
	}
}

// DataRead is a read of data that was asked for.
type DataRead struct {
	n      *Node
	lsn    versionlog.LSN
	off    int
	p      []byte
	waits  []*unitRead
	damage error   // of the data here
	repair *repair // of that
	err    error
}

// ReadData reads len(p) bytes of the data of the record at lsn, from off, verified: here, or where it is kept. What is
// damaged here is repaired from another replica; if none has it, the error is errs.Corrupt and names file and offset. If
// the data is elsewhere, and lost at all nodes that should have it, it is errs.IO. While one of these is away, ReadData waits for it; it fails with
// errs.Interrupted if ctx ends first.
func (n *Node) ReadData(ctx context.Context, lsn uint64, off int, p []byte) error {
	err := n.cfg.Log.ReadData(versionlog.LSN(lsn), off, p)
	if err == nil {
		return nil
	}
	return n.readData(versionlog.LSN(lsn), off, p, err).Wait(ctx)
}

// AskData is ReadData that does not wait.
func (n *Node) AskData(lsn uint64, off int, p []byte) *DataRead {
	return n.readData(versionlog.LSN(lsn), off, p, n.cfg.Log.ReadData(versionlog.LSN(lsn), off, p))
}

// readData goes on after what the log said.
func (n *Node) readData(lsn versionlog.LSN, off int, p []byte, err error) *DataRead {
	r := &DataRead{n: n, lsn: lsn, off: off, p: p}
	var hollow *versionlog.HollowError
	if errors.As(err, &hollow) {
		r.lsn, err = n.readHere(lsn, off, p)
	}
	switch {
	case errs.KindOf(err) == errs.Corrupt:
		r.damage, r.repair = err, n.askRepair(r.lsn)
	case errors.As(err, &hollow):
		r.err = r.ask()
	default:
		r.err = err
	}
	return r
}

// ask fetches the units of a hollow record that were not fetched lately.
func (r *DataRead) ask() error {
	head, err := r.n.cfg.Log.Head(r.lsn)
	if err != nil {
		return err
	}
	h := head.Header()
	for u := r.off / unitBytes; u*unitBytes < r.off+len(r.p); u++ {
		w := &unitRead{
			answer: newAnswer(), key: unitKey{h.Version, u}, head: head, sub: h.Subgroup, off: u * unitBytes,
			size: min(unitBytes, head.DataLen()-u*unitBytes),
		}
		r.waits = append(r.waits, w)
		if w.data = r.n.units.get(w.key); w.data != nil {
			w.finish(nil)
		} else {
			r.n.post(event{kind: readAsked, unit: w})
		}
	}
	return nil
}

// Ready reports whether Wait would not wait for other nodes.
func (r *DataRead) Ready() bool {
	return (r.repair == nil || r.repair.over()) && !slices.ContainsFunc(r.waits, func(w *unitRead) bool { return !w.over() })
}

// Wait returns when the data is read, or why it is not: see ReadData.
func (r *DataRead) Wait(ctx context.Context) error {
	if r.damage != nil {
		fail := r.n.await(ctx, &r.repair.answer)
		if kind := errs.KindOf(fail); kind == errs.Stale || kind == errs.Interrupted {
			return fail
		}
		if fail != nil {
			r.n.log.Error("damaged data could not be repaired", "err", r.damage, "reason", fail)
			return r.damage
		}
		r.n.log.Warn("damaged data was repaired from another node", "err", r.damage)
		return r.n.cfg.Log.ReadData(r.lsn, r.off, r.p)
	}
	if r.err != nil || len(r.waits) == 0 {
		return r.err
	}
	for i, w := range r.waits {
		if err := r.n.await(ctx, &w.answer); err != nil {
			for _, w := range r.waits[i:] {
				w.left.Store(true)
			}
			return err
		}
		at := max(r.off, w.off)
		n := copy(r.p[at-r.off:], w.data[at-w.off:])
		if erased := w.head.Tombstone(); erased.In(w.data, at-w.off, at-w.off+n) {
			return versionlog.ErrErased
		}
	}
	return nil
}

// startRead asks for a unit.
func (n *Node) startRead(w *unitRead) {
	for _, o := range n.reads {
		if o.key == w.key {
			o.same = append(o.same, w)
			return
		}
	}
	n.reads = append(n.reads, w)
	n.askRead(w)
}

// askRead asks the next who may have the unit.
func (n *Node) askRead(w *unitRead) {
	w.asked, w.peer = n.cfg.Monotonic(), 0
	sources := n.sources(w.sub)
	if w.tried >= len(sources) {
		if w.waited > readTime && !n.mayCome(w.sub, w.denied) {
			keepers := n.homes.of(w.sub)
			n.log.Error("data is lost at all nodes that should have it: what reads it fails", "version", w.key.version, "kept by", keepers)
			n.endRead(w, nil, errs.New(errs.IO, "the data of version %v is lost at %s, where it should be", w.key.version, ids.Names(keepers)))
			return
		}
		w.tried, w.denied = 0, nil // from the first again, a while later
		return
	}
	w.peer = sources[w.tried]
	w.tried++
	n.readNumber++
	w.number = n.readNumber
	le := binary.LittleEndian
	msg := le.AppendUint64([]byte{forReadWanted}, w.number)
	msg = le.AppendUint64(msg, uint64(w.key.version))
	msg = le.AppendUint32(msg, uint32(w.off))
	n.fab.Send(w.peer, le.AppendUint32(msg, uint32(w.size)))
}

// onRead takes the answer to a read.
func (n *Node) onRead(from ids.NodeID, b []byte) error {
	if len(b) < 8+1 {
		return errs.New(errs.Corrupt, "data read of %d bytes makes no sense", len(b))
	}
	number, found, b := binary.LittleEndian.Uint64(b), b[8], b[8+1:]
	for _, w := range n.reads {
		if w.number != number || w.peer != from {
			continue
		}
		if found == readGone { // the moment was let go while this node asked
			n.endRead(w, nil, errs.New(errs.Stale, "the data of version %v is gone: no moment needs it that is kept", w.key.version))
			return nil
		}
		if found == readFound && len(b) == w.size && w.head.VerifyPart(w.off, b) {
			n.units.put(w.key, b)
			n.endRead(w, b, nil)
			return nil
		}
		w.denied = append(w.denied, from)
		n.askRead(w)
		if len(b) > 0 {
			return errs.New(errs.Corrupt, "data of version %v that fails its checksums", w.key.version)
		}
		return nil
	}
	return nil // too late
}

func (n *Node) endRead(w *unitRead, data []byte, err error) {
	n.reads = slices.DeleteFunc(n.reads, func(o *unitRead) bool { return o == w })
	for _, o := range append(w.same, w) {
		o.data = data
		o.finish(err)
	}
}

// mayCome reports whether another node that is to keep the data of a shard may have some that others have denied to have.
func (n *Node) mayCome(sub ids.Subgroup, denied []ids.NodeID) bool {
	return slices.ContainsFunc(n.homes.of(sub), func(p ids.NodeID) bool { return p != n.cfg.Self.Node && !slices.Contains(denied, p) })
}

// awaited returns the nodes that are away and keep data that readers have been waiting for.
func (n *Node) awaited() []ids.NodeID {
	waits := make([]bool, len(n.subs))
	for _, w := range n.reads {
		waits[w.sub] = waits[w.sub] || w.waited > readTime
	}
	for _, w := range n.repairs {
		waits[w.sub] = waits[w.sub] || w.waited > readTime
	}
	away := map[ids.NodeID]bool{}
	for sub, some := range waits {
		if some {
			for _, p := range n.homes.of(ids.Subgroup(sub)) {
				away[p] = true
			}
		}
	}
	for _, p := range n.core.Connected() {
		delete(away, p)
	}
	return slices.Sorted(maps.Keys(away))
}

// tellOfAwaited says now and then that readers wait for nodes that are away.
func (n *Node) tellOfAwaited(now time.Duration) {
	if len(n.reads)+len(n.repairs) == 0 || n.toldAwaited > 0 && now-n.toldAwaited < tellAwaited {
		return
	}
	if away := n.awaited(); len(away) > 0 {
		n.toldAwaited = now
		n.log.Warn("reads wait for data that only nodes have which are away", "away", away)
	}
}

// tickReads goes on with reads that wait for time to pass, or ends them.
func (n *Node) tickReads(passed time.Duration) {
	now := n.cfg.Monotonic()
	n.reads = slices.DeleteFunc(n.reads, (*unitRead).leftByAll)
	for _, w := range slices.Clone(n.reads) {
		patience := readPatience
		if w.peer == 0 && w.waited < readTime {
			patience = retryRead
		}
		switch w.waited += passed; {
		case n.cfg.Soft > 0 && w.waited > max(n.cfg.Soft, readTime):
			n.endRead(w, nil, errs.New(errs.IO, "data of version %v is only at %s, and no answer comes from there", w.key.version, ids.Names(n.homes.of(w.sub))))
		case now-w.asked >= patience:
			n.askRead(w)
		}
	}
}

// gainedSource has everybody asked again for what readers wait for: somebody has come who may have it.
func (n *Node) gainedSource() {
	for _, w := range slices.Clone(n.reads) {
		if w.peer == 0 {
			n.askRead(w)
		}
	}
}

// lostSource has others asked for what a peer was asked for over a link that is gone.
func (n *Node) lostSource(peer ids.NodeID) {
	for _, w := range slices.Clone(n.reads) {
		if w.peer == peer {
			n.askRead(w)
		}
	}
	if n.fill != nil {
		n.fill.unheard = true
	}
	n.filledBy(peer)
}
