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
	fs := vfstest.NewMount(t)
	h := fs.CreateFile("f", unix.O_RDWR)
	abandons := func(what string, call func()) {
		done := make(chan struct{}, 1)
		go func() {
			call()
			done <- struct{}{}
		}()
		vfstest.Eventually(t, "the killed caller stops waiting for "+what, func() bool { return len(done) > 0 })
	}
	must(t, fs.WriteText(h, 0, "x")) // gets the rights
	vfstest.Wait(fs, fs.Flush(fs.Caller(), h, 0))
	fs.FlushCloses(t.Context())
	fs.Cluster.AlwaysReady.Store(true)
	fs.Cluster.Hold(true)
	fs.Atimes.RecordFileRead(h, new(vfs.Attr))
	go fs.FlushAtimes(t.Context())
	vfstest.Eventually(t, "the atime is in flight", func() bool { return fs.Cluster.Undelivered() > 0 })
	must(t, fs.AtimeMutex().Lock(t.Context()))
	abandons("the access times", func() {
		fs.SetAttr(fs.Signaled(vfstest.KilledUser), h.File, vfs.AttrChange{Atime: contents.Time{Kind: contents.TimeNow}})
	})
	fs.AtimeMutex().Unlock()

	var stuck atomic.Int32
	proceed := make(chan struct{})
	defer close(proceed)
	fs.Cluster.OnSubmit.Store(new(vfstest.SubmitHook(func(_ context.Context, op []byte) error {
		if contents.IsClosed(op) || contents.Begins(op) {
			stuck.Add(1)
			<-proceed
		}
		return nil
	})))
	fs.ReportClosed(h.File.Ino)
	go fs.FlushCloses(t.Context())
	vfstest.Eventually(t, "a report waits for the lane", func() bool { return stuck.Load() == 1 })
	go func() { _ = fs.WriteText(h, 0, "x") }()
	vfstest.Eventually(t, "a write waits for the lane", func() bool { return stuck.Load() == 2 })
	abandons("the outbox", func() {
		fs.Remove(fs.Signaled(vfstest.KilledUser), namespace.Unlink{Parent: ids.RootIno, Name: "other"})
	})
}

// While nothing is in flight, the requests that make a small file announce no wait. They can all be served by
// the goroutine that reads them, and finished in callbacks.
func TestCommonRequestsDoNotWait(t *testing.T) {
	fs := vfstest.NewMount(t)
	fs.Cluster.TakeRights(ids.RootIno)
	op := namespace.Create{Parent: ids.RootIno, Name: "f", Mode: unix.S_IFREG | 0o644}
	must(t, <-vfstest.Then(fs.Create(fs.Caller(), op), true))
	fs.Cluster.Drain()
	h := fs.OpenFile(&vfs.File{Ino: fs.Cluster.InoAt(t, "f")}, unix.O_RDWR)
	must(t, fs.WriteText(h, 0, "text"))
	for _, step := range []func() <-chan error{
		func() <-chan error { return vfstest.Then(fs.Fsync(fs.Caller(), h), true) },
		func() <-chan error {
			return vfstest.Then(fs.SetAttr(fs.Caller(), h.File, vfs.AttrChange{SetMode: true}), true)
		},
		func() <-chan error {
			op := namespace.Rename{OldParent: ids.RootIno, OldName: "f", NewParent: ids.RootIno, NewName: "g"}
			return vfstest.Then(fs.Rename(fs.Caller(), op), true)
		},
		func() <-chan error { return vfstest.Then(fs.Flush(fs.Caller(), h, 0), true) },
	} {
		must(t, <-step())
		fs.Cluster.Drain()
	}
	if got := fs.Text(h); got != "text" || fs.Waits.Load() != 0 {
		t.Errorf("the file has %q after %d waits", got, fs.Waits.Load())
	}
}

// The kernel assumes that the change of a killed caller has failed, so it must be told otherwise, whether
// the caller waited or a callback was to answer it.
func TestUnreportedChangeReachesTheKernel(t *testing.T) {
	fs := vfstest.NewMount(t)
	fs.Cluster.Hold(true)
	mkdir := func(name string) vfs.Pending[namespace.CreateResult] {
		return fs.Create(fs.Caller(), namespace.Create{Parent: ids.RootIno, Name: name, Mode: unix.S_IFDIR})
	}
	waited := mkdir("a")
	if _, err := waited.Wait(fs.Signaled(vfstest.KilledUser)); errs.KindOf(err) != errs.Interrupted {
		t.Fatalf("a killed caller got %v", err)
	}
	vfstest.Then(mkdir("b"), false)
	failed, reported := vfstest.Then(mkdir("b"), false), vfstest.Then(mkdir("c"), true)
	fs.Cluster.Hold(false)
	if err := <-failed; errs.KindOf(err) != errs.Exists || <-reported != nil {
		t.Errorf("creating a name twice: %v", err)
	}
	vfstest.Eventually(t, "the kernel learns of two changes", func() bool { return fs.Kernel.Bypasses.Load() == 2 })
}

// U34: during an outage, a caller that is asked to stop is interrupted unless it has submitted a change.
func TestInterruptionDuringOutage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		fs := vfstest.NewMount(t)
		fs.Cluster.NoReadLease.Store(true)
		fs.Cluster.Hold(true)
		writer, reader := fs.Signaled(vfstest.StoppedUser), fs.Signaled(vfstest.StoppedUser)
		writer.SetInterruptible(true)
		reader.SetInterruptible(true)
		p := fs.Create(writer, namespace.Create{Parent: ids.RootIno, Name: "d", Mode: unix.S_IFDIR})
		fs.Cluster.AwaitHeld(ids.Namespace)
		if _, err := fs.Reads.Latest(reader, ids.Namespace); state.KindOf(err) != errs.Interrupted {
			t.Errorf("a read returned %v", err)
		}
		time.AfterFunc(time.Minute, func() { fs.Cluster.Hold(false) })
		if _, err := p.Wait(writer); err != nil {
			t.Errorf("a submitted change returned %v", err)
		}
	})
}
