package fusefs

import (
	"context"
	"slices"
	"sync/atomic"
	"time"

	"dfs/internal/errs"
	"dfs/internal/ids"
	"dfs/internal/objects"
)

// gatherer makes one operation of small writes to a file, as Nagle's algorithm does with small packets
// (RFC 896): the first goes out at once, those after it when that is delivered. A program that writes a line or a page at a time
// would otherwise have all nodes log and apply each.
//
// What is gathered was answered, so it comes before whatever this mount submits afterwards (U17).
type gatherer struct {
	f    *filesystem
	wake chan struct{}
	some atomic.Bool // something is gathered, so that the common case takes no lock

	sending turn      // held until what was gathered is submitted
	open    *gathered // or nil
	data    []byte    // of open
}

// gathered is an operation that is not submitted yet. To who waits for one of its writes it is the Call of that.
type gathered struct {
	g      *gatherer
	h      *handle
	quota  ids.Quota
	parts  []objects.Part
	atEnd  bool // an Append; its one part is where the kernel takes the end to be
	before Call // it is submitted when that is delivered

	sent chan struct{} // closed when call or err is there
	call Call
	err  error
}

const (
	gatherSmall = 32 << 10  // bytes; larger writes go out by themselves
	gatherMost  = 128 << 10 // bytes in one operation
	gatherParts = 256       // places in the file
)

// add takes a write if it is small and others of the file are under way.
func (g *gatherer) add(ctx context.Context, w fileWrite) (taken bool, err error) {
	if len(w.data) > gatherSmall || !w.h.goesOn() {
		return false, nil
	}
	if err := g.sending.lock(ctx); err != nil {
		return false, err
	}
	defer g.sending.unlock()
	if g.takeLocked(w) {
		return true, nil
	}
	if err := g.submitLocked(ctx); err != nil {
		return false, err
	}
	return g.takeLocked(w), nil
}

// addNow is add for who must not wait.
func (g *gatherer) addNow(w fileWrite) (taken bool) {
	if len(w.data) > gatherSmall || !w.h.goesOn() || !g.sending.tryLock() {
		return false
	}
	defer g.sending.unlock()
	return g.takeLocked(w) || g.trySubmitLocked() && g.takeLocked(w)
}

// takeLocked adds a write to what is gathered, or begins with it if nothing is.
func (g *gatherer) takeLocked(w fileWrite) bool {
	if !g.f.store.HasRoom() {
		return false // who writes is to be told now
	}
	part := objects.Part{Off: w.off, Len: int64(len(w.data))}
	if o := g.open; o != nil {
		if o.h != w.h || o.quota != w.quota || o.atEnd != w.atEnd || len(g.data)+len(w.data) > gatherMost || !o.join(part) {
			return false
		}
		g.data = append(g.data, w.data...)
		return true
	}
	before := w.h.n.use().writes.newest()
	if before == nil {
		return false
	}
	if earlier, ok := before.(*gathered); ok {
		before = earlier.call // or each would keep all those before it
	}
	g.open = &gathered{g: g, h: w.h, quota: w.quota, parts: []objects.Part{part}, atEnd: w.atEnd, before: before, sent: make(chan struct{})}
	g.data = append(slices.Grow(g.data[:0], gatherMost), w.data...)
	g.some.Store(true)
	g.f.pending(w, g.open)
	select {
	case g.wake <- struct{}{}:
	default:
	}
	return true
}

// join adds a part if it fits.
func (o *gathered) join(p objects.Part) bool {
	last := &o.parts[len(o.parts)-1]
	switch {
	case last.Off+last.Len == p.Off:
		last.Len += p.Len
	case o.atEnd || len(o.parts) == gatherParts:
		return false
	default:
		o.parts = append(o.parts, p)
	}
	return true
}

