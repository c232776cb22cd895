package fusefs

import (
	"bytes"
	"context"
	"sync/atomic"
	"time"

	"dfs/internal/fs/contents"
	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
)

// stateReader reads the replicated state on behalf of requests. It waits with waitKillable.
type stateReader struct {
	store       readerStore
	rootTimeout time.Duration
	// unavailableSince is when forTraversal first had to wait for the current state. It is nil
	// while that state is readable.
	unavailableSince atomic.Pointer[time.Time]
	// lastRoot has the root's rows as forTraversal last read them. They stand in for a local replica,
	// so that df(1), umount(8) and the overview of the cluster work while the namespace is down.
	lastRoot atomic.Pointer[[]knownRow]
}

// readerStore is the part of Store that stateReader uses.
type readerStore interface {
	Reader
	Replica
}

// latest returns a subgroup's current state (a linearizable read).
func (sr *stateReader) latest(ctx context.Context, sub ids.Subgroup) (r index.Reader, err error) {
	noteRead(ctx, sub)
	err = waitKillable(ctx, func(ctx context.Context) error { r, err = sr.store.ReadLatest(ctx, sub); return err })
	if err == nil && sub == ids.Namespace {
		sr.markAvailable()
	}
	return r, err
}

// newest is like latest for the namespace, but the reader is not fixed at a timestamp. Use it for
// lock records, which a reader does not see once they have changed, and for results that are kept
// until OnApply reports a change.
func (sr *stateReader) newest(ctx context.Context) (index.Reader, error) {
	if _, err := sr.latest(ctx, ids.Namespace); err != nil {
		return nil, err
	}
	return sr.store.Applied(ids.Namespace), nil
}

// isCurrent reports whether a subgroup's current state is still the one at a timestamp.
func (sr *stateReader) isCurrent(ctx context.Context, sub ids.Subgroup, at hlc.Timestamp) bool {
	r, err := sr.latest(ctx, sub)
	return err == nil && index.TimestampOf(r) == at
}

// asOf returns a subgroup's state at a timestamp.
func (sr *stateReader) asOf(ctx context.Context, sub ids.Subgroup, at hlc.Timestamp) (r index.Reader, err error) {
	noteRead(ctx, sub)
	err = waitKillable(ctx, func(ctx context.Context) error { r, err = sr.store.ReadAt(ctx, sub, at); return err })
	return r, err
}

// forNode returns a subgroup's state at n's timestamp, or the current state if n is not historical.
func (sr *stateReader) forNode(ctx context.Context, n *node, sub ids.Subgroup) (index.Reader, error) {
	if n.kind == kindHistorical {
		return sr.asOf(ctx, sub, n.at)
	}
	return sr.latest(ctx, sub)
}

// namespace is forNode for the namespace.
func (sr *stateReader) namespace(ctx context.Context, n *node) (index.Reader, error) {
	return sr.forNode(ctx, n, ids.Namespace)
}

// namespaceAt returns the namespace at a retained timestamp. Errors mention the timestamp.
func (sr *stateReader) namespaceAt(ctx context.Context, t hlc.Timestamp) (index.Reader, error) {
	r, err := sr.asOf(ctx, ids.Namespace, t)
	if err != nil {
		return nil, errs.Wrap(kindOf(err), err, "as of %v", t)
	}
	return r, nil
}

// resolveName returns the inode with a name in a live directory. r is the current namespace, or nil
// if the caller has not read it.
func (sr *stateReader) resolveName(
	ctx context.Context, r index.Reader, parent *node, name string,
) (ino ids.Ino, inode namespace.Inode, err error) {
	if r == nil {
		if r, err = sr.latest(ctx, ids.Namespace); err != nil {
			return 0, inode, err
		}
	}
	type entry struct {
		ino   ids.Ino
		inode namespace.Inode
	}
	e, err := fetchNames(ctx, sr.store, func() (e entry, err error) {
		if e.ino, _, err = namespace.Lookup(r, parent.ino, name); err == nil {
			e.inode, err = namespace.Stat(r, e.ino)
		}
		return e, err
	})
	return e.ino, e.inode, err
}

// stat is namespace.Stat with the waits of fetch.
func (sr *stateReader) stat(ctx context.Context, r index.Reader, ino ids.Ino) (namespace.Inode, error) {
	if !isRemote(sr.store, ids.Namespace) { // saves two allocations
		return namespace.Stat(r, ino)
	}
	return fetchNames(ctx, sr.store, func() (namespace.Inode, error) { return namespace.Stat(r, ino) })
}

// locks is namespace.Locks with the waits of fetch.
func (sr *stateReader) locks(ctx context.Context, r index.Reader, ino ids.Ino) ([]namespace.Lock, error) {
	return fetchNames(ctx, sr.store, func() ([]namespace.Lock, error) { return namespace.Locks(r, ino), nil })
}

// check runs a check that reads the namespace, with the waits of fetch.
func (sr *stateReader) check(ctx context.Context, check func() error) error {
	_, err := fetchNames(ctx, sr.store, func() (struct{}, error) { return struct{}{}, check() })
	return err
}

