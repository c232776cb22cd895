package changefeed

import (
	"context"
	"slices"
	"sync"
	"time"

	"dfs/internal/api/mountcall"
	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
)

const (
	maxWatchers  = 128              // requests in progress
	maxTreeNames = 3 << 20          // in the trees of all watches; each takes about 80 bytes
	userShares   = 3                // a user other than root may have one of this many parts of that
	watchExpiry  = 30 * time.Second // how long a watch is kept for its next request
	replyWeight  = 256 << 10        // see weight; the last timestamp may add more
)

// A watch is the state behind a cursor. It only saves work: a request that finds none builds it
// again from the history of the namespace (CF3).
type watch struct {
	user     uint32
	tree     *tree
	at       hlc.Timestamp    // the cursor; all changes up to here are applied
	unloaded []entriesRequest // directories whose entries as of the cursor are not in the tree yet
	pending  []change         // the changes in (at, fetched]
	fetched  hlc.Timestamp

	counted int         // tree.size, as included in watchTable.names
	expiry  *time.Timer // while the watch is idle
}

// watchTable keeps watches between their requests.
type watchTable struct {
	mu    sync.Mutex
	idle  []*watch       // least recently used first
	names int            // in all watches, idle or not
	users map[uint32]int // the same, by user
}

// take returns a watch for a cursor. The caller must put it back or drop it.
func (t *watchTable) take(user uint32, dir ids.Ino, after hlc.Timestamp) *watch {
	t.mu.Lock()
	defer t.mu.Unlock()
	for i, w := range slices.Backward(t.idle) {
		if w.user == user && w.tree.root == dir && w.at == after {
			w.expiry.Stop()
			t.idle = slices.Delete(t.idle, i, i+1)
			return w
		}
	}
	return &watch{user: user, tree: newTree(dir), at: after, unloaded: []entriesRequest{{Ino: dir}}}
}

func (t *watchTable) put(w *watch) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.idle = append(t.idle, w); len(t.idle) > maxWatchers {
		t.evictLocked(0)
	}
	w.expiry = time.AfterFunc(watchExpiry, func() {
		t.mu.Lock()
		defer t.mu.Unlock()
		if i := slices.Index(t.idle, w); i >= 0 {
			t.evictLocked(i)
		}
	})
}

func (t *watchTable) evictLocked(i int) {
	t.idle[i].expiry.Stop()
	t.recountLocked(t.idle[i], 0)
	t.idle = slices.Delete(t.idle, i, i+1)
}

func (t *watchTable) recountLocked(w *watch, names int) {
	if t.users == nil {
		t.users = map[uint32]int{}
	}
	if t.users[w.user] += names - w.counted; t.users[w.user] == 0 {
		delete(t.users, w.user)
	}
	t.names, w.counted = t.names+names-w.counted, names
}

// count accounts for the growth of a watch that is in use, and evicts idle ones to make room. If
// that is not enough, it drops w and fails with errs.TooLarge.
func (t *watchTable) count(w *watch, limit int) error {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.recountLocked(w, w.tree.size)
	for w.user != 0 && t.users[w.user] > limit/userShares {
		i := slices.IndexFunc(t.idle, func(other *watch) bool { return other.user == w.user })
		if i < 0 {
			return t.dropLocked(w, "user", limit/userShares)
		}
		t.evictLocked(i)
	}
	for t.names > limit {
		if len(t.idle) == 0 {
			return t.dropLocked(w, "node", limit)
		}
		t.evictLocked(0)
	}
	return nil
}

func (t *watchTable) dropLocked(w *watch, whose string, limit int) error {
	t.recountLocked(w, 0)
	w.tree = nil
	err := errs.New(errs.TooLarge, "the watched directories of this %s have more than %d entries", whose, limit)
	return hint.Add(err, "watch a smaller directory, or use another node")
}

