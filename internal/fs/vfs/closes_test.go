package vfs_test

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"golang.org/x/sys/unix"

	"dfs/internal/fs/contents"
	"dfs/internal/fs/vfs/vfstest"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/tasks"
	"dfs/namespace"
)

// delayReports keeps each report of a close from being submitted until proceed is closed.
func delayReports(store *vfstest.Store, proceed chan struct{}) {
	store.OnSubmit.Store(new(vfstest.SubmitHook(func(ctx context.Context, op []byte) error {
		if !contents.IsClosed(op) {
			return nil
		}
		select {
		case <-proceed:
			return nil
		case <-ctx.Done():
			return tasks.Interrupted(ctx)
		}
	})))
}

// removeF has the calls that take the name f from a file.
var removeF = map[string]func(*vfstest.Mount) <-chan error{
	"rename": func(fs *vfstest.Mount) <-chan error {
		op := namespace.Rename{OldParent: ids.RootIno, OldName: "f", NewParent: ids.RootIno, NewName: "g"}
		return vfstest.Then(fs.Rename(fs.Caller(), op), true)
	},
	"unlink": func(fs *vfstest.Mount) <-chan error {
		return vfstest.Then(fs.Remove(fs.Caller(), namespace.Unlink{Parent: ids.RootIno, Name: "f"}), true)
	},
}

// A watcher must see the close of a file under its old name, even if another flush has already taken
// the report and has yet to submit it.
func TestRemovalFollowsReportInFlight(t *testing.T) {
	for name, remove := range removeF {
		synctest.Test(t, func(t *testing.T) {
			t.Cleanup(func() { time.Sleep(time.Minute) }) // as in twoMounts
			fs := vfstest.NewMount(t)
			h := fs.CreateFile("f", unix.O_WRONLY)
			must(t, fs.WriteText(h, 0, "text"))
			fs.CloseFile(h)
			proceed := make(chan struct{})
			delayReports(fs.Cluster, proceed)
			go fs.FlushCloses(t.Context())
			synctest.Wait()
			result := make(chan error, 1)
			go func() { result <- <-remove(fs) }()
			time.Sleep(time.Second)
			if _, _, err := namespace.Lookup(fs.Cluster.Rows(ids.Namespace), ids.RootIno, "f"); err != nil {
				t.Errorf("the %s has overtaken the report", name)
			}
			close(proceed)
			must(t, <-result)
		})
	}
}

// A removal waits for a report in flight only until the group of the closed file is down.
func TestRemovalPassesReportToDownGroup(t *testing.T) {
	for _, remove := range removeF {
		synctest.Test(t, func(t *testing.T) {
			t.Cleanup(func() { time.Sleep(time.Minute) }) // as in twoMounts
			fs := vfstest.NewMountOn(t, vfstest.New(t, vfstest.Config{Remote: true}))
			fs.Cluster.Run(t, "mkdir d; write d/closed text; symlink f target")
			fs.ReportClosed(fs.Cluster.InoAt(t, "d/closed"))
			delayReports(fs.Cluster, nil)
			go fs.FlushCloses(t.Context())
			synctest.Wait()
			fs.Cluster.TakeDown(t, "d/closed")
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			defer cancel()
			result := make(chan error, 1)
			go func() { result <- <-remove(fs) }()
			select {
			case err := <-result:
				must(t, err)
			case <-ctx.Done():
				t.Error("the call waits for the group")
			}
		})
	}
}