// forTraversal is like namespace, for the attributes that the kernel needs to walk a path through
// n. History stays readable without a quorum, but every path to it starts at the root. So after
// rootTimeout the root is served from local state. The timeout is shared: later callers wait only
// for what remains of it.
func (sr *stateReader) forTraversal(ctx context.Context, n *node) (r index.Reader, err error) {
	switch {
	case n.id != rootID:
		return sr.namespace(ctx, n)
	case sr.store.CanReadLatest(ids.Namespace):
		sr.markAvailable()
		return sr.rememberRoot(sr.store.Applied(ids.Namespace), n.ino), nil
	}
	err = waitKillable(ctx, func(ctx context.Context) error { r, err = sr.awaitRoot(ctx, n.ino); return err })
	return r, err
}

// awaitRoot is the part of forTraversal that waits.
func (sr *stateReader) awaitRoot(ctx context.Context, root ids.Ino) (index.Reader, error) {
	remember := func(ctx context.Context, r index.Reader) (index.Reader, error) {
		return fetchNames(ctx, sr.store, func() (index.Reader, error) { return sr.rememberRoot(r, root), nil })
	}
	now := time.Now()
	sr.unavailableSince.CompareAndSwap(nil, &now)
	timeout := sr.rootTimeout
	if since := sr.unavailableSince.Load(); since != nil {
		timeout = max(timeout-now.Sub(*since), timeout/100)
	}
	limited, stop := context.WithTimeout(ctx, timeout)
	defer stop()
	r, err := sr.store.ReadLatest(limited, ids.Namespace)
	if err == nil {
		r, err = remember(limited, r)
	}
	switch last := sr.lastRoot.Load(); {
	case err == nil:
		sr.markAvailable()
		return r, nil
	case ctx.Err() != nil:
		return nil, errs.Wrap(errs.Interrupted, ctx.Err(), "reading the root")
	case last != nil && isRemote(sr.store, ids.Namespace):
		return withRows{sr.store.Applied(ids.Namespace), *last}, nil
	}
	return remember(ctx, sr.store.Applied(ids.Namespace))
}

// rememberRoot reads the rows by which the kernel checks access to the root, and returns a reader
// that has them even if the namespace fails next.
func (sr *stateReader) rememberRoot(r index.Reader, root ids.Ino) index.Reader {
	read := func(key []byte) knownRow {
		value, exists := r.Get(key)
		return knownRow{key, bytes.Clone(value), exists}
	}
	rows := []knownRow{read(namespace.InodeKey(root))}
	inode, err := namespace.DecodeInode(rows[0].value)
	if err != nil {
		return r
	}
	if inode.XattrBytes != 0 {
		rows = append(rows, read(namespace.XattrKey(root, aclAccess)))
	}
	sr.lastRoot.Store(&rows)
	return withRows{r, rows}
}

type knownRow struct {
	key, value []byte
	exists     bool
}

// withRows is a Reader that knows some rows without asking.
type withRows struct {
	index.Reader
	rows []knownRow
}

func (r withRows) Timestamp() hlc.Timestamp { return index.TimestampOf(r.Reader) }

func (r withRows) Get(key []byte) ([]byte, bool) {
	for _, row := range r.rows {
		if bytes.Equal(key, row.key) {
			return row.value, row.exists
		}
	}
	return r.Reader.Get(key)
}

// quorumLost reports whether the root is being served from local state.
func (sr *stateReader) quorumLost() bool {
	since := sr.unavailableSince.Load()
	return since != nil && time.Since(*since) >= sr.rootTimeout
}

// markAvailable records that the current state is readable.
func (sr *stateReader) markAvailable() {
	if sr.unavailableSince.Load() != nil {
		sr.unavailableSince.Store(nil)
	}
}

// contents returns the state of a file's data shard at n's timestamp. For a live file, it includes
// every write that has returned on this node.
func (sr *stateReader) contents(ctx context.Context, n *node) (index.Reader, error) {
	if n.live() {
		if err := n.file().writes.drain(ctx); err != nil {
			return nil, err
		}
	}
	return sr.forNode(ctx, n, sr.store.DataShard(n.ino))
}

// fileAttr returns the data shard's part of a regular file's attributes.
func (sr *stateReader) fileAttr(ctx context.Context, n *node) (contents.Attr, error) {
	if sr.store.Local() { // saves an allocation
		return sr.readFileAttr(ctx, n)
	}
	return fetch(ctx, sr.store, sr.store.DataShard(n.ino), func(ctx context.Context) (contents.Attr, error) {
		return sr.readFileAttr(ctx, n)
	})
}

func (sr *stateReader) readFileAttr(ctx context.Context, n *node) (contents.Attr, error) {
	r, err := sr.contents(ctx, n)
	if err != nil {
		return contents.Attr{}, err
	}
	a, _ := contents.Stat(r, n.ino)
	return a, nil
}

// readFile fills buf with a file's contents in r, from offset off, and returns the number of bytes.
func (sr *stateReader) readFile(
	ctx context.Context, r index.Reader, ino ids.Ino, off int64, buf []byte,
) (length int, err error) {
	err = waitKillable(ctx, func(ctx context.Context) error {
		length, err = sr.store.ReadFile(ctx, r, ino, off, buf)
		return err
	})
	if err != nil {
		return 0, errs.Wrap(kindOf(err), err, "read inode %d at %d", ino, off)
	}
	return length, nil
}