// Watch serves mountcall.Watch, except for its Path and the caller's permissions. A request without
// a Dir finds the starting point. Unless root is 0, only events below that directory are returned.
// Watch fails with errs.Busy if there are too many watchers.
func (f *Feed) Watch(ctx context.Context, req mountcall.WatchRequest, root ids.Ino) (mountcall.WatchReply, error) {
	var reply mountcall.WatchReply
	select {
	case f.watchers.slots <- struct{}{}:
		defer func() { <-f.watchers.slots }()
	default:
		return reply, hint.Add(errs.New(errs.Busy, "this node already has %d watchers", maxWatchers),
			"end one, or use another node")
	}
	if req.Dir == 0 {
		return f.begin(ctx, req)
	}
	if req.After <= 0 {
		return reply, errs.New(errs.Invalid, "the request has no cursor")
	}
	w := f.watches.take(req.User, req.Dir, req.After)
	events, err := f.advance(ctx, w)
	if w.tree == nil {
		return reply, err
	}
	through := w.at
	f.watches.put(w)
	if err != nil && through == req.After && len(events) == 0 { // otherwise the next request gets the error
		return reply, err
	}
	if root > ids.RootIno && root != req.Dir {
		if events, err = f.confine(ctx, events, req.Dir, root); err != nil {
			return reply, err
		}
	}
	return mountcall.WatchReply{Events: events, Through: through}, nil
}

// advance moves a watch forward until it has a page of events, or for about pollTimeout. The
// events are valid even if it fails.
func (f *Feed) advance(ctx context.Context, w *watch) (events []mountcall.WatchEvent, err error) {
	start, total, deadline := w.at, 0, time.Now().Add(pollTimeout)
	report := func(e mountcall.WatchEvent) {
		if len(e.Names) > 0 {
			events, total = append(events, e), total+weight(e)
		}
	}
	for err == nil && total < replyWeight && time.Now().Before(deadline) {
		switch {
		case len(w.unloaded) > 0:
			err = f.load(ctx, w, report)
		case len(w.pending) > 0:
			w.applyNext(report)
		case w.at < w.fetched:
			w.at = w.fetched
		case w.at > start || len(events) > 0:
			return events, nil
		default:
			w.pending, w.fetched, err = f.changes(ctx, w.at, time.Until(deadline))
		}
		if full := f.watches.count(w, f.maxNames); full != nil {
			return nil, full
		}
	}
	return events, err
}

// weight bounds the bytes of JSON for an event.
func weight(e mountcall.WatchEvent) int {
	n := 128
	for _, name := range e.Names {
		n += 32 + 2*len(name.Path) + 21*len(name.Dirs)
	}
	return n
}

// applyNext applies the pending changes that have the earliest timestamp.
func (w *watch) applyNext(report func(mountcall.WatchEvent)) {
	for w.at = w.pending[0].At; len(w.pending) > 0 && w.pending[0].At == w.at; w.pending = w.pending[1:] {
		e, unknown := w.tree.apply(&w.pending[0])
		if report(e); unknown != 0 {
			w.unloaded = append(w.unloaded, entriesRequest{Ino: unknown})
		}
	}
}

// load adds a page of entries to the tree of a watch.
func (f *Feed) load(ctx context.Context, w *watch, report func(mountcall.WatchEvent)) error {
	q := w.unloaded[len(w.unloaded)-1]
	q.At = w.at
	page, err := entriesMethod.CallNamespace(ctx, f.router, q)
	if err != nil {
		return err
	}
	w.unloaded, w.tree.known[q.Ino] = w.unloaded[:len(w.unloaded)-1], true
	if page.Thinned {
		e, _ := w.tree.apply(&change{At: w.at, What: mountcall.WatchThinned, Ino: q.Ino, Dir: true})
		report(e)
	}
	for _, e := range page.Entries {
		w.tree.add(e.Ino, link{q.Ino, string(e.Name)})
		if q.Name = e.Name; e.Dir && !w.tree.known[e.Ino] {
			w.unloaded = append(w.unloaded, entriesRequest{Ino: e.Ino})
		}
	}
	if page.More {
		w.unloaded = append(w.unloaded, q)
	}
	return nil
}

// confine returns the events that happened while dir was below root (CF4).
func (f *Feed) confine(ctx context.Context, events []mountcall.WatchEvent, dir, root ids.Ino) (
	shown []mountcall.WatchEvent, _ error) {
	for _, e := range events {
		names, err := f.router.ReadAt(ctx, ids.Namespace, e.At)
		if err != nil {
			return nil, err
		}
		if isBelow(names, dir, root) {
			shown = append(shown, e)
		}
	}
	return shown, f.router.Err()
}

func isBelow(names index.Reader, dir, root ids.Ino) bool {
	const maxDepth = 1 << 14 // thinned rows need not form a tree
	for depth := 0; dir != root; depth++ {
		inode, err := namespace.Stat(names, dir)
		if err != nil || dir == ids.RootIno || depth == maxDepth {
			return false
		}
		dir = inode.Parent
	}
	return true
}
