package vfs_test

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"

	"golang.org/x/sys/unix"

	"dfs/internal/fs/contents"
	"dfs/internal/fs/state"
	"dfs/internal/fs/vfs"
	"dfs/internal/fs/vfs/vfstest"
	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
)

// intentChecker fails the test if an operation is submitted without an intent on the root.
type intentChecker struct {
	*vfstest.Store
	t *testing.T
}

func (s intentChecker) Submit(
	ctx context.Context, sub ids.Subgroup, op []byte, opts state.SubmitOptions,
) (state.Call, error) {
	if s.Intents(ids.RootIno) == 0 {
		s.t.Errorf("operation %x on subgroup %d has no intent", op, sub)
	}
	return s.Store.Submit(ctx, sub, op, opts)
}

// Whatever changes contents or is not waited for has an intent, and no intent is kept afterwards.
func TestChangesHaveIntents(t *testing.T) {
	fs := vfstest.NewMount(t)
	fs.Proxy.Store = intentChecker{fs.Cluster, t}
	h := fs.CreateFile("f", unix.O_WRONLY)
	f := h.File
	must(t, fs.WriteText(h, 0, "text"))
	vfstest.Wait(fs, fs.SetAttr(fs.Caller(), f, vfs.AttrChange{SetMode: true}))
	fs.CloseFile(h)

	if h = fs.OpenFile(f, unix.O_RDWR); fs.Cluster.Intents(ids.RootIno) != 1 {
		t.Error("the first write would need the namespace")
	}
	must(t, fs.Fallocate(fs.Caller(), h, 0, 0, 100))
	fs.CloseFile(h)

	fs.CloseFile(fs.OpenFile(f, unix.O_RDONLY|unix.O_TRUNC))
	vfstest.Wait(fs, fs.SetAttr(fs.Caller(), f, vfs.AttrChange{SetSize: true, Size: 1}))
	vfstest.Wait(fs, fs.SetAttr(fs.Caller(), f, vfs.AttrChange{Mtime: contents.Time{Kind: contents.TimeNow}}))
	_, err := fs.Submit(fs.Caller(), fs.Cluster.DataShard(f.Ino), contents.Write{Ino: f.Ino}.Encode(), []byte("x"))
	must(t, err)
	_, err = fs.Submit(fs.Caller(), ids.Namespace, namespace.Unlink{Parent: ids.RootIno, Name: "f"}.Encode(), nil)
	must(t, err)
	vfstest.Eventually(t, "all intents are released", func() bool { return fs.Cluster.Intents(ids.RootIno) == 0 })
}

// OX4: the write of a command keeps its intent for as long as it is in the outbox.
func TestSubmittedWriteKeepsIntent(t *testing.T) {
	fs, leases := newFSWithLostIntents(t)
	h := fs.CreateFile("f", unix.O_RDONLY)
	fs.Cluster.Hold(true)
	write := contents.Write{Ino: h.File.Ino}
	_, err := fs.Submit(fs.Caller(), fs.Cluster.DataShard(write.Ino), write.Encode(), []byte("x"))
	must(t, err)
	if leases.users.Load() != 1 {
		t.Errorf("the write has %d intents", leases.users.Load())
	}
	fs.Cluster.Hold(false)
	must(t, fs.Sync(t.Context()))
	vfstest.Eventually(t, "the intent is released", func() bool { return leases.users.Load() == 0 })
}

// lostIntents keeps the mount's intents from the namespace, as if other mounts had revoked each at once.
type lostIntents struct {
	vfs.Leases
	onRecall func([]namespace.Claim)
	users    atomic.Int64
}

func (l *lostIntents) TryIntend(claims ...namespace.Claim) bool {
	l.users.Add(int64(len(claims)))
	return true
}

func (l *lostIntents) Recall(_ context.Context, claims ...namespace.Claim) error {
	l.onRecall(claims)
	l.TryIntend(claims...)
	return nil
}

func (l *lostIntents) Release(claims ...namespace.Claim) { l.users.Add(-int64(len(claims))) }

type storeWithLeases struct {
	vfs.Store
	leases vfs.Leases
}

func (s storeWithLeases) Leases() vfs.Leases { return s.leases }

func newFSWithLostIntents(t *testing.T) (*vfstest.Mount, *lostIntents) {
	store := vfstest.NewStore(t)
	leases := &lostIntents{Leases: store.Leases()}
	return vfstest.NewMountOn(t, store, func(cfg *vfs.Config) { cfg.Store = storeWithLeases{store, leases} }), leases
}

