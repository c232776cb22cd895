package outbox_test

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"dfs/internal/fs/contents"
	"dfs/internal/fs/lease/leasetest"
	"dfs/internal/fs/outbox"
	"dfs/internal/fs/outbox/batch"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
	"dfs/nvm/nvmtest"
	"dfs/shards/router/routertest"
)

func tryQueue(m *leasetest.Mount, op namespace.Op) (outbox.Outcome, bool) {
	create, _ := op.(namespace.Create)
	out, ok, err := m.WriteBack.Queue(m.Scope(), outbox.Step{Op: op, Author: ids.Author{Node: m.ID}, Opens: create.Mode == namespace.Regular.Mode()})
	return must(out, err), ok
}

func queue(m *leasetest.Mount, op namespace.Op) []byte {
	m.T.Helper()
	out, ok := tryQueue(m, op)
	if !ok || out.Kind != errs.OK {
		m.T.Fatalf("%+v: queued is %v, with %v", op, ok, out.Kind)
	}
	return out.Body
}

func creation(dir ids.Ino, name any, t namespace.Type) namespace.Create {
	return namespace.Create{Parent: dir, Name: fmt.Sprint(name), Mode: t.Mode(), Exclusive: true}
}

func queueDir(m *leasetest.Mount, dir ids.Ino, name any) ids.Ino {
	m.T.Helper()
	return must(namespace.DecodeCreateResult(queue(m, creation(dir, name, namespace.Directory)))).Ino
}

// queueFile does what tar does for a file of one byte.
func queueFile(m *leasetest.Mount, dir ids.Ino, name any) ids.Ino {
	m.T.Helper()
	ino := must(namespace.DecodeCreateResult(queue(m, creation(dir, name, namespace.Regular)))).Ino
	written := m.WriteBack.Write(ino, 0, []byte("x")) && m.WriteBack.SetTimes(ino, contents.Time{}, contents.Time{Kind: contents.TimeAt, At: 7})
	if queue(m, namespace.SetAttr{Ino: ino, Valid: namespace.AttrMode, Mode: 0o640}); !written || !m.WriteBack.Close(ino) {
		m.T.Fatal("the contents were not queued")
	}
	return ino
}

// sees reports whether a mount without a lease finds a name in the root.
func sees(m *leasetest.Mount, name string) bool {
	must(0, m.Router.AwaitLatest(m.T.Context(), 0))
	must(m.Settle(m.Scope(), root))
	_, _, err := namespace.Lookup(m.Applied(0), ids.RootIno, name)
	return err == nil
}

func drain(m *leasetest.Mount) { must(0, m.Drain(m.T.Context())) }

// stat returns what stat(2) shows of a file under a lease.
func stat(m *leasetest.Mount, dir ids.Ino, name string) string {
	m.T.Helper()
	r := m.Draft(m.Scope())
	ino, _, _ := namespace.Lookup(r, dir, name)
	if m.Remaining(leasetest.ListingOf(dir)) == 0 || m.Remaining(leasetest.ContentsOf(dir, ino)) == 0 {
		m.T.Fatalf("no lease covers %s", name)
	}
	n := must(namespace.Stat(r, ino))
	a, queued := m.WriteBack.QueuedAttr(ino)
	if !queued {
		a, _ = contents.Stat(m.Applied(ids.ShardOf(ino, leasetest.Shards)), ino)
	}
	atime, mtime, ctime := a.Times(n.Atime, n.Mtime, n.ChangeTime())
	return fmt.Sprint(ino, n.Mode, a.Size, atime, mtime, ctime, n.BirthTime())
}

func names(m *leasetest.Mount, dir ids.Ino) (all []string) {
	namespace.List(m.Draft(m.Scope()), dir, "", func(name string, _ ids.Ino, _ namespace.Type) bool {
		all = append(all, name)
		return true
	})
	return all
}

