package state

import (
	"context"
	"testing"
	"time"

	"dfs/internal/index"
	"dfs/internal/leaf/dataformat"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/tasks"
	"dfs/namespace"
)

// unreachableStore has no namespace while it is down, and caches nothing of it.
type unreachableStore struct {
	Store
	names         *index.Index
	replica, down bool // replica means that it uses a local replica while it is up
}

func (s *unreachableStore) Scheduler() *tasks.Scheduler        { return nil }
func (s *unreachableStore) Colocated(ids.Subgroup) bool        { return false }
func (s *unreachableStore) CanReadLatest(...ids.Subgroup) bool { return s.replica && !s.down }

func (s *unreachableStore) Locate(ids.Subgroup) (ids.Group, bool) { return 1, s.CanReadLatest() }

func (s *unreachableStore) Outage(ids.Subgroup) (time.Duration, error) { return 0, nil }

func (s *unreachableStore) Applied(index.Scope, ids.Subgroup) index.Reader {
	if s.down {
		return index.New(index.NewMem(), index.Config{}).At(ids.Namespace, hlc.Latest)
	}
	return s.names.At(ids.Namespace, hlc.Latest)
}

func (s *unreachableStore) ReadLatest(ctx index.Scope, sub ids.Subgroup) (index.Reader, error) {
	if s.down {
		<-ctx.Done()
		return nil, errs.Interrupted
	}
	return s.Applied(ctx, sub), nil
}

// U2: a mount still has the root's attributes and ACL when the namespace is down, also if it has
// never had to wait for them, and if the caller gets a signal meanwhile.
func TestRootOutlivesNamespace(t *testing.T) {
	names := index.New(index.NewMem(), index.Config{})
	tx := names.Begin()
	namespace.Apply(dataformat.Current, tx.Writer(ids.Namespace, 1), 1, namespace.Init{UID: 7}.Encode())
	namespace.Apply(dataformat.Current, tx.Writer(ids.Namespace, 2), 2,
		namespace.SetXattr{Ino: ids.RootIno, Name: "user.a", Value: []byte("a")}.Encode())
	tx.Writer(ids.Namespace, 3).Put(namespace.XattrKey(ids.RootIno, namespace.ACLAccess), []byte("acl"))
	if err := tx.Commit(); err != nil {
		t.Fatal(err)
	}
	signal := make(chan struct{})
	close(signal)
	for _, c := range []struct {
		name    string
		replica bool
		signal  chan struct{}
	}{{"client", false, nil}, {"replica", true, nil}, {"signal", false, signal}} {
		store := &unreachableStore{names: names, replica: c.replica}
		reads := NewReader(store, noLeases{}, ids.RootIno, time.Minute)
		_, err := reads.ForRoot(index.NewScope(t.Context()))
		if err != nil {
			t.Fatal(err)
		}
		store.down, reads.rootTimeout = true, time.Millisecond
		mount, stop := context.WithTimeout(t.Context(), 10*time.Second)
		defer stop()
		r, err := reads.ForRoot((&Callers{Store: store, Threads: liveThreads{}}).New(mount, c.signal, Origin{}))
		if err != nil {
			t.Fatalf("%s: %v", c.name, err)
		}
		acl, _ := namespace.GetXattr(r, ids.RootIno, namespace.ACLAccess)
		if root, err := namespace.Stat(r, ids.RootIno); err != nil || root.UID != 7 || string(acl) != "acl" {
			t.Errorf("%s: the root is %+v with the ACL %q: %v", c.name, root, acl, err)
		}
	}
}

// liveThreads are never killed.
type liveThreads struct{ Threads }

func (liveThreads) Killed(uint32) bool { return false }

// noLeases is the Leases of a cluster without exclusive leases.
type noLeases struct{ Leases }

func (noLeases) Settle(index.Scope, namespace.Claim) (hlc.Timestamp, error) { return 0, nil }