// An operation that a lease refuses is repeated after the recall, unless its caller has been killed by then.
func TestRefusedOperation(t *testing.T) {
	fs, leases := newFSWithLostIntents(t)
	other := namespace.Holder{Node: vfstest.Other, Incarnation: 1}
	claims := []namespace.Claim{{Dir: ids.RootIno, Parts: namespace.Listing}}
	leases.onRecall = func(claims []namespace.Claim) {
		fs.Cluster.Must(ids.Namespace, namespace.Return{Holder: other, Leases: claims}.Encode())
	}
	mkdir := func(uid uint32, name string) vfs.Pending[namespace.CreateResult] {
		fs.Cluster.Must(ids.Namespace, namespace.Lease{Holder: other, Claims: claims}.Encode())
		return fs.Create(fs.CallerAs(uid, nil), namespace.Create{Parent: ids.RootIno, Name: name, Mode: unix.S_IFDIR})
	}
	vfstest.Wait(fs, mkdir(0, "waited"))
	must(t, <-vfstest.Then(mkdir(0, "called back"), true))
	<-vfstest.Then(mkdir(vfstest.KilledUser, "killed"), false)
	if _, _, err := fs.Reads.ResolveName(fs.Caller(), ids.RootIno, "killed"); errs.KindOf(err) != errs.NotFound {
		t.Errorf("looking up the killed caller's directory: %v", err)
	}
	leases.onRecall = func([]namespace.Claim) {}
	if err := <-vfstest.Then(mkdir(0, "never"), true); errs.KindOf(err) != errs.IO || leases.users.Load() != 0 {
		t.Errorf("if recalls do not help: %v, with %d intents left", err, leases.users.Load())
	}
}

// The cleanup after a failed restore has no caller.
func TestOwnLeaseRefusesNothing(t *testing.T) {
	fs := vfstest.NewMount(t)
	fs.Cluster.Run(t, "mkdir d")
	fs.Cluster.TakeLease(namespace.Claim{Dir: ids.RootIno, Parts: namespace.AllParts})
	_, err := fs.Do(index.NewScope(t.Context()), ids.Namespace, namespace.Rmdir{Parent: ids.RootIno, Name: "d"}.Encode())
	must(t, err)
}

// If a mount has lost its intent, an operation that later ones do not wait for fails instead of taking effect after them.
func TestPipelinedChangeIsNotRepeated(t *testing.T) {
	fs, leases := newFSWithLostIntents(t)
	leases.onRecall = func([]namespace.Claim) { t.Error("the change is repeated") }
	fs.Cluster.Must(ids.Namespace, namespace.Lease{
		Holder: namespace.Holder{Node: vfstest.Other, Incarnation: 1},
		Claims: []namespace.Claim{{Dir: ids.RootIno, Parts: namespace.Listing}},
	}.Encode())
	encoded := namespace.SetAttr{Ino: ids.RootIno, Valid: namespace.AttrMode}.Encode()
	call, err := fs.Submit(fs.Caller(), ids.Namespace, encoded, nil)
	if err != nil {
		t.Fatal(err)
	}
	if res, _ := call.Wait(t.Context()); res.Kind != errs.Leased {
		t.Errorf("the result is %v", res.Kind)
	}
}

// U9: the contents that a dead mount has stored without an inode are dropped, and those with one are not.
func TestUnnamedContentsAreDropped(t *testing.T) {
	fs, holder := vfstest.NewMount(t), namespace.Holder{Node: vfstest.Other, Incarnation: 1}
	acquire := namespace.Acquire{Holder: holder, Begin: true, Needed: []ids.Ino{ids.RootIno}, Numbers: 3}
	got, _ := namespace.DecodeAcquireResult(fs.Cluster.Must(ids.Namespace, acquire.Encode()).Body)
	for ino := got.Numbers.First; ino < got.Numbers.End; ino++ {
		fs.Cluster.Must(fs.Cluster.DataShard(ino), contents.Fill{Ino: ino, Called: 1}.Encode())
	}
	create := namespace.Create{Parent: ids.RootIno, Name: "f", Mode: namespace.Regular.Mode(), Exclusive: true}
	step := namespace.Step{Op: namespace.WithAuthor(create.Encode(), ids.Author{Node: holder.Node}), Called: 1, Ino: got.Numbers.First + 1}
	fs.Cluster.Must(ids.Namespace, namespace.Batch{Holder: holder, Steps: []namespace.Step{step}}.Encode())
	fs.Cluster.Must(ids.Namespace, namespace.EndHolding{Holder: holder}.Encode())
	if err := errors.Join(fs.Reaper.Reap(t.Context()), fs.Reaper.Reap(t.Context())); err != nil {
		t.Fatal(err)
	}
	for ino := got.Numbers.First; ino < got.Numbers.End; ino++ {
		shard := fs.Cluster.Applied(fs.Caller(), fs.Cluster.DataShard(ino))
		if _, stored := contents.Stat(shard, ino); stored != (ino == step.Ino) {
			t.Errorf("number %d has contents: %v", ino, stored)
		}
	}
	if _, left := namespace.GetOrphan(fs.Cluster.Applied(fs.Caller(), ids.Namespace), got.Numbers.End); left {
		t.Error("the range is still listed")
	}
}