// LE1 OX6: under an exclusive lease, no change and no stat needs a message, and the round changes nothing that stat shows.
func TestQueuedCallsSendNothing(t *testing.T) {
	leasetest.Run(t, func(t *testing.T, _ *routertest.Cluster, _, m *leasetest.Mount) {
		old := queueDir(m, ids.RootIno, "old")
		for _, name := range []string{"a", "c", "e"} {
			queueFile(m, old, name)
		}
		drain(m)
		synctest.Wait()
		before, began := m.Router.Requests(), time.Now()
		dir := queueDir(m, old, "d")
		queueFile(m, dir, "tmp")
		queueFile(m, old, "b")
		queue(m, namespace.Rename{OldParent: dir, OldName: "tmp", NewParent: old, NewName: "c"})
		queue(m, namespace.Unlink{Parent: old, Name: "a"})
		if out, ok := tryQueue(m, creation(old, "b", namespace.Regular)); !ok || out.Kind != errs.Exists {
			t.Errorf("a second create: %v", out.Kind)
		}
		look := func() string { return fmt.Sprint(names(m, old), names(m, dir), stat(m, old, "b"), stat(m, old, "e")) }
		queued := look()
		if n := m.Router.Requests() - before; n > 0 || time.Since(began) > 0 || !strings.HasPrefix(queued, "[b c d e] []") {
			t.Errorf("after %d requests and %v, the mount shows %s", n, time.Since(began), queued)
		}
		time.Sleep(batch.MaxLag)
		before = m.Router.Requests()
		if applied := look(); !m.IsDrained() || applied != queued || m.Router.Requests() > before {
			t.Errorf("the mount shows %s, and has shown %s", applied, queued)
		}
	})
}

// A program removes more directories than a mount can lease at once. In each usual order, few of its calls have to ask
// for a lease. generic/339 of xfstests v2026.01.27 does this with rm -r.
func TestRemoveWideDirectory(t *testing.T) {
	const dirs = 2 * namespace.MaxExclusive
	for order, compare := range map[string]func(a, b string) int{
		"name":    strings.Compare,
		"listing": func(a, b string) int { return cmp.Compare(namespace.ListingHash(a), namespace.ListingHash(b)) },
		"inode":   func(string, string) int { return 0 },
	} {
		t.Run(order, func(t *testing.T) {
			leasetest.Run(t, func(t *testing.T, _ *routertest.Cluster, _, m *leasetest.Mount) {
				top := m.Create(ids.RootIno, "top", namespace.Directory)
				var names []string
				for i := range dirs {
					names = append(names, fmt.Sprint(i*787%dirs)) // a permutation
					m.Create(top, names[i], namespace.Directory)
				}
				slices.SortStableFunc(names, compare)
				asked := 0
				for _, name := range names {
					ino, _, err := namespace.Lookup(m.Draft(m.Scope()), top, name)
					if m.Remaining(leasetest.ListingOf(must(ino, err))) == 0 {
						asked++
					}
					queue(m, namespace.Rmdir{Parent: top, Name: name})
				}
				if drain(m); asked == 0 || asked > dirs/100 {
					t.Errorf("%d of %d calls had to ask", asked, dirs)
				}
			})
		})
	}
}

// An untar of a file a millisecond takes under 0.5 syncs a file, with three replicas in each of two groups.
func TestRoundsShareSyncs(t *testing.T) {
	leasetest.Run(t, func(t *testing.T, c *routertest.Cluster, _, m *leasetest.Mount) {
		const files, replicas = 1000, 3
		var syncs atomic.Int32
		for g := range ids.Group(2) {
			c.Dir(g + 1).SetHook(func(op nvmtest.Op) (int, error) {
				if op.Verb == nvmtest.Persist {
					syncs.Add(1)
				}
				return 0, nil
			})
		}
		dir := ids.RootIno
		for i := range files {
			if i%20 == 0 {
				dir = queueDir(m, ids.RootIno, i)
			}
			queueFile(m, dir, i)
			time.Sleep(time.Millisecond + time.Microsecond)
		}
		if drain(m); syncs.Load() == 0 || replicas*syncs.Load() >= files/2 {
			t.Errorf("%d syncs on one replica of each group", syncs.Load())
		}
	})
}

