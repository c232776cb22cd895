package state

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
	"dfs/namespace/retain"
)

// Reader reads the replicated state on behalf of requests.
type Reader struct {
	store       Store
	leases      Leases
	root        ids.Ino
	rootTimeout time.Duration
	// unavailableSince is when ForRoot first had to wait for the current state. It is nil
	// while that state is readable.
	unavailableSince atomic.Pointer[time.Duration]
	// lastRoot has the root's rows as ForRoot last read them. They stand in for a local replica,
	// so that df(1), umount(8) and the overview of the cluster work while the namespace is down.
	lastRoot atomic.Pointer[[]knownRow]
}

// NewReader returns a reader for a mount of the directory root; see ForRoot for rootTimeout.
func NewReader(store Store, leases Leases, root ids.Ino, rootTimeout time.Duration) *Reader {
	return &Reader{store: store, leases: leases, root: root, rootTimeout: rootTimeout}
}

// Latest returns a subgroup's current state (a linearizable read). The state of the namespace
// includes the changes that this mount has queued, but not the queues of other mounts; for those,
// see Settled and Settle.
func (sr *Reader) Latest(ctx index.Scope, sub ids.Subgroup) (index.Reader, error) {
	if sub == ids.Namespace && !sr.leases.IsDrained() { // Drain may wait for the local disk
		if err := sr.leases.Drain(ctx); err != nil {
			return nil, err
		}
	}
	return sr.Delivered(ctx, sub)
}

// Delivered is like Latest, but does not wait for the changes that this mount has queued.
func (sr *Reader) Delivered(ctx index.Scope, sub ids.Subgroup) (index.Reader, error) {
	r, err := sr.store.ReadLatest(ctx, sub)
	if err == nil && sub == ids.Namespace {
		sr.noteNamespaceRead(ctx)
	}
	return r, err
}

// noteNamespaceRead records that a linearizable read of the namespace has succeeded.
func (sr *Reader) noteNamespaceRead(ctx index.Scope) {
	sr.MarkAvailable()
	if c, ok := ctx.(*Caller); ok {
		c.SawNamespace.Store(true)
	}
}

// Newest is like Latest for the namespace, but the reader is not fixed at a timestamp.
//
// Use Newest for lock records. They have no history, so a fixed reader does not find a record that
// has changed since its timestamp. Also use Newest for results that are kept until OnApply reports
// a change: a fixed reader could return a row whose change has been reported already.
func (sr *Reader) Newest(ctx index.Scope) (index.Reader, error) {
	if _, err := sr.Latest(ctx, ids.Namespace); err != nil {
		return nil, err
	}
	return sr.store.Applied(ctx, ids.Namespace), nil
}

// IsCurrent reports whether at is still the timestamp of a subgroup's current state.
func (sr *Reader) IsCurrent(ctx index.Scope, sub ids.Subgroup, at hlc.Timestamp) bool {
	r, err := sr.Latest(ctx, sub)
	return err == nil && index.TimestampOf(r) == at
}

// AsOf returns a subgroup's state at a timestamp. An error that is not about the timestamp also
// fails ctx. Searches of history skip the timestamps that they cannot read, and would otherwise
// return an incomplete result during an outage.
func (sr *Reader) AsOf(ctx index.Scope, sub ids.Subgroup, at hlc.Timestamp) (index.Reader, error) {
	r, err := sr.store.ReadAt(ctx, sub, at)
	switch KindOf(err) {
	case errs.OK, errs.Future, errs.BeforeBeginning, errs.Stale:
	default:
		ctx.Fail(err)
	}
	return r, err
}

// NamespaceAt returns the namespace at a retained timestamp. Errors mention the timestamp.
func (sr *Reader) NamespaceAt(ctx index.Scope, t hlc.Timestamp) (index.Reader, error) {
	r, err := sr.AsOf(ctx, ids.Namespace, t)
	if err != nil {
		return nil, errs.Wrap(KindOf(err), err, "as of %v", t)
	}
	return r, nil
}

// ForRoot is like Latest for the namespace, for the attributes that the kernel needs to walk a path
// through the root. History stays readable without a quorum, but every path into history starts at
// the live root. So after rootTimeout, ForRoot serves the root from local state, which may be out
// of date. The timeout runs once for an outage and not once for each call: later callers wait only
// for the remainder.
func (sr *Reader) ForRoot(ctx index.Scope) (index.Reader, error) { return sr.forRoot(ctx, false) }

