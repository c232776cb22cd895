package vfs_test

import (
	"context"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"golang.org/x/sys/unix"

	"dfs/internal/fs/contents"
	"dfs/internal/fs/state"
	"dfs/internal/fs/vfs"
	"dfs/internal/fs/vfs/vfstest"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
)

// A killed caller does not wait for another call that is waiting for the Store.
func TestKilledCallerAbandonsWait(t *testing.T) {
	fs := newFS(t)
	h := fs.create("f", unix.O_RDWR)
	abandons := func(what string, call func()) {
		done := make(chan struct{}, 1)
		go func() {
			call()
			done <- struct{}{}
		}()
		eventually(t, "the killed caller stops waiting for "+what, func() bool { return len(done) > 0 })
	}
	must(t, fs.write(h, 0, "x")) // gets the rights
	wait(fs, fs.Flush(fs.caller(), h, 0))
	fs.FlushCloses(t.Context())
	fs.store.AlwaysReady.Store(true)
	fs.store.Hold(true)
	fs.Atimes.RecordFileRead(h, new(vfs.Attr))
	go fs.FlushAtimes(t.Context())
	eventually(t, "the atime is in flight", func() bool { return fs.store.Undelivered() > 0 })
	must(t, fs.AtimeMutex().Lock(t.Context()))
	abandons("the access times", func() {
		fs.SetAttr(fs.signaled(killedUser), h.File, vfs.AttrChange{Atime: contents.Time{Kind: contents.TimeNow}})
	})
	fs.AtimeMutex().Unlock()

	var stuck atomic.Int32
	proceed := make(chan struct{})
	defer close(proceed)
	fs.store.OnSubmit.Store(new(vfstest.SubmitHook(func(_ context.Context, op []byte) error {
		if contents.IsClosed(op) || contents.Begins(op) {
			stuck.Add(1)
			<-proceed
		}
		return nil
	})))
	fs.ReportClosed(h.File.Ino)
	go fs.FlushCloses(t.Context())
	eventually(t, "a report waits for the lane", func() bool { return stuck.Load() == 1 })
	go func() { _ = fs.write(h, 0, "x") }()
	eventually(t, "a write waits for the lane", func() bool { return stuck.Load() == 2 })
	abandons("the outbox", func() { fs.Remove(fs.signaled(killedUser), namespace.Unlink{Parent: ids.RootIno, Name: "other"}) })
}

// While nothing is in flight, the requests that make a small file announce no wait. They can all be served by
// the goroutine that reads them, and finished in callbacks.
func TestCommonRequestsDoNotWait(t *testing.T) {
	fs := newFS(t)
	fs.store.TakeRights(ids.RootIno)
	op := namespace.Create{Parent: ids.RootIno, Name: "f", Mode: unix.S_IFREG | 0o644}
	must(t, <-then(fs.Create(fs.caller(), op), true))
	fs.store.Drain()
	h := fs.open(&vfs.File{Ino: fs.store.InoAt(t, "f")}, unix.O_RDWR)
	must(t, fs.write(h, 0, "text"))
	for _, step := range []func() <-chan error{
		func() <-chan error { return then(fs.Fsync(fs.caller(), h), true) },
		func() <-chan error { return then(fs.SetAttr(fs.caller(), h.File, vfs.AttrChange{SetMode: true}), true) },
		func() <-chan error {
			op := namespace.Rename{OldParent: ids.RootIno, OldName: "f", NewParent: ids.RootIno, NewName: "g"}
			return then(fs.Rename(fs.caller(), op), true)
		},
		func() <-chan error { return then(fs.Flush(fs.caller(), h, 0), true) },
	} {
		must(t, <-step())
		fs.store.Drain()
	}
	if got := fs.contents(h); got != "text" || fs.waits.Load() != 0 {
		t.Errorf("the file has %q after %d waits", got, fs.waits.Load())
	}
}

// The kernel assumes that the change of a killed caller has failed, so it must be told otherwise, whether
// the caller waited or a callback was to answer it.
func TestUnreportedChangeReachesTheKernel(t *testing.T) {
	fs := newFS(t)
	fs.store.Hold(true)
	mkdir := func(name string) vfs.Pending[namespace.CreateResult] {
		return fs.Create(fs.caller(), namespace.Create{Parent: ids.RootIno, Name: name, Mode: unix.S_IFDIR})
	}
	waited := mkdir("a")
	if _, err := waited.Wait(fs.signaled(killedUser)); errs.KindOf(err) != errs.Interrupted {
		t.Fatalf("a killed caller got %v", err)
	}
	then(mkdir("b"), false)
	failed, reported := then(mkdir("b"), false), then(mkdir("c"), true)
	fs.store.Hold(false)
	if err := <-failed; errs.KindOf(err) != errs.Exists || <-reported != nil {
		t.Errorf("creating a name twice: %v", err)
	}
	eventually(t, "the kernel learns of two changes", func() bool { return fs.kernel.Bypasses.Load() == 2 })
}

// U34: during an outage, a caller that is asked to stop is interrupted unless it has submitted a change.
func TestInterruptionDuringOutage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		fs := newFS(t)
		fs.store.NoReadLease.Store(true)
		fs.store.Hold(true)
		writer, reader := fs.signaled(stoppedUser), fs.signaled(stoppedUser)
		writer.SetInterruptible(true)
		reader.SetInterruptible(true)
		p := fs.Create(writer, namespace.Create{Parent: ids.RootIno, Name: "d", Mode: unix.S_IFDIR})
		fs.store.AwaitHeld(ids.Namespace)
		if _, err := fs.Reads.Latest(reader, ids.Namespace); state.KindOf(err) != errs.Interrupted {
			t.Errorf("a read returned %v", err)
		}
		time.AfterFunc(time.Minute, func() { fs.store.Hold(false) })
		if _, err := p.Wait(writer); err != nil {
			t.Errorf("a submitted change returned %v", err)
		}
	})
}