// History has every name and every version, although a batch is one moment.
func TestBatchesHideNoVersion(t *testing.T) {
	leasetest.Run(t, func(t *testing.T, _ *routertest.Cluster, _, m *leasetest.Mount) {
		var file ids.Ino
		for range 3 {
			file = queueFile(m, ids.RootIno, "tmp")
			if m.WriteBack.Write(file, 1, []byte("y")) {
				t.Error("a second version has joined the first")
			}
			queue(m, namespace.Rename{OldParent: ids.RootIno, OldName: "tmp", NewParent: ids.RootIno, NewName: "f"})
		}
		for mode := range uint32(2) {
			queue(m, namespace.SetAttr{Ino: file, Valid: namespace.AttrMode, Mode: mode})
		}
		drain(m)
		for key, want := range map[string]int{
			string(namespace.DirentKey(ids.RootIno, "f")): 3, string(namespace.DirentKey(ids.RootIno, "tmp")): 6,
			string(namespace.InodeKey(file)): 4,
		} {
			got := 0
			if m.Router.History(m.Scope(), 0, []byte(key), func(hlc.Timestamp, []byte, bool) bool { got++; return true }); got != want {
				t.Errorf("%q has %d versions, want %d", key, got, want)
			}
		}
	})
}

// A directory records the time of a chmod, although an entry is added right afterwards.
func TestBatchesHideNoCallTime(t *testing.T) {
	leasetest.Run(t, func(t *testing.T, _ *routertest.Cluster, _, m *leasetest.Mount) {
		queue(m, namespace.SetAttr{Ino: ids.RootIno, Valid: namespace.AttrMode, Mode: 0o700})
		want := must(namespace.Stat(m.Draft(m.Scope()), ids.RootIno)).CtimeCalled
		queueFile(m, ids.RootIno, "f")
		drain(m)
		found := false
		key := namespace.InodeKey(ids.RootIno)
		m.Router.History(m.Scope(), 0, key, func(_ hlc.Timestamp, value []byte, _ bool) bool {
			found = must(namespace.DecodeInode(value)).CtimeCalled == want
			return !found
		})
		if !found {
			t.Error("no version has the time of the chmod")
		}
	})
}

// A file that is removed just after its directory was renamed has had the new path. The removals of two processes can be
// told apart.
func TestBatchesHideNoPath(t *testing.T) {
	leasetest.Run(t, func(t *testing.T, _ *routertest.Cluster, _, m *leasetest.Mount) {
		dir := queueDir(m, ids.RootIno, "d")
		first, second := queueFile(m, dir, "f"), queueFile(m, dir, "g")
		queue(m, namespace.Rename{OldParent: ids.RootIno, OldName: "d", NewParent: ids.RootIno, NewName: "e"})
		queue(m, namespace.Unlink{Parent: dir, Name: "f"})
		m.WriteBack.Queue(m.Scope(), outbox.Step{Op: namespace.Unlink{Parent: dir, Name: "g"}, Author: ids.Author{Node: m.ID, Process: 2}})
		drain(m)
		changed := func(ino ids.Ino) int64 { return must(namespace.Stat(m.Applied(0), ino)).Ctime }
		if changed(ids.RootIno) >= changed(first) || changed(first) >= changed(second) {
			t.Error("two of the changes are one moment")
		}
	})
}

// LE5: two holders that want each other's directories do not wait for a timeout.
func TestHoldersRecallEachOther(t *testing.T) {
	leasetest.Run(t, func(t *testing.T, _ *routertest.Cluster, a, b *leasetest.Mount) {
		dir := a.Create(ids.RootIno, "d", namespace.Directory)
		queueFile(a, dir, "a")
		queueFile(b, ids.RootIno, "b")
		began, seen := time.Now(), make(chan bool)
		go func() { seen <- sees(a, "b") }()
		must(b.Settle(b.Scope(), leasetest.ListingOf(dir)))
		if names := names(b, dir); !<-seen || len(names) != 1 || time.Since(began) > 3*time.Millisecond {
			t.Errorf("after %v, the second mount sees %v", time.Since(began), names)
		}
		if _, ok := tryQueue(a, creation(dir, "again", namespace.Regular)); ok {
			t.Error("a recalled directory is exclusive again at once")
		}
	})
}

