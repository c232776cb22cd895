package filelocks

import (
	"context"
	"maps"
	"slices"
	"sync"

	"dfs/internal/fs/state"
	"dfs/internal/leaf/ids"
	"dfs/namespace/locks"
)

// A Set holds write locks on whole files, for a command that changes files without opening
// them. fcntl(2) and flock(2) locks do not conflict with each other, so the set takes one lock of
// each kind on a file. A Set is safe for concurrent use.
type Set struct {
	table *Table
	owner locks.Owner
	pid   uint32

	mu    sync.Mutex
	files map[ids.Ino]bool // the files with a request; true if both locks were granted
}

// NewSet returns an empty set. F_GETLK reports pid as the holder of its locks. The caller must call Close.
func (t *Table) NewSet(pid uint32) *Set {
	owner := t.lockOwner(t.store.Scheduler().Random())
	return &Set{table: t, owner: owner, pid: pid, files: map[ids.Ino]bool{}}
}

// TryLock locks a file, or returns a lock that conflicts. It does not wait for the holder.
//
// Unlike Table.TryLock, TryLock does not confirm a conflict with the holder's mount, so the lock may belong to
// a file that has just been closed. That is safe: confirm only turns a refusal into a grant, and a command
// that is refused leaves the file alone. The caller should repeat TryLock for a moment before it gives up.
// Nor could a command handle the ErrPostponed that confirm returns while the mount pauses.
func (s *Set) TryLock(ctx context.Context, ino ids.Ino) (holder *locks.Lock, _ error) {
	if err := s.table.awaitReady(ctx); err != nil {
		return nil, err
	}
	s.set(ino, false) // a request that fails may still take effect
	for _, flock := range []bool{false, true} {
		lock := locks.Lock{Owner: s.owner, Flock: flock, Exclusive: true, End: locks.MaxEnd, PID: s.pid}
		if res, err := s.table.requestLock(ctx, locks.SetLock{Ino: ino, Lock: lock}); err != nil {
			return nil, err
		} else if !res.Granted {
			return &res.Holder, nil
		}
	}
	s.set(ino, true)
	return nil, nil
}

func (s *Set) set(ino ids.Ino, granted bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.files[ino] = granted
}

// Has reports whether a file is locked by the set.
func (s *Set) Has(ino ids.Ino) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.files[ino]
}

// Owns reports whether a lock belongs to the set.
func (s *Set) Owns(l locks.Lock) bool { return l.Owner == s.owner }

// Unlock releases the locks on some files, and waits until the release is delivered. After an error
// the files stay in the set, so that Close tries again.
func (s *Set) Unlock(ctx context.Context, inos []ids.Ino) (err error) {
	var last state.Call
	for _, ino := range inos {
		s.set(ino, false)
		if last, err = s.table.submitUnlock(ctx, ino, s.owner); err != nil {
			return err
		}
	}
	if last != nil {
		if _, err := last.Wait(ctx); err != nil {
			return err
		}
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, ino := range inos {
		delete(s.files, ino)
	}
	return nil
}

// Close releases all locks. If the release fails or ctx ends first, Close keeps trying in the
// background. No other call may be in progress.
func (s *Set) Close(ctx context.Context) {
	t := s.table
	inos := slices.Sorted(maps.Keys(s.files))
	if s.Unlock(ctx, inos) != nil {
		t.cfg.Tasks.Start(func() { t.retry(t.ctx, func() error { return s.Unlock(t.ctx, inos) }) })
	}
}
