package hub

import (
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/tasks"
	"dfs/internal/streams"
)

// A page is the result of one Read. It exceeds pageBytes only if it has one entry, and so fits into
// a response of the router.
const pageBytes, pageEntries = 1 << 20, 256

// A page collects consecutive entries.
type page struct {
	entries []streams.Entry
	end     streams.Position // of the last entry, or where the page begins
	bytes   int
}

// add appends an entry of the given size, if it is the next one and there is room.
func (p *page) add(e *streams.Entry, size int) bool {
	if e.Prev != p.end || len(p.entries) == pageEntries || len(p.entries) > 0 && p.bytes+size > pageBytes {
		return false
	}
	p.entries = append(p.entries, *e)
	p.end = e.Position
	p.bytes += size
	return true
}

// read waits for the entries after q.at. It returns none if the poll expires or the visit ends.
func (v *visit) read(q query) ([]streams.Entry, error) {
	stop := v.ended
	for waited := false; ; waited = true {
		entries, changed, err := v.next(q.stream, q.at)
		if len(entries) > 0 || err != nil {
			return entries, err
		}
		if !waited && q.poll > 0 {
			poll, cancel := v.sched.WithTimeout(v.ctx, q.poll)
			defer cancel()
			stop = poll.Done()
		}
		if !waited && q.eager {
			defer v.replica.Engine.DeliverEagerly()()
		}
		if !v.owns() { // a later move closes changed
			return nil, errs.Moved
		}
		if err := v.sched.WaitEither(v.ctx, changed, stop); err != nil || !tasks.Closed(changed) {
			return nil, err
		}
	}
}

// next returns the entries after a position. If that is the head, it returns a channel instead,
// which is closed when there may be some.
//
// An entry is missing only if two barriers have not made it appear (HB2). After the first, the head
// shows that the position is not the last. After the second, the tail has all entries up to that
// head.
func (v *visit) next(id streams.ID, after streams.Position) (_ []streams.Entry, changed <-chan struct{}, err error) {
	for barriers := 0; ; barriers++ {
		var entries []streams.Entry
		entries, changed = v.watch(id, after, v.replica)
		if len(entries) == 0 {
			if head, err := streams.GetHead(v.rows(), id); err == nil && head == after {
				return nil, changed, nil
			} else if err == nil {
				if entries, err = v.stored(id, after); err != nil {
					return nil, nil, err
				}
			}
		}
		if len(entries) == 0 && barriers == 2 {
			if entries, err = v.missing(id, after); err != nil {
				return nil, nil, err
			}
		}
		if len(entries) > 0 {
			if err := v.confirm(entries[len(entries)-1].Time); err != nil {
				return nil, nil, err
			}
			return entries, nil, nil
		}
		if err := v.barrier(); err != nil {
			return nil, nil, err
		}
	}
}

// stored returns the entries after a position from the index and the log.
func (v *visit) stored(id streams.ID, after streams.Position) (_ []streams.Entry, err error) {
	p := page{end: after}
	var refs []streams.DataRef
	streams.ScanEntries(v.rows(), id, after.Time, func(e streams.Entry, ref streams.DataRef) bool {
		refs = append(refs, ref)
		return p.add(&e, e.Size()+ref.Len)
	})
	for i := range p.entries {
		if p.entries[i].Data, err = v.data(refs[i]); errs.KindOf(err) == errs.Stale { // trimmed meanwhile
			return p.entries[:i], nil
		} else if err != nil {
			return nil, err
		}
	}
	return p.entries, nil
}

// missing returns entries that this node lacks from another one, or explains why there are none.
func (v *visit) missing(id streams.ID, after streams.Position) ([]streams.Entry, error) {
	state, err := streams.GetState(v.rows(), id)
	if err := v.confirm(v.replica.Index.Newest(v.sub)); err != nil {
		return nil, err
	}
	switch {
	case err != nil:
		return nil, err
	case after.Time < state.Start.Time && after.Time >= state.Created:
		return nil, errs.New(errs.Stale, "stream %v has been trimmed past version %d", id, after.Version)
	case !state.Volatile || after.Time < state.Created || after.Time >= state.Head.Time:
		return nil, errs.New(errs.Stale, "stream %v does not have version %d of time %v", id, after.Version, after.Time)
	}
	return v.fetch(id, after, state.Head.Time)
}