// LE4 OX6: a holder that is cut off delays a reader once. It is fenced if it had a queue, and only then.
func TestRevokedDelegation(t *testing.T) {
	for _, queued := range []bool{false, true} {
		leasetest.Run(t, func(t *testing.T, c *routertest.Cluster, reader, m *leasetest.Mount) {
			if queueFile(m, ids.RootIno, "f"); !queued {
				drain(m)
			}
			c.Hold(m.ID, 1)
			began := time.Now()
			if seen, took := sees(reader, "f"), time.Since(began); seen == queued || took.Truncate(100*time.Millisecond) != namespace.RevokeAfter {
				t.Errorf("after %v, seen is %v", took, seen)
			}
			if !queued {
				if _, ok := tryQueue(m, creation(ids.RootIno, "late", namespace.Regular)); ok {
					t.Error("the holder queues after its term")
				}
			}
			c.Reconnect(1, m.ID)
			err := m.Outbox.Pass(t.Context())
			if time.Sleep(time.Second); (errs.KindOf(err) == errs.Fenced) != queued || m.Remaining(root) > 0 {
				t.Errorf("with queued %v, the next operation gets %v", queued, err)
			}
		})
	}
}

// LE4 OX7: while a data group stalls, the writer waits, and a reader does not cost it its queue.
func TestStalledGroup(t *testing.T) {
	leasetest.Run(t, func(t *testing.T, c *routertest.Cluster, reader, m *leasetest.Mount) {
		queueFile(m, ids.RootIno, "first")
		drain(m)
		for _, from := range []ids.NodeID{m.ID, reader.ID} {
			c.Hold(from, 2)
			time.AfterFunc(20*time.Second, func() { c.Reconnect(from, 2) })
		}
		queueFile(m, ids.RootIno, "f")
		time.Sleep(batch.MaxLag / 2)
		waited := make(chan bool)
		go func() {
			began := time.Now()
			tryQueue(m, creation(ids.RootIno, "next", namespace.Directory))
			waited <- time.Since(began) > time.Second
		}()
		if seen := sees(reader, "f"); !<-waited || !seen || m.Router.Err() != nil {
			t.Errorf("the writer has not waited, or seen is %v, or the writer has stopped: %v", seen, m.Router.Err())
		}
	})
}

// LE2 LE4: a stalled queue holds up only the directories that it changes.
func TestStalledQueueSparesOtherDirectories(t *testing.T) {
	leasetest.Run(t, func(t *testing.T, c *routertest.Cluster, reader, m *leasetest.Mount) {
		shared := leasetest.ListingOf(reader.Create(ids.RootIno, "shared", namespace.Directory))
		m.MustGet(shared)
		busy := queueDir(m, ids.RootIno, "busy")
		drain(m)
		for _, from := range []ids.NodeID{m.ID, reader.ID} {
			c.Hold(from, 2)
			time.AfterFunc(20*time.Second, func() { c.Reconnect(from, 2) })
		}
		fresh := queueDir(m, busy, "fresh")
		queueFile(m, fresh, "f")
		began := time.Now()
		if !sees(m, "busy") || !sees(reader, "busy") || time.Since(began) > namespace.LeaseTerm || m.Recalled.Load() != 2 {
			t.Errorf("reading the root took %v, with %d invalidations on the holder", time.Since(began), m.Recalled.Load())
		}
		if took := reader.TimeIntent(shared); took > 0 || m.Remaining(shared) > 0 {
			t.Errorf("the holder still has a shared lease, for which a writer has waited %v", took)
		}
		reader.Create(ids.RootIno, "other", namespace.Directory)
		must(reader.Settle(reader.Scope(), leasetest.ListingOf(busy)))
		if names := names(reader, fresh); len(names) != 1 || m.Router.Err() != nil {
			t.Errorf("the reader sees %v, and the writer has the error %v", names, m.Router.Err())
		}
	})
}