// RootState is like ForRoot, with the limits of LeasedInode.
func (sr *Reader) RootState(ctx index.Scope) (index.Reader, error) { return sr.forRoot(ctx, true) }

func (sr *Reader) forRoot(ctx index.Scope, onlyInode bool) (index.Reader, error) {
	if sr.store.CanReadLatest(ids.Namespace) {
		sr.MarkAvailable()
		r, err := sr.rootState(ctx, sr.store.Applied(ctx, ids.Namespace), onlyInode)
		if err != nil {
			return nil, err
		}
		return sr.rememberRoot(r)
	}
	var current index.Reader
	err := ctx.Wait(func(ctx context.Context) (err error) {
		current, err = sr.awaitRoot(ctx, onlyInode)
		return err
	})
	switch last := sr.lastRoot.Load(); {
	case err != nil:
		return nil, err
	case current != nil:
		return index.Bind(ctx, current), nil
	case last != nil && IsRemote(sr.store, ids.Namespace):
		return withRows{sr.store.Applied(ctx, ids.Namespace), *last}, nil
	}
	return sr.rememberRoot(sr.store.Applied(ctx, ids.Namespace))
}

// awaitRoot is the part of ForRoot that waits. It returns no reader if the namespace is unavailable.
func (sr *Reader) awaitRoot(ctx context.Context, onlyInode bool) (r index.Reader, err error) {
	now := sr.store.Scheduler().Now()
	sr.unavailableSince.CompareAndSwap(nil, &now)
	timeout := sr.rootTimeout
	if since := sr.unavailableSince.Load(); since != nil {
		timeout = max(timeout-(now-*since), timeout/100)
	}
	limited, stop := sr.store.Scheduler().WithTimeout(ctx, timeout)
	defer stop()
	if r, err = sr.rootState(index.NewScope(limited), nil, onlyInode); err == nil {
		r, err = sr.rememberRoot(r)
	}
	switch {
	case err == nil:
		sr.MarkAvailable()
		return r, nil
	case ctx.Err() != nil:
		return nil, errs.Wrap(errs.Interrupted, ctx.Err(), "reading the root")
	}
	return nil, nil
}

// rootState is ForRoot or RootState without the timeout. r is as for Settled.
func (sr *Reader) rootState(ctx index.Scope, r index.Reader, onlyInode bool) (index.Reader, error) {
	if onlyInode {
		if leased, _ := sr.LeasedInode(ctx, ListingOf(sr.root), 0); leased != nil {
			return leased, nil
		}
	}
	return sr.Settled(ctx, r, ListingOf(sr.root))
}

// AwaitQueue returns once history has the changes that this mount has queued, or there seems to be no quorum.
func (sr *Reader) AwaitQueue(ctx index.Scope) {
	if !sr.leases.IsDrained() && !sr.QuorumLost() {
		_ = ctx.Wait(func(ctx context.Context) error {
			limited, stop := sr.store.Scheduler().WithTimeout(ctx, sr.rootTimeout)
			defer stop()
			_ = sr.leases.Drain(limited)
			return ctx.Err()
		})
	}
}

