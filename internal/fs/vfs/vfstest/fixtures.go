package vfstest

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"dfs/internal/fs/contents"
	"dfs/internal/fs/fsmachine"
	"dfs/internal/fs/state"
	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/retention"
	"dfs/namespace"
	"dfs/namespace/locks"
	"dfs/namespace/retain"
)

// LoseEmptyFiles makes the files lost that have never been written, up to the one with the path last.
func (s *Store) LoseEmptyFiles(t testing.TB, last string) {
	upTo := s.InoAt(t, last)
	s.Declare(func(w index.Writer, at hlc.Timestamp) { contents.DeclareLoss(w, at-1, at, upTo) })
}

// Declare applies fn to each data shard of a Store that is not remote, and returns the timestamp of
// the change.
func (s *Store) Declare(fn func(index.Writer, hlc.Timestamp)) (declared hlc.Timestamp) {
	s.edit(ids.Namespace, func(tx *index.Tx, at hlc.Timestamp) {
		for _, sub := range state.DataShards(s) {
			fn(tx.Writer(sub, at), at)
		}
		declared = at
	})
	return declared
}

// Orphan creates, writes and unlinks a file directly in the store.
func (s *Store) Orphan(t testing.TB, name string) ids.Ino {
	t.Helper()
	res := s.Must(ids.Namespace, namespace.Create{Parent: ids.RootIno, Name: name, Mode: unix.S_IFREG | 0o644}.Encode())
	made, err := namespace.DecodeCreateResult(res.Body)
	if err != nil {
		t.Fatal(err)
	}
	s.Must(s.DataShard(made.Ino), contents.Write{Ino: made.Ino}.Encode(), []byte("contents"))
	s.Must(ids.Namespace, namespace.Unlink{Parent: ids.RootIno, Name: name}.Encode())
	return made.Ino
}

// HasContents reports whether a data shard has a record of a file.
func (s *Store) HasContents(ino ids.Ino) bool {
	_, ok := contents.Stat(s.Rows(s.DataShard(ino)), ino)
	return ok
}

// Text returns the newest contents of a file, past all hooks.
func (s *Store) Text(ino ids.Ino) string {
	sub := s.DataShard(ino)
	attr, _ := contents.Stat(s.Rows(sub), ino)
	buf := make([]byte, attr.Size)
	n, err := contents.Read(s.Rows(sub), ino, 0, buf, func(ranges []contents.DataRange) error {
		return s.replica(sub).Engine.Data().ReadRanges(context.Background(), ranges)
	})
	s.check(err)
	return string(buf[:n])
}

// IsStriped reports whether a file has a remote extent.
func (s *Store) IsStriped(ino ids.Ino) (striped bool) {
	contents.RemoteRanges(s.Rows(s.DataShard(ino)), ino, func(contents.ChunkRange) bool {
		striped = true
		return false
	})
	return striped
}

// InoAt returns the inode number at a path from the root of the filesystem.
func (s *Store) InoAt(t testing.TB, path string) ids.Ino {
	t.Helper()
	ino := ids.RootIno
	for name := range strings.SplitSeq(path, "/") {
		var err error
		ino, _, err = namespace.Lookup(s.Rows(ids.Namespace), ino, name)
		if err != nil {
			t.Fatal(err)
		}
	}
	return ino
}

// TruncateRemotely sets the size of a file as another node.
func (s *Store) TruncateRemotely(ino ids.Ino, size int64) {
	s.MustFrom(Other, s.DataShard(ino), contents.Truncate{Ino: ino, Size: size}.Encode())
}

// ExpireHistory stops retaining all history except snapshots.
func (s *Store) ExpireHistory() {
	s.Must(ids.Namespace, retain.SetPolicy{Policy: retention.Policy{All: 1}}.Encode())
	s.Must(ids.Namespace, retain.Thin{Now: hlc.Latest}.Encode())
}

// SetScopes narrows the snapshots of directories to their trees, as the leader would.
func (s *Store) SetScopes(t testing.TB) {
	for _, h := range retain.Holds(s.Rows(ids.Namespace)) {
		if !h.NeedsScope(s.Rows(ids.Namespace)) {
			continue
		}
		ops, err := namespace.PlanScope(s.Index(ids.Namespace).At(ids.Namespace, h.At), h, t.Context().Err)
		if err != nil {
			t.Fatal(err)
		}
		for _, op := range ops {
			s.Must(ids.Namespace, op.Encode())
		}
	}
}

// GC deletes the index rows that are neither retained nor pinned.
func (s *Store) GC() {
	for sub := range s.subgroups() {
		s.edit(sub, func(tx *index.Tx, _ hlc.Timestamp) {
			visible := fsmachine.Machine{}.Visible(s.Index(sub), s.Rows(ids.Namespace))
			rows, _ := s.Index(sub).Sweep(sub, func(v index.Version) bool { return visible(sub, v) }).Next(1 << 20)
			tx.DeleteRows(rows)
		})
	}
}

// Mark returns a timestamp later than all operations so far.
func (s *Store) Mark() hlc.Timestamp { return s.Must(ids.Namespace, locks.NoOp()).Timestamp }

// Trim discards the history before a timestamp, for one name in the root.
func (s *Store) Trim(name string, before hlc.Timestamp) {
	ino, _, _ := namespace.Lookup(s.Rows(ids.Namespace), ids.RootIno, name)
	h := retain.InodeHorizon{Ino: ino, Horizon: namespace.NextHorizon(s.Index(ids.Namespace), ino, before)}
	s.Must(ids.Namespace, retain.Trim{Cutoff: before, Inodes: []retain.InodeHorizon{h}}.Encode())
}

// QueuedWrites formats the undelivered writes with their lengths, as in "Write(5) Append(7)".
func (s *Store) QueuedWrites() string {
	var words []string
	for _, c := range s.Queued() {
		if op, err := contents.Decode(c.Op); err == nil && c.DataBytes > 0 {
			words = append(words, fmt.Sprintf("%s(%d)", strings.TrimPrefix(fmt.Sprintf("%T", op), "contents."),
				c.DataBytes))
		}
	}
	return strings.Join(words, " ")
}

// FailWrites makes writes and appends fail with k at delivery, after write(2) has returned.
func (s *Store) FailWrites(k errs.Kind) {
	s.FailWith(func(sub ids.Subgroup, op []byte) errs.Kind {
		if o, err := contents.Decode(op); sub != ids.Namespace && err == nil {
			switch o.(type) {
			case contents.Write, contents.Append:
				return k
			}
		}
		return errs.OK
	})
}

// Orphans returns the unlinked inodes that have not been reaped yet.
func (s *Store) Orphans() []ids.Ino {
	var all []ids.Ino
	r, err := s.replica(ids.Namespace).Engine.ReadLatest(context.Background(), ids.Namespace)
	s.check(err)
	namespace.Orphans(r, 0, func(ino ids.Ino, _ namespace.Orphan) bool {
		all = append(all, ino)
		return true
	})
	return all
}

// HasQueued reports whether a Create or Unlink of name awaits delivery.
func (s *Store) HasQueued(name string) bool {
	return slices.ContainsFunc(s.Queued(), func(c Submission) bool {
		o, err := namespace.Decode(c.Op)
		if c.Sub != ids.Namespace || err != nil {
			return false
		}
		made, _ := o.(namespace.Create)
		removed, _ := o.(namespace.Unlink)
		return made.Name == name || removed.Name == name
	})
}