// LE4: a holder that only says that it is draining, as a hostile one could, delays a reader no longer than a dead one.
func TestDrainingIsNoExcuse(t *testing.T) {
	leasetest.Run(t, func(t *testing.T, c *routertest.Cluster, reader, m *leasetest.Mount) {
		queueFile(m, ids.RootIno, "first")
		drain(m)
		c.Hold(m.ID, 2)
		queueFile(m, ids.RootIno, "f")
		began := time.Now()
		if seen, took := sees(reader, "f"), time.Since(began); seen || took.Truncate(100*time.Millisecond) != namespace.RevokeAfter {
			t.Errorf("after %v, seen is %v", took, seen)
		}
		if c.Reconnect(m.ID, 2); errs.KindOf(m.Drain(t.Context())) != errs.Fenced {
			t.Error("the holder goes on without its queue")
		}
	})
}

// LE4 OX6: a holder that alone has lost its link to a gateway sends its queue to another in time. Like a client, it has to
// connect to that first.
func TestHolderChangesGateway(t *testing.T) {
	leasetest.Run(t, func(t *testing.T, c *routertest.Cluster, reader, m *leasetest.Mount) {
		queueFile(m, ids.RootIno, "first")
		drain(m)
		c.AddGateway(2, 3)
		m.Router.OnDown(3)
		time.AfterFunc(namespace.StallTime+50*time.Millisecond, func() { m.Router.OnUp(3) })
		c.Hold(m.ID, 2)
		time.AfterFunc(5*time.Second, func() { c.Reconnect(m.ID, 2) })
		queueFile(m, ids.RootIno, "f")
		began := time.Now()
		if seen, err := sees(reader, "f"), m.Drain(t.Context()); !seen || err != nil || time.Since(began) > 2*namespace.StallTime {
			t.Errorf("after %v, seen is %v, and the holder gets %v", time.Since(began), seen, err)
		}
	})
}

// OX6: a holder stays with a slow gateway if the other replicas are out of reach.
func TestHolderKeepsOnlyGateway(t *testing.T) {
	leasetest.Run(t, func(t *testing.T, c *routertest.Cluster, reader, m *leasetest.Mount) {
		queueFile(m, ids.RootIno, "first")
		drain(m)
		c.AddGateway(2, 3)
		m.Router.OnDown(3)
		reader.Router.OnDown(3)
		c.Hold(m.ID, 2)
		time.AfterFunc(namespace.StallTime+50*time.Millisecond, func() {
			if outage, _ := m.Router.Outage(1); outage > 0 {
				t.Error("the holder has ended its session")
			}
			c.Reconnect(m.ID, 2)
		})
		queueFile(m, ids.RootIno, "f")
		if seen, err := sees(reader, "f"), m.Drain(t.Context()); !seen || err != nil {
			t.Errorf("seen is %v, and the holder gets %v", seen, err)
		}
	})
}

// LE4: a waiter whose own requests are slow now and then does not excuse a holder for ever.
func TestSlowWaiterHasLimit(t *testing.T) {
	leasetest.Run(t, func(t *testing.T, c *routertest.Cluster, reader, m *leasetest.Mount) {
		queueFile(m, ids.RootIno, "first")
		drain(m)
		c.Hold(m.ID, 2)
		queueFile(m, ids.RootIno, "f")
		var hiccups sync.WaitGroup
		defer hiccups.Wait()
		hiccups.Go(func() {
			for range 40 {
				time.Sleep(time.Second)
				c.Hold(reader.ID, 1)
				time.Sleep(time.Second)
				c.Reconnect(reader.ID, 1)
			}
		})
		began := time.Now()
		if sees(reader, "f"); time.Since(began) > namespace.MaxStall*3/2 {
			t.Errorf("the reader has waited for %v", time.Since(began))
		}
	})
}

