package vfs_test

import (
	"context"
	"testing"

	"golang.org/x/sys/unix"

	"dfs/internal/fs/vfs"
	"dfs/internal/fs/vfs/vfstest"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
	"dfs/namespace/locks"
)

// sentNotes returns the notes that the filesystem sends from now on.
func (fs *testFS) sentNotes() <-chan locks.LockNote {
	notes := make(chan locks.LockNote, 1000)
	fs.store.OnApply(func(sub ids.Subgroup, origin ids.NodeID, at hlc.Timestamp, encoded []byte) {
		fs.OnApply(sub, origin, at, encoded)
		if sub == ids.Namespace && origin == vfstest.Self && locks.IsLockNote(encoded) {
			op, _ := namespace.Decode(encoded)
			notes <- op.(locks.LockNote)
		}
	})
	return notes
}

func (fs *testFS) receiveNote(kind locks.NoteKind, from ids.NodeID, h *vfs.Handle, ticket uint64) {
	note := locks.LockNote{Kind: kind, Ino: h.File.Ino, From: from, To: vfstest.Self, Ticket: ticket}
	fs.store.MustFrom(from, ids.Namespace, note.Encode())
}

// U10: a holder says that it is busy until the RELEASE has come and its unlock has been delivered.
func TestHolderSettlesBeforeAnswer(t *testing.T) {
	fs := newFS(t)
	h := fs.create("f", unix.O_RDWR)
	notes := fs.sentNotes()
	must(t, fs.TryLock(fs.caller(), lockOf(h, 5)))
	outcome := make(chan error, 2)
	fs.kernel.OnAwaitReleases = func(context.Context) error {
		err := <-outcome
		if err == nil {
			fs.release(h)
		}
		return err
	}
	outcome <- context.DeadlineExceeded
	outcome <- nil
	for released, want := range []locks.NoteKind{locks.NoteBusy, locks.NoteSettled} {
		fs.receiveNote(locks.NoteQuestion, vfstest.Other, h, 7)
		if got := <-notes; got.Kind != want || got.Ticket != 7 || len(fs.holders(h)) != 1-released {
			t.Fatalf("the answer is %+v, and the holders are %v", got, fs.holders(h))
		}
	}
}

// U10: an asker repeats its question until the holder itself has settled the file.
func TestAskerWaitsForHolder(t *testing.T) {
	fs := newFS(t)
	h := fs.create("f", unix.O_RDWR)
	unlock := fs.lockRemotely(h)
	notes := fs.sentNotes()
	result := make(chan error, 1)
	go func() { result <- fs.TryLock(fs.caller(), lockOf(h, 5)) }()
	ticket := (<-notes).Ticket
	fs.receiveNote(locks.NoteSettled, vfstest.Other+1, h, ticket)
	fs.receiveNote(locks.NoteSettled, vfstest.Other, h, ticket+1)
	fs.receiveNote(locks.NoteBusy, vfstest.Other, h, ticket)
	select {
	case err := <-result:
		t.Fatalf("the request has ended without the holder's answer: %v", err)
	case <-notes:
	}
	unlock()
	fs.receiveNote(locks.NoteSettled, vfstest.Other, h, ticket)
	must(t, <-result)
}

// U10, U19: a holder that does not answer keeps its lock, and delays neither a pause nor a second request.
func TestDeadHolderDelaysOnce(t *testing.T) {
	t.Parallel()
	fs := newFS(t)
	h := fs.create("f", unix.O_RDWR)
	fs.lockRemotely(h)
	notes := fs.sentNotes()
	fs.SetPaused(true)
	if err := fs.TryLock(fs.caller(), lockOf(h, 5)); err != vfs.ErrPostponed {
		t.Errorf("during a pause: %v", err)
	}
	fs.SetPaused(false)
	for _, repeats := range []bool{true, false} {
		before := len(notes)
		err := fs.TryLock(fs.caller(), lockOf(h, 5))
		if asked := len(notes) - before; err != errs.WouldBlock || asked > 1 != repeats {
			t.Errorf("%v after %d questions", err, asked)
		}
	}
}

// U10: a file that gets the owner ID of a closed one does not inherit the locks that are still to be released.
func TestReusedOwnerInheritsNoLock(t *testing.T) {
	fs := newFS(t)
	closed := fs.create("f", unix.O_RDWR)
	must(t, fs.TryLock(fs.caller(), lockOf(closed, 5)))
	fs.kernel.OnAwaitReleases = func(context.Context) error {
		fs.release(closed)
		return nil
	}
	req := lockOf(fs.open(closed.File, unix.O_RDWR), 5)
	req.End = 9
	must(t, fs.TryLock(fs.caller(), req))
	if locks := locks.Held(fs.store.Rows(ids.Namespace), closed.File.Ino); len(locks) != 1 || locks[0].End != 9 {
		t.Errorf("the locks are %+v", locks)
	}
}
