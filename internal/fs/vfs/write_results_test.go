package vfs_test

import (
	"testing"
	"testing/synctest"
	"time"

	"golang.org/x/sys/unix"

	"dfs/internal/fs/vfs"
	"dfs/internal/fs/vfs/vfstest"
	"dfs/internal/leaf/errs"
)

// U7: each write that waits gets its own error, whoever else uses the handle meanwhile.
func TestWaitingWritesGetTheirOwnErrors(t *testing.T) {
	const writers = 3
	for _, isSync := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			t.Cleanup(func() { time.Sleep(time.Minute) }) // as in twoMounts
			fs := vfstest.NewMount(t)
			h := fs.CreateFile("f", unix.O_RDWR)
			fs.Cluster.LowOnSpace.Store(!isSync)
			fs.Cluster.FailWrites(errs.NoSpace)
			fs.Cluster.Hold(true)
			results := make(chan error, writers)
			for i := range writers {
				w := vfs.Write{Handle: h, Off: int64(i * len(large)), Data: []byte(large), Sync: isSync}
				go func() { results <- fs.Write(fs.Caller(), w, nil) }()
				synctest.Wait()
			}
			closed := vfstest.Then(fs.Flush(fs.Caller(), h, 1), true) // by a child that has inherited the descriptor
			fs.Cluster.Hold(false)
			for range writers {
				if err := <-results; errs.KindOf(err) != errs.NoSpace {
					t.Errorf("O_SYNC %v: a write that the group has refused returns %v", isSync, err)
				}
			}
			<-closed
		})
	}
}

// While the disks fill up gradually, a download gets the error of its own write, and can repeat that write.
func TestNoWriteIsLostWhileSpaceIsScarce(t *testing.T) {
	fs := vfstest.NewMount(t)
	h := fs.CreateFile("f", unix.O_RDWR|unix.O_APPEND)
	fs.Cluster.LowOnSpace.Store(true)
	fs.Cluster.FailWrites(errs.NoSpace)
	if err := fs.WriteText(h, 0, large); errs.KindOf(err) != errs.NoSpace {
		t.Errorf("the write that fails returns %v", err)
	}
	fs.Cluster.FailWrites(errs.OK)
	must(t, fs.WriteText(h, 0, large))
	synced := fs.Fsync(fs.Caller(), h)
	if _, err := synced.Wait(fs.Caller()); err != nil {
		t.Errorf("the sync of the complete file returns %v", err)
	}

	fs.Cluster.Hold(true)
	must(t, fs.WriteText(h, int64(len(large)), "a line of a log does not wait"))
	fs.Cluster.Hold(false)
}

// A full group may refuse even a write whose data goes to another group. A logger must keep its descriptor.
func TestNoWriteIsLostWhileItsGroupIsFull(t *testing.T) {
	fs := vfstest.NewMountOn(t, vfstest.New(t, vfstest.Config{Remote: true, Striped: true}))
	h := fs.CreateFile("f", unix.O_RDWR|unix.O_APPEND)
	fs.Cluster.FillDiskOf(fs.Cluster.DataShard(h.File.Ino))
	fs.Cluster.FailWrites(errs.NoSpace)
	if err := fs.WriteText(h, 0, "refused"); errs.KindOf(err) != errs.NoSpace {
		t.Errorf("the write that fails returns %v", err)
	}
	fs.Cluster.FailWrites(errs.OK)
	must(t, fs.WriteText(h, 0, "line"))
	if got := fs.Text(h); got != "line" {
		t.Errorf("the file has %q", got)
	}
}