// OX6: a holder keeps its queue through a long outage of the namespace, and the slow recovery of another group.
func TestQueueOutlastsNamespace(t *testing.T) {
	leasetest.Run(t, func(t *testing.T, c *routertest.Cluster, reader, m *leasetest.Mount) {
		queueFile(m, ids.RootIno, "first")
		drain(m)
		must(0, reader.Router.AwaitLatest(t.Context(), 1))
		for _, from := range []ids.NodeID{m.ID, reader.ID} {
			c.Hold(from, 2)
			time.AfterFunc(2*namespace.MaxStall+10*time.Second, func() { c.Reconnect(from, 2) })
		}
		time.AfterFunc(time.Second, func() { c.Hold(reader.ID, 1) })
		time.AfterFunc(2*namespace.MaxStall, func() { c.Reconnect(reader.ID, 1) })
		queueFile(m, ids.RootIno, "f")
		if !sees(reader, "f") {
			t.Error("the queue was lost")
		}
	})
}

// LE4: a group that is down excuses a holder for any time, and one that is only slow does not. The group is slow for a
// while after its outage.
func TestStallHasLimit(t *testing.T) {
	for _, down := range []bool{false, true} {
		leasetest.Run(t, func(t *testing.T, c *routertest.Cluster, reader, m *leasetest.Mount) {
			queueFile(m, ids.RootIno, "first")
			drain(m)
			must(0, reader.Router.AwaitLatest(t.Context(), 1))
			for _, from := range []ids.NodeID{m.ID, reader.ID} {
				c.Hold(from, 2)
				time.AfterFunc(2*namespace.MaxStall, func() { c.Reconnect(from, 2) })
			}
			if queueFile(m, ids.RootIno, "f"); down {
				reader.Router.OnDown(2)
				time.AfterFunc(2*namespace.MaxStall-10*time.Second, func() {
					c.Reconnect(reader.ID, 2)
					time.Sleep(time.Millisecond) // for the session to open
					c.Hold(reader.ID, 2)
				})
			}
			began := time.Now()
			if seen, took := sees(reader, "f"), time.Since(began); seen != down || took < namespace.MaxStall {
				t.Errorf("with down %v, seen is %v after %v", down, seen, took)
			}
		})
	}
}

// LE4 OX6: a holder may notice the failure of a node later than its group does. It gets the time for that, and no more.
func TestHolderFailsOver(t *testing.T) {
	const stall = 2 * time.Second
	for late, kept := range map[time.Duration]bool{2 * time.Second: true, 4 * time.Second: false} {
		leasetest.Run(t, func(t *testing.T, c *routertest.Cluster, reader, m *leasetest.Mount) {
			queueFile(m, ids.RootIno, "first")
			drain(m)
			for from, away := range map[ids.NodeID]time.Duration{reader.ID: stall, m.ID: stall + late} {
				c.Hold(from, 2)
				time.AfterFunc(away, func() { c.Reconnect(from, 2) })
			}
			queueFile(m, ids.RootIno, "f")
			if seen, err := sees(reader, "f"), m.Drain(t.Context()); seen != kept || (err == nil) != kept {
				t.Errorf("%v after the stall, seen is %v, and the holder gets %v", late, seen, err)
			}
		})
	}
}

