package backupfs

import (
	"cmp"
	"context"
	"sync"

	"dfs/internal/backup/archive"
	"dfs/internal/fs/state"
	"dfs/internal/index"
	"dfs/internal/leaf/dataformat"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
	"dfs/namespace/retain"
)

// local runs the state machine of the namespace for the operations that even a read-only mount
// needs. For example, SQLite locks a database that it only reads, and would fail if the lock were
// refused. The tables that those operations change (namespace.IsMountKey) are in memory, and hide
// the same tables of the backup.
type local struct {
	names overlay
	at    hlc.Timestamp // the timestamp of all operations, so that the rows gather no history

	mu      sync.Mutex // serializes operations
	x       *index.Index
	applied func(sub ids.Subgroup, origin ids.NodeID, at hlc.Timestamp, op []byte)
}

// newLocal returns the local state over a namespace at a timestamp. snapshots must have the oldest first.
func newLocal(backup index.Reader, at hlc.Timestamp, snapshots []archive.Snapshot) (*local, error) {
	x := index.New(index.NewMem(), index.Config{CacheBytes: -1})
	tx := x.Begin()
	for _, s := range uniquelyNamed(snapshots) {
		namespace.PutSnapshot(tx.Writer(ids.Namespace, at), s)
	}
	return &local{names: overlay{backup, x.At(ids.Namespace, hlc.Latest)}, at: at, x: x}, tx.Commit()
}

// uniquelyNamed returns the entries of the @snapshots directories. A backup also has the deleted
// snapshots, so names can collide: a rotation gives the name "daily" to one snapshot after another.
// The snapshot that had the name last keeps it, and the others get their time as a suffix.
func uniquelyNamed(snapshots []archive.Snapshot) (entries []retain.SnapshotInfo) {
	type entry struct {
		dir  ids.Ino
		name string
	}
	until := func(s archive.Snapshot) hlc.Timestamp { return cmp.Or(s.Deleted, hlc.Latest) }
	owners := map[entry]archive.Snapshot{}
	for _, s := range snapshots {
		owner, taken := owners[entry{s.Dir, s.Name}]
		if !taken || until(owner) <= until(s) {
			owners[entry{s.Dir, s.Name}] = s
		}
	}
	for _, s := range snapshots {
		name := s.Name
		if owners[entry{s.Dir, name}].At != s.At {
			name = s.UniqueName()
		}
		entries = append(entries, retain.SnapshotInfo{Dir: s.Dir, Name: name, At: s.At, Attr: s.Attr})
	}
	return entries
}

func (l *local) OnApply(fn func(sub ids.Subgroup, origin ids.NodeID, at hlc.Timestamp, op []byte)) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.applied = fn
}

// Submit applies an operation at once.
func (l *local) Submit(_ context.Context, sub ids.Subgroup, op []byte, opts state.SubmitOptions) (state.Call, error) {
	if opts.NoWait { // the operation may have to read rows from the backup
		return nil, errs.Busy
	}
	if sub != ids.Namespace || namespace.TakesAuthor(op) {
		return nil, errs.New(errs.ReadOnly, "a backup is read-only")
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	tx := l.x.Begin()
	w := tx.Writer(sub, l.at)
	kind, body := namespace.Apply(dataformat.Current, overlayWriter{overlay{l.names.backup, w}, writer{w}}, l.at, op)
	if err := tx.Commit(); err != nil {
		return nil, err
	}
	if kind == errs.OK && l.applied != nil {
		l.applied(sub, self, l.at, op)
	}
	return done{Kind: kind, Body: body, Timestamp: l.at}, nil
}

// done is a state.Call that has its result.
type done state.Result

func (done) Ready() bool                                  { return true }
func (done) Then(fn func())                               { fn() }
func (d done) Wait(context.Context) (state.Result, error) { return state.Result(d), nil }

// An overlay is an index.Reader of the namespace that takes each table either from the backup or
// from the local rows. The first key of a range selects the source, so a range must lie within one
// table.
type overlay struct{ backup, local index.Reader }

func (o overlay) holder(key []byte) index.Reader {
	if namespace.IsMountKey(key) {
		return o.local
	}
	return o.backup
}

func (o overlay) Timestamp() hlc.Timestamp      { return index.TimestampOf(o.backup) }
func (o overlay) Err() error                    { return o.backup.Err() }
func (o overlay) Get(key []byte) ([]byte, bool) { return o.holder(key).Get(key) }

func (o overlay) Scan(from, to []byte, fn func(key, value []byte) bool) {
	o.holder(from).Scan(from, to, fn)
}

func (o overlay) Last(from, to []byte) (key, value []byte, ok bool) {
	return o.holder(from).Last(from, to)
}

// An overlayWriter reads through the overlay, and writes the local rows. index.Writer has methods
// for reading too. The type writer embeds them one level deeper, so that Go selects the methods of
// the overlay.
type overlayWriter struct {
	overlay
	writer
}

type writer struct{ index.Writer }
