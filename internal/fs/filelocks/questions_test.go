package filelocks_test

import (
	"context"
	"testing"

	"golang.org/x/sys/unix"

	"dfs/internal/fs/state"
	"dfs/internal/fs/vfs"
	"dfs/internal/fs/vfs/vfstest"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
	"dfs/namespace/locks"
)

// sentNotes returns the notes that the filesystem sends from now on.
func sentNotes(fs *vfstest.Mount) <-chan locks.LockNote {
	notes := make(chan locks.LockNote, 1000)
	fs.Cluster.OnApply(func(sub ids.Subgroup, origin ids.NodeID, at hlc.Timestamp, encoded []byte) {
		fs.OnApply(sub, origin, at, encoded)
		if sub == ids.Namespace && origin == vfstest.Self && locks.IsLockNote(encoded) {
			op, _ := namespace.Decode(encoded)
			notes <- op.(locks.LockNote)
		}
	})
	return notes
}

func receiveNote(fs *vfstest.Mount, kind locks.NoteKind, from ids.NodeID, h *vfs.Handle, ticket uint64) {
	note := locks.LockNote{Kind: kind, Ino: h.File.Ino, From: from, To: vfstest.Self, Ticket: ticket}
	fs.Cluster.MustFrom(from, ids.Namespace, note.Encode())
}

// U10: a holder says that it is busy until the RELEASE has come and its unlock has been delivered.
func TestHolderSettlesBeforeAnswer(t *testing.T) {
	fs := vfstest.NewMount(t)
	h := fs.CreateFile("f", unix.O_RDWR)
	notes := sentNotes(fs)
	must(t, fs.Locks.TryLock(fs.Caller(), lockOf(h, 5)))
	outcome := make(chan error, 2)
	fs.Kernel.OnAwaitReleases = func(context.Context) error {
		err := <-outcome
		if err == nil {
			fs.CloseFile(h)
		}
		return err
	}
	outcome <- context.DeadlineExceeded
	outcome <- nil
	for released, want := range []locks.NoteKind{locks.NoteBusy, locks.NoteSettled} {
		receiveNote(fs, locks.NoteQuestion, vfstest.Other, h, 7)
		if got := <-notes; got.Kind != want || got.Ticket != 7 || len(holders(fs, h)) != 1-released {
			t.Fatalf("the answer is %+v, and the holders are %v", got, holders(fs, h))
		}
	}
}

// U10: an asker repeats its question until the holder itself has settled the file.
func TestAskerWaitsForHolder(t *testing.T) {
	fs := vfstest.NewMount(t)
	h := fs.CreateFile("f", unix.O_RDWR)
	unlock := lockRemotely(fs, h)
	notes := sentNotes(fs)
	result := make(chan error, 1)
	go func() { result <- fs.Locks.TryLock(fs.Caller(), lockOf(h, 5)) }()
	ticket := (<-notes).Ticket
	receiveNote(fs, locks.NoteSettled, vfstest.Other+1, h, ticket)
	receiveNote(fs, locks.NoteSettled, vfstest.Other, h, ticket+1)
	receiveNote(fs, locks.NoteBusy, vfstest.Other, h, ticket)
	select {
	case err := <-result:
		t.Fatalf("the request has ended without the holder's answer: %v", err)
	case <-notes:
	}
	unlock()
	receiveNote(fs, locks.NoteSettled, vfstest.Other, h, ticket)
	must(t, <-result)
}

// U10, U19: a holder that does not answer keeps its lock, and delays neither a pause nor a second request.
func TestDeadHolderDelaysOnce(t *testing.T) {
	t.Parallel()
	fs := vfstest.NewMount(t)
	h := fs.CreateFile("f", unix.O_RDWR)
	lockRemotely(fs, h)
	notes := sentNotes(fs)
	fs.Pause.Set(true)
	if err := fs.Locks.TryLock(fs.Caller(), lockOf(h, 5)); err != state.ErrPostponed {
		t.Errorf("during a pause: %v", err)
	}
	fs.Pause.Set(false)
	for _, repeats := range []bool{true, false} {
		before := len(notes)
		err := fs.Locks.TryLock(fs.Caller(), lockOf(h, 5))
		if asked := len(notes) - before; err != errs.WouldBlock || asked > 1 != repeats {
			t.Errorf("%v after %d questions", err, asked)
		}
	}
}

// U10: a file that gets the owner ID of a closed one does not inherit the locks that are still to be released.
func TestReusedOwnerInheritsNoLock(t *testing.T) {
	fs := vfstest.NewMount(t)
	closed := fs.CreateFile("f", unix.O_RDWR)
	must(t, fs.Locks.TryLock(fs.Caller(), lockOf(closed, 5)))
	fs.Kernel.OnAwaitReleases = func(context.Context) error {
		fs.CloseFile(closed)
		return nil
	}
	req := lockOf(fs.OpenFile(closed.File, unix.O_RDWR), 5)
	req.End = 9
	must(t, fs.Locks.TryLock(fs.Caller(), req))
	if locks := locks.Held(fs.Cluster.Rows(ids.Namespace), closed.File.Ino); len(locks) != 1 || locks[0].End != 9 {
		t.Errorf("the locks are %+v", locks)
	}
}