// LE5: a reader's recall does not wait behind its own write to a group that is down. Its intent ends all the same.
func TestRecallPassesStalledWrite(t *testing.T) {
	leasetest.Run(t, func(t *testing.T, c *routertest.Cluster, reader, m *leasetest.Mount) {
		dir := reader.Create(ids.RootIno, "d", namespace.Directory)
		file := reader.Create(dir, "f", namespace.Regular)
		reader.AppendTo(dir, file)
		c.Hold(reader.ID, 2)
		time.AfterFunc(40*time.Second, func() { c.Reconnect(reader.ID, 2) })
		reader.Submit(ids.ShardOf(file, leasetest.Shards), contents.Append{Ino: file}.Encode(), []byte("y"))
		queueDir(m, ids.RootIno, "new")
		if began := time.Now(); !sees(reader, "new") || time.Since(began) > 10*time.Millisecond {
			t.Errorf("the reader misses a name, or has waited for %v", time.Since(began))
		}
		time.Sleep(time.Minute)
		queueDir(m, ids.RootIno, "later")
	})
}

// A shard that has lost changes takes every reserved number without a record for a lost file. A new empty file is not one.
func TestEmptyFileAfterLoss(t *testing.T) {
	leasetest.Run(t, func(t *testing.T, _ *routertest.Cluster, other, m *leasetest.Mount) {
		queueFile(m, ids.RootIno, "first")
		drain(m)
		for sub := range ids.Subgroup(leasetest.Shards) {
			other.Do(sub+1, []byte(leasetest.DeclareLoss))
		}
		file := must(namespace.DecodeCreateResult(queue(m, creation(ids.RootIno, "empty", namespace.Regular)))).Ino
		m.WriteBack.Close(file)
		drain(m)
		if a, _ := contents.Stat(other.Applied(ids.ShardOf(file, leasetest.Shards)), file); a.Lost || a.Size != 0 {
			t.Errorf("the file has %+v", a)
		}
	})
}

// OX7: the queue takes many bytes only after rounds have shown that the link carries them.
func TestQueueFollowsLink(t *testing.T) {
	leasetest.Run(t, func(t *testing.T, c *routertest.Cluster, _, m *leasetest.Mount) {
		files := 0
		takes := func(bytes int, delay time.Duration) bool {
			files++
			made := must(namespace.DecodeCreateResult(queue(m, creation(ids.RootIno, files, namespace.Regular))))
			taken := m.WriteBack.Write(made.Ino, 0, make([]byte, bytes))
			if m.WriteBack.Close(made.Ino); delay > 0 {
				c.Hold(m.ID, 2)
				time.AfterFunc(delay, func() { c.Reconnect(m.ID, 2) })
			}
			drain(m)
			return taken
		}
		const small, large = 100 << 10, 400 << 10
		got := fmt.Sprint(takes(large, 0), takes(small, 0), takes(large, batch.MaxLag), takes(large, 0))
		if got != "false true true false" {
			t.Error(got)
		}
	})
}

// OX6: a file gets no name if its contents are refused.
func TestRefusedContents(t *testing.T) {
	leasetest.Run(t, func(t *testing.T, _ *routertest.Cluster, other, m *leasetest.Mount) {
		file := queueFile(m, ids.RootIno, "f")
		other.Do(ids.ShardOf(file, leasetest.Shards), contents.Append{Ino: file}.Encode(), []byte("y"))
		if err := m.Drain(t.Context()); errs.KindOf(err) != errs.Fenced || sees(other, "f") {
			t.Errorf("the file exists, or the writer gets %v", err)
		}
	})
}

// OX6: nothing is queued on a state that a direct operation is about to change.
func TestDirectOperationInFlight(t *testing.T) {
	leasetest.Run(t, func(t *testing.T, c *routertest.Cluster, _, m *leasetest.Mount) {
		queueFile(m, ids.RootIno, "f")
		unlink := namespace.Unlink{Parent: ids.RootIno, Name: "f"}
		drain(m)
		c.Hold(1, m.ID)
		must(m.Outbox.Submit(t.Context(), outbox.Change{Op: namespace.WithAuthor(unlink.Encode(), ids.Author{Node: m.ID})}))
		if _, queued := tryQueue(m, unlink); queued || m.Remaining(root) > 0 {
			t.Errorf("queued: %v, and the lease lasts for %v", queued, m.Remaining(root))
		}
	})
}