// rememberRoot reads the rows by which the kernel checks access to the root: the inode and its ACL.
// It returns a reader that has those rows even if the namespace goes down next.
func (sr *Reader) rememberRoot(r index.Reader) (index.Reader, error) {
	read := func(key []byte) knownRow {
		value, exists := r.Get(key)
		return knownRow{key, bytes.Clone(value), exists}
	}
	rows := []knownRow{read(namespace.InodeKey(sr.root))}
	inode, err := namespace.DecodeInode(rows[0].value)
	if err == nil && inode.XattrBytes != 0 {
		rows = append(rows, read(namespace.XattrKey(sr.root, namespace.ACLAccess)))
	}
	if err != nil || r.Err() != nil {
		return r, r.Err()
	}
	sr.lastRoot.Store(&rows)
	return withRows{r, rows}, nil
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

func (r withRows) Bind(s index.Scope) index.Reader { return withRows{index.Bind(s, r.Reader), r.rows} }

func (r withRows) Get(key []byte) ([]byte, bool) {
	for _, row := range r.rows {
		if bytes.Equal(key, row.key) {
			return row.value, row.exists
		}
	}
	return r.Reader.Get(key)
}

// QuorumLost reports whether the root is being served from local state.
func (sr *Reader) QuorumLost() bool {
	since := sr.unavailableSince.Load()
	return since != nil && sr.store.Scheduler().Now()-*since >= sr.rootTimeout
}

// MarkAvailable records that the current state is readable.
func (sr *Reader) MarkAvailable() {
	if sr.unavailableSince.Load() != nil {
		sr.unavailableSince.Store(nil)
	}
}

// ReadFile fills buf with a file's contents in r, from offset off, and returns the number of bytes.
func (sr *Reader) ReadFile(
	ctx context.Context, r index.Reader, ino ids.Ino, off int64, buf []byte,
) (length int, err error) {
	if IsRemote(sr.store, sr.store.DataShard(ino)) {
		WillWait(ctx)
	}
	err = killable(ctx, func(ctx context.Context) error {
		length, err = sr.store.ReadFile(ctx, r, ino, off, buf)
		return err
	})
	if err != nil {
		return 0, errs.Wrap(KindOf(err), err, "read inode %d at %d", ino, off)
	}
	return length, nil
}

// HasLostRanges reports whether a file in r refers to bytes that were lost with the group of their chunk.
// As after ReadFile, the caller must check that r is still retained.
func (sr *Reader) HasLostRanges(ctx index.Scope, r index.Reader, ino ids.Ino) (bool, error) {
	for off := int64(0); ; {
		lost, next, err := sr.store.MissingRanges(ctx, r, ino, off)
		if err != nil || len(lost) > 0 || next == 0 {
			return len(lost) > 0, err
		}
		off = next
	}
}

// CheckReadable fails unless history still has an inode at a timestamp (retain.Rules.Check). It is
// for commands, and ignores the pins that keep expired history for open files. It also fails if a
// read of ctx has failed.
//
// Call CheckReadable after reading. Garbage collection runs concurrently, and could delete the rows
// between an earlier check and the read.
func (sr *Reader) CheckReadable(ctx index.Scope, ino ids.Ino, at hlc.Timestamp, need retain.Need) error {
	return cmp.Or(RulesAt(ctx, sr.store, at).Check(ino, at, need), ctx.ReadErr())
}

// Readable reports whether CheckReadable succeeds.
func (sr *Reader) Readable(ctx index.Scope, ino ids.Ino, at hlc.Timestamp, need retain.Need) bool {
	return sr.CheckReadable(ctx, ino, at, need) == nil
}

// Overtaken is retain.Rules.Overtaken, for a read of the live filesystem. It is also true if a read
// of ctx has failed.
func (sr *Reader) Overtaken(ctx index.Scope, ino ids.Ino, at hlc.Timestamp) bool {
	return RulesAt(ctx, sr.store, at).Overtaken(ino, at) || ctx.ReadErr() != nil
}

// IsPurged is retain.Rules.Purged, by what this mount knows of the namespace.
func (sr *Reader) IsPurged(ctx index.Scope, ino ids.Ino, at hlc.Timestamp) bool {
	if _, isBackup := sr.store.(Backup); isBackup { // the present of a backup may precede a purge in the same upload
		at = min(at, sr.store.Physical())
	}
	return RulesAt(ctx, sr.store, at).Purged(ino, at)
}

// CatchUp returns once OnApply and Applied reflect every operation on subs that was acknowledged
// before the call. It skips the subgroups whose group is down, and returns the skipped subgroups.
func (sr *Reader) CatchUp(ctx context.Context, subs []ids.Subgroup) (down []ids.Subgroup, err error) {
	var mu sync.Mutex
	err = WaitKillable(ctx, func(ctx context.Context) error {
		down = nil
		return InParallel(sr.store.Scheduler(), len(subs), func(i int) error {
			err := UnlessDown(ctx, sr.store, subs[i], func(ctx index.Scope) error {
				_, err := sr.store.ReadLatest(ctx, subs[i])
				return err
			})
			if errors.Is(err, ErrGroupDown) || err != nil && IsDown(sr.store, subs[i]) {
				mu.Lock()
				defer mu.Unlock()
				down = append(down, subs[i])
				err = nil
			}
			return err
		})
	})
	return down, err
}