func (o *gathered) encode() []byte {
	ino := o.h.n.ino
	switch {
	case o.atEnd:
		return objects.Append{Ino: ino, Quota: o.quota}.Encode()
	case len(o.parts) == 1:
		return objects.Write{Ino: ino, Off: o.parts[0].Off, Quota: o.quota}.Encode()
	}
	return objects.WriteMany{Ino: ino, Parts: o.parts, Quota: o.quota}.Encode()
}

// flush submits what is gathered. An error means that ctx ended before.
func (g *gatherer) flush(ctx context.Context) error {
	if !g.some.Load() {
		return nil
	}
	if err := g.sending.lock(ctx); err != nil {
		return err
	}
	defer g.sending.unlock()
	return g.submitLocked(ctx)
}

// flushNow is flush for who must not wait. It reports whether nothing is gathered any more.
func (g *gatherer) flushNow() bool {
	if !g.some.Load() {
		return true
	}
	if !g.sending.tryLock() {
		return false
	}
	defer g.sending.unlock()
	return g.trySubmitLocked()
}

// trySubmitLocked submits what is gathered if that needs no waiting. It reports whether nothing is gathered any more.
func (g *gatherer) trySubmitLocked() bool {
	o := g.open
	if o == nil {
		return true
	}
	call, ok := g.f.store.TrySubmit(g.f.store.DataShard(o.h.n.ino), o.encode(), g.data)
	if ok {
		g.sentLocked(call, nil)
	}
	return ok
}

func (g *gatherer) submitLocked(ctx context.Context) error {
	o := g.open
	if o == nil {
		return nil
	}
	var call Call
	err := patiently(ctx, func(ctx context.Context) (err error) {
		call, err = g.f.store.SubmitOwed(ctx, g.f.store.DataShard(o.h.n.ino), o.encode(), g.data)
		return err
	})
	if kindOf(err) == errs.Interrupted {
		return err
	}
	g.sentLocked(call, err)
	return nil
}

// sentLocked notes what became of what was gathered.
func (g *gatherer) sentLocked(call Call, err error) {
	g.open.call, g.open.err = call, err
	close(g.open.sent)
	g.open = nil
	g.some.Store(false)
}

// gatherPatience is for how long the end of a mount waits for room for what was gathered.
const gatherPatience = time.Second

// last submits what is gathered when no more comes: it was answered, so it must not be lost with the mount.
func (g *gatherer) last() {
	ctx, cancel := context.WithTimeout(context.Background(), gatherPatience)
	defer cancel()
	if err := g.flush(ctx); err != nil {
		g.f.log.Warn("small writes are lost: they could not be submitted before the filesystem was unmounted", "error", err)
	}
}

// run submits what is gathered in time, until the mount is gone.
func (g *gatherer) run(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-g.wake:
		}
		if g.sending.lock(ctx) != nil {
			return
		}
		o := g.open
		g.sending.unlock()
		if o == nil || waitDelivered(ctx, o.before) != nil {
			continue
		}
		if g.sending.lock(ctx) != nil {
			return
		}
		if g.open == o {
			_ = g.submitLocked(ctx) // fails only if the mount is gone
		}
		g.sending.unlock()
	}
}

// Then has fn called when the operation is delivered, or cannot be submitted.
func (o *gathered) Then(fn func()) {
	select {
	case <-o.sent:
	default:
		go func() {
			<-o.sent
			o.Then(fn)
		}()
		return
	}
	if o.err != nil {
		fn()
		return
	}
	o.call.Then(fn)
}

// Ready says that the operation is delivered, or cannot be submitted.
func (o *gathered) Ready() bool {
	select {
	case <-o.sent:
		return o.err != nil || o.call.Ready()
	default:
		return false
	}
}

// Wait submits the operation, if nobody has yet, and waits for it.
func (o *gathered) Wait(ctx context.Context) (Result, error) {
	select {
	case <-o.sent:
	default:
		if err := o.g.flush(ctx); err != nil {
			return Result{}, err
		}
	}
	if o.err != nil {
		return Result{}, o.err
	}
	return o.call.Wait(ctx)
}