// OX6: a crash must not give reserved numbers out again. An idle mount returns them.
func TestDelegationIsDurable(t *testing.T) {
	leasetest.Run(t, func(t *testing.T, c *routertest.Cluster, _, m *leasetest.Mount) {
		time.Sleep(time.Minute) // as in TestLeaseIsDurable
		queueFile(m, ids.RootIno, "f")
		if p := c.Replica(1).Engine.Progress(); p.Durable < p.Visible {
			t.Errorf("the lease has version %v, and only %v is durable", p.Visible, p.Durable)
		}
		if time.Sleep(2 * time.Second); namespace.GetDelegates(m.Applied(0)).Has(m.ID) {
			t.Error("an idle mount keeps its delegation")
		}
	})
}

// The holder stops in time for a quota, and pauses for a program that drains after every file.
func TestWriteBackEnds(t *testing.T) {
	const limit = 3 * namespace.MaxQueued
	for drains, want := range map[bool][2]int{false: {limit - namespace.MaxQueued - 1, limit}, true: {1, 10}} {
		leasetest.Run(t, func(t *testing.T, _ *routertest.Cluster, _, m *leasetest.Mount) {
			m.Do(0, namespace.SetQuota{Dir: ids.RootIno, Limits: namespace.Limits{Files: limit}}.Encode())
			queued := -1
			for ok := true; ok; queued++ {
				if _, ok = tryQueue(m, creation(ids.RootIno, queued, namespace.Fifo)); drains {
					drain(m)
				}
			}
			if drain(m); queued < want[0] || queued >= want[1] {
				t.Errorf("%d changes were queued, want %v", queued, want)
			}
		})
	}
}

// An rmdir shares a batch with the removals before it, but not with another change of its directory.
func TestRmdirJoinsBatch(t *testing.T) {
	for _, chmod := range []bool{false, true} {
		leasetest.Run(t, func(t *testing.T, _ *routertest.Cluster, _, m *leasetest.Mount) {
			dir := queueDir(m, ids.RootIno, "d")
			file := queueFile(m, dir, "f")
			drain(m)
			queue(m, namespace.Unlink{Parent: dir, Name: "f"})
			if chmod {
				queue(m, namespace.SetAttr{Ino: dir, Valid: namespace.AttrMode})
			}
			queue(m, namespace.Rmdir{Parent: ids.RootIno, Name: "d"})
			drain(m)
			changed := func(ino ids.Ino) int64 { return must(namespace.Stat(m.Applied(0), ino)).Ctime }
			before := must(namespace.Stat(must(m.Router.ReadAt(m.Scope(), 0, hlc.Timestamp(changed(dir)-1))), dir))
			if joined := changed(dir) == changed(file); joined == chmod || chmod && before.Ctime == changed(file) {
				t.Errorf("with chmod %v, joined is %v, and the directory was %+v", chmod, joined, before)
			}
		})
	}
}

// The first change in a directory that another mount has only read is queued. A writer or a silent
// reader makes it direct.
func TestQueueAfterReader(t *testing.T) {
	for _, other := range []string{"lease", "recall", "silent", "writer"} {
		leasetest.Run(t, func(t *testing.T, c *routertest.Cluster, reader, m *leasetest.Mount) {
			switch other {
			case "lease":
				reader.MustGet(root)
			case "recall":
				queueFile(m, ids.RootIno, "first")
				sees(reader, "first")
				time.Sleep(time.Second) // m has backed off
			case "silent":
				reader.MustGet(root)
				c.Hold(1, reader.ID)
			case "writer":
				reader.TimeIntent(root)
			}
			began := time.Now()
			_, queued := tryQueue(m, creation(ids.RootIno, "d", namespace.Directory))
			took := time.Since(began)
			if queued != (other == "lease" || other == "recall") || took > batch.MaxLag || other == "writer" && took > 0 {
				t.Errorf("%s: queued is %v after %v", other, queued, took)
			}
		})
	}
}

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

var root = leasetest.ListingOf(ids.RootIno)
