package backup

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"dfs/internal/api/control"
	"dfs/internal/backup/archive"
	"dfs/internal/backup/format"
	"dfs/internal/backup/shipper"
	"dfs/internal/fs/contents"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/retention"
	"dfs/namespace"
	"dfs/namespace/retain"
	"dfs/shards/registry"
)

// simulate runs a test with a model of an empty cluster, in virtual time.
func simulate(t *testing.T, test func(*testing.T, *model)) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) { test(t, newModel(newCluster(t, 2), 1)) })
}

// fill creates files with random contents.
func (m *model) fill(files, size int) (names []string) {
	for range files {
		names = append(names, m.create())
		m.write(names[len(names)-1], 0, m.random(size))
	}
	return names
}

// checkLatest restores the latest moment of a store, and compares it with the model.
func (m *model) checkLatest(s *memStore) {
	m.Helper()
	restored, result, err := restore(m.T, open(s), 0)
	if m.must(err); len(result.Damage) > 0 {
		m.Fatalf("damage: %q", result.Damage)
	}
	m.checkRestored(restored, result.At, false)
}

// A round follows each interval by itself, and uploads the changes and little else.
func TestRoundUploadsOnlyChanges(t *testing.T) {
	simulate(t, func(t *testing.T, m *model) {
		m.move(1, 2)
		names := m.fill(200, 1000)
		m.startBackup(settings)
		rounds := m.sync(false).Rounds
		creates, bytes := m.store.creates, m.store.size("")
		m.write(names[0], 0, m.random(100))
		if m.pass(settings.Interval); m.status().Rounds != rounds+1 || m.status().Age > time.Second {
			t.Fatalf("after one interval: %+v", m.status())
		}
		// A pack, and two copies each of a part and a round.
		if creates, bytes = m.store.creates-creates, m.store.size("")-bytes; creates != 5 || bytes > 4000 {
			t.Errorf("one write took %d objects and %d bytes", creates, bytes)
		}
		creates = m.store.creates
		if m.pass(settings.Interval); m.store.creates != creates+1 {
			t.Errorf("a round without changes took %d objects", m.store.creates-creates)
		}

		bytes = m.store.size("")
		m.restart(1)
		m.write(names[1], 0, m.random(100))
		if m.sync(false); m.store.size("")-bytes > 4000 {
			t.Errorf("one write after a restart took %d bytes", m.store.size("")-bytes)
		}
		m.checkLatest(m.store)
	})
}

// Data that files share is uploaded once, whether they are copied before or after it is in the backup, and is
// shared again after a restore.
func TestSharedDataIsStoredOnce(t *testing.T) {
	simulate(t, func(t *testing.T, m *model) {
		const size = 100_000
		m.move(1, 2)
		m.fill(1, size)
		original := m.files()["file1"]
		for i := range 10 {
			if m.clone(original, 0, m.create()); i == 5 {
				m.startBackup(settings)
				m.sync(false)
			}
		}
		m.write("file1", 10, m.random(10))
		if m.sync(false); m.store.size("/data/") > size*11/10 {
			t.Errorf("the packs have %d bytes", m.store.size("/data/"))
		}
		restored, result, err := restore(t, open(m.store), 0)
		if m.must(err); result.Bytes != size+10 {
			t.Errorf("the restore has imported %d bytes", result.Bytes)
		}
		m.checkRestored(restored, result.At, false)
	})
}

// A full backup that is interrupted again and again does not start over.
func TestFullBackupResumes(t *testing.T) {
	simulate(t, func(t *testing.T, m *model) {
		const files, size = 60, 10_000
		m.fill(files, size)
		m.partBytes = 500
		m.startShippers(newMemStore())
		m.store.allow(4) // the descriptor and the empty first round
		m.must(m.shippers[1].Init(t.Context(), settings))
		restarts := 0
		for ; m.status().Latest == 0 && restarts < 100; restarts++ {
			m.store.allow(20)
			m.pass(40 * time.Second)
			m.restart(groups[restarts%2])
		}
		if restarts < 5 || restarts == 100 || m.store.size("/data/") > files*size*3/2 {
			t.Errorf("%d restarts, and %d bytes in packs for %d", restarts, m.store.size("/data/"), files*size)
		}
		m.checkLatest(m.store)
	})
}

// BS1: the state at the cut stays readable for a slow round, although the cluster retains no history.
func TestSlowRoundKeepsItsCut(t *testing.T) {
	simulate(t, func(t *testing.T, m *model) {
		names := m.fill(12, 1000)
		m.appendBatch()
		m.partBytes = 200
		m.startShippers(newMemStore())
		m.store.allow(4) // the descriptor and the empty first round
		m.must(m.shippers[1].Init(t.Context(), settings))
		m.pass(time.Second)
		began := now()
		for _, name := range names {
			m.remove(name)
		}
		m.trimStream()
		m.thin()
		m.collect()
		m.store.allow(-1)
		if m.pass(time.Second); m.status().Latest == 0 || m.status().Latest > began {
			t.Fatalf("the round has not kept its cut: %+v", m.status())
		}
		m.checkLatest(m.store)
	})
}

// BS4: during an outage the cluster keeps nothing for the backup. The backup then continues with what is retained,
// reports the gap, and learns of the files whose every trace is gone.
func TestOutage(t *testing.T) {
	simulate(t, func(t *testing.T, m *model) {
		names := m.fill(6, 1000)
		m.startBackup(settings)
		before := m.sync(false).Latest
		m.store.setDown(true)
		m.pass(2 * settings.Interval)
		m.write(names[0], 0, m.random(10))
		discarded := now()
		for _, name := range names[1:4] {
			m.remove(name)
		}
		m.thin()
		m.collect()
		for _, g := range groups {
			if m.Replica(g).Captured() != 0 {
				t.Errorf("group %d keeps history for the backup", g)
			}
			m.restart(g)
		}
		if b := m.status(); b.Latest != before || b.Age < 2*settings.Interval || !strings.Contains(b.Error, errDown.Error()) {
			t.Errorf("during the outage: %+v", b)
		}

		m.store.setDown(false)
		m.pass(settings.Interval)
		b := m.status()
		if b.Error != "" || len(b.Gaps) != 1 || b.Gaps[0].After != before || b.Gaps[0].Before < discarded {
			t.Errorf("after the outage: %+v", b)
		}
		if chains, err := open(m.store).Chains(t.Context()); err != nil || len(chains) != 1 || len(chains[0].Gaps) != 1 {
			t.Errorf("the store has %+v, %v", chains, err)
		}
		m.checkLatest(m.store)
		if _, err := m.checkExtracted(open(m.store), discarded); errs.KindOf(err) != errs.Stale {
			t.Errorf("a moment in the gap: %v", err)
		}
		if result, err := m.checkExtracted(open(m.store), before); err != nil || result.Files != 6 {
			t.Errorf("the moment before the gap, which the cluster no longer has: %+v, %v", result, err)
		}
	})
}

// The limit holds for the sum of the groups.
func TestLimit(t *testing.T) {
	simulate(t, func(t *testing.T, m *model) {
		m.fill(30, 100_000)
		limited := settings
		limited.Limit = 100_000
		began := time.Now()
		m.startBackup(limited)
		if m.pass(20 * time.Second); m.status().Full.Copied < 1_000_000 { // an interruption would lose little
			t.Errorf("after two thirds of the time, %d bytes count", m.status().Full.Copied)
		}
		m.sync(false)
		if took := time.Since(began); took < 29*time.Second || took > 33*time.Second {
			t.Errorf("3 MB at 100 kB/s took %v of virtual time", took)
		}
	})
}

// BS5, BA3: the garbage of a chain is reclaimed once it is older than the backup's retention, and no sooner.
func TestSpaceIsReclaimed(t *testing.T) {
	simulate(t, func(t *testing.T, m *model) {
		short := settings
		short.Interval, short.Keep = 5*time.Second, time.Minute
		m.startBackup(short)
		name := m.create()
		for range 20 {
			m.write(name, 0, m.random(1<<20))
		}
		first := m.sync(false)
		m.remove(name)
		m.fill(1, 1000)
		m.thin()
		m.collect()
		if m.pass(short.Keep); m.status().Chain != first.Chain {
			t.Fatal("a chain was replaced although the cluster is no smaller")
		}
		m.stored.Store(1000)
		if m.pass(short.Keep * 3 / 4); m.status().Chain == first.Chain {
			t.Fatal("a chain of garbage was not replaced")
		}
		if result, err := m.checkExtracted(open(m.store), first.Latest); err != nil || result.Bytes != 1<<20 {
			t.Errorf("a moment of the old chain, before its end has expired: %+v, %v", result, err)
		}

		old := m.store.names(format.Chain(first.Chain).RoundPrefix())
		for _, name := range old[len(old)-2:] { // that its last round is missing must not keep the chain
			m.must(m.store.Delete(t.Context(), name))
		}
		m.store.change(func() { m.store.locked = true })
		if m.pass(short.Keep); m.status().ExpireError != "" || m.store.size("") < 20<<20 {
			t.Errorf("under object lock: %+v", m.status())
		}
		m.store.change(func() { m.store.locked = false })
		if m.pass(2 * time.Second); m.store.size("") > 1<<20 {
			t.Errorf("the store still has %d bytes", m.store.size(""))
		}
		m.checkLatest(m.store)
	})
}

// BS5: the old chain goes on while a full backup is under way, and stays if its successor is missing.
func TestOldChainOutlastsFullBackup(t *testing.T) {
	simulate(t, func(t *testing.T, m *model) {
		m.fill(30, 100_000)
		m.startBackup(settings)
		first := m.sync(false)
		m.configure(control.BackupChange{Limit: new(int64(50_000)), Interval: new(10 * time.Second)})
		_, err := m.shippers[1].Sync(t.Context(), true)
		m.must(err)
		m.pass(45 * time.Second)
		if b := m.status(); b.Full == nil || b.Chain != first.Chain || b.Age > 15*time.Second {
			t.Errorf("during the full backup: %+v", b)
		}
		m.pass(45 * time.Second)
		b := m.status()
		if b.Full != nil || b.Chain == first.Chain {
			t.Fatalf("after the full backup: %+v", b)
		}
		s := m.store.clone()
		for _, name := range s.names(format.Chain(b.Chain).RoundPrefix()) {
			m.must(s.Delete(t.Context(), name))
		}
		if r, err := archive.Expire(t.Context(), s, format.Chain(b.Chain), hlc.Latest, nil); err == nil || len(r.Deleted) > 0 {
			t.Errorf("the last chain was deleted: %+v, %v", r, err)
		}
		m.checkLatest(s)
	})
}

// BS3.
func TestLossBeginsChain(t *testing.T) {
	simulate(t, func(t *testing.T, m *model) {
		m.fill(3, 100)
		m.startBackup(settings)
		first := m.sync(false)
		m.do(retain.Missed{Since: now()})
		second := m.sync(false)
		if third := m.sync(false); second.Chain == first.Chain || third.Chain != second.Chain {
			t.Errorf("the chains are %d, %d and %d", first.Chain, second.Chain, third.Chain)
		}
	})
}

// A full backup does not begin while a node may still have purged data.
func TestFullBackupAwaitsErasure(t *testing.T) {
	simulate(t, func(t *testing.T, m *model) {
		name := m.fill(1, 100)[0]
		m.startBackup(settings)
		m.sync(false)
		files := []retain.PurgedFile{{Ino: m.files()[name].ino, Before: now()}}
		m.do(retain.Purge{Files: files})
		m.do(retain.ReportErasure{Node: 1, Purges: 1, Nodes: nodes})
		done := make(chan error, 1)
		go func() {
			_, err := m.shippers[1].Sync(t.Context(), true)
			done <- err
		}()
		if m.pass(10 * time.Second); len(done) > 0 {
			t.Fatal("it has not waited for node 2")
		}
		m.do(retain.ReportErasure{Node: 2, Purges: 1, Nodes: nodes})
		m.must(<-done)
	})
}

func TestTargetOfAnotherCluster(t *testing.T) {
	simulate(t, func(t *testing.T, m *model) {
		m.startBackup(settings)
		m.sync(false)
		if err := m.shippers[1].Init(t.Context(), settings); errs.KindOf(err) != errs.Exists {
			t.Errorf("a second Init: %v", err)
		}
		other := newCluster(t)
		other.startShippers(m.store)
		err := other.shippers[1].Init(t.Context(), settings)
		if errs.KindOf(err) != errs.Exists || !strings.Contains(err.Error(), "/target/descriptor") || other.status() != nil {
			t.Errorf("Init of another cluster: %v", err)
		}
		m.must(m.store.Delete(t.Context(), format.DescriptorName))
		m.sync(false) // with the copy
		m.must(m.shippers[1].Stop(t.Context()))
		m.must(m.store.Delete(t.Context(), format.Copies(format.DescriptorName)[1]))
		if err := other.shippers[1].Init(t.Context(), settings); errs.KindOf(err) != errs.Exists {
			t.Errorf("Init without a descriptor: %v", err)
		}
	})
}

// A cluster that was copied with its disks finds the rounds of the original, and stops.
func TestCopyOfClusterHalts(t *testing.T) {
	simulate(t, func(t *testing.T, m *model) {
		m.fill(3, 100)
		m.startBackup(settings)
		m.sync(false)
		snapshot, err := m.client.Refresh(t.Context())
		m.must(err)
		copied, _ := registry.Get[*shipper.State](snapshot, shipper.Key)
		m.fill(1, 100)
		original := m.sync(false)

		m.must(registry.Update(t.Context(), m.client, shipper.Key, func(*shipper.State) (*shipper.State, error) { return copied, nil }))
		m.pass(3 * settings.Interval)
		if b := m.status(); !b.Halted || !strings.Contains(b.Error, format.Chain(b.Chain).RoundName(b.Rounds)) {
			t.Errorf("the copy: %+v", b)
		}
		if chains, err := open(m.store).Chains(t.Context()); err != nil || chains[0].Last != original.Latest {
			t.Errorf("the store has %+v, %v", chains, err)
		}
		m.checkLatest(m.store)
	})
}

func TestInitNeedsEveryNode(t *testing.T) {
	simulate(t, func(t *testing.T, m *model) {
		m.unmounted, m.beneath = 2, newMemStore()
		m.startShippers(newMemStore())
		err := m.shippers[1].Init(t.Context(), settings)
		if err == nil || !strings.Contains(err.Error(), "node 2 cannot use the target") || m.status() != nil {
			t.Errorf("Init: %v", err)
		}
		if _, err := m.shippers[1].Sync(t.Context(), false); !errors.Is(err, shipper.ErrNoBackup) {
			t.Errorf("Sync: %v", err)
		}
		if names := m.store.names(""); !slices.Equal(names, format.Copies(format.DescriptorName)) {
			t.Errorf("the store has %q", names)
		}
	})
}

// BS1: a replica does not know the changes from before its start, nor those that a shard had in another group.
func TestChangesThatNobodyTracked(t *testing.T) {
	simulate(t, func(t *testing.T, m *model) {
		names := m.fill(6, 100)
		overwrite := func() {
			for _, name := range names {
				m.write(name, 0, m.random(100))
			}
		}
		m.startBackup(settings)
		m.sync(false)
		overwrite()
		m.restart(1)
		m.sync(false)
		m.move(2, 1, 3)
		overwrite()
		m.move(1, 1, 3)
		m.sync(false)
		m.checkLatest(m.store)
	})
}

// BS1: the rows of a shard that has left are gone from the replica, which must not take it for empty.
func TestShardLeavesDuringRound(t *testing.T) {
	simulate(t, func(t *testing.T, m *model) {
		m.fill(12, 100)
		m.partBytes = 200
		m.startShippers(newMemStore())
		m.store.allow(4) // the descriptor and the empty first round
		m.must(m.shippers[1].Init(t.Context(), settings))
		m.pass(time.Second)
		m.Move(2, 3)
		m.store.allow(-1)
		m.pass(time.Second)
		m.move(2) // only now do the nodes see the new layout
		m.sync(false)
		m.checkLatest(m.store)
	})
}

// The extents of a purged file vanish without a trace when it is closed. They must not stay in the backup's state.
func TestPurgedFileIsClosed(t *testing.T) {
	simulate(t, func(t *testing.T, m *model) {
		name := m.fill(2, 100)[0]
		inos := []ids.Ino{m.files()[name].ino}
		m.startBackup(settings)
		m.set(m.do(namespace.Unlink{Parent: ids.RootIno, Name: name}).Timestamp, name, file{})
		m.do(retain.Purge{Files: []retain.PurgedFile{{Ino: inos[0]}}})
		m.sync(false)
		m.submit(shardOf(inos[0]), contents.Drop{Inos: inos}.Encode(), nil)
		m.pass(time.Second)
		m.collect()
		m.restart(m.owner(shardOf(inos[0])).ID)
		m.sync(false)
		restored, result, err := restore(t, open(m.store), 0)
		if m.must(err); result.Bytes != 100 {
			t.Errorf("the restore has imported %d bytes", result.Bytes)
		}
		m.checkRestored(restored, result.At, false)
	})
}

// A full disk takes the capture of each attempt away before a slow store has taken a pack.
func TestFullDiskAndSlowStore(t *testing.T) {
	simulate(t, func(t *testing.T, m *model) {
		m.move(1, 2)
		m.fill(10, 100_000)
		slow := settings
		slow.Limit = 16 << 10
		m.startBackup(slow)
		for i := 0; m.status().Latest == 0; i++ {
			if m.pass(3 * time.Second); i == 100 {
				t.Fatalf("the backup does not get on: %+v", m.status())
			}
			m.Replica(1).BreakCaptures(now(), errs.Stale)
		}
		if size := m.store.size("/data/"); size > 1_100_000 {
			t.Errorf("the packs have %d bytes", size)
		}
		m.checkLatest(m.store)
	})
}

// The backup keeps every moment of a cluster that itself keeps them for less than the interval.
func TestShortRetentionHasNoGap(t *testing.T) {
	simulate(t, func(t *testing.T, m *model) {
		name := m.fill(1, 100)[0]
		m.do(retain.SetPolicy{Policy: retention.Policy{All: 10 * time.Second}})
		m.startBackup(settings)
		m.sync(false)
		m.write(name, 0, m.random(100))
		early := now()
		for range 30 {
			m.pass(time.Second)
			m.write(name, 0, m.random(100))
			m.do(retain.Thin{Now: now()})
			m.collect()
		}
		if b := m.sync(false); len(b.Gaps) > 0 {
			t.Errorf("gaps: %v", b.Gaps)
		}
		restored, _, err := restore(t, open(m.store), early)
		m.must(err)
		m.checkRestored(restored, early, false)
	})
}

// A node that starts without the share of a directory target must not take its own disk for it, even if an Init
// that has failed has left a descriptor there.
func TestShareIsNotMounted(t *testing.T) {
	for _, node := range nodes {
		t.Run(fmt.Sprint("node ", node), func(t *testing.T) {
			simulate(t, func(t *testing.T, m *model) { testUnmounted(t, m, node) })
		})
	}
}

func testUnmounted(t *testing.T, m *model, node ids.NodeID) {
	mount := func(except ids.NodeID) {
		m.unmounted = except
		m.restart(ids.Group(node))
	}
	m.unmounted, m.beneath = node, newMemStore()
	m.startShippers(newMemStore())
	for _, g := range groups {
		if m.shippers[g].Init(t.Context(), settings) == nil {
			t.Fatalf("node %d has accepted two directories", g)
		}
	}
	mount(0)
	m.must(m.shippers[1].Init(t.Context(), settings))
	before := m.sync(false).Latest
	mount(node)
	m.fill(12, 100) // some of which node 2 uploads
	m.pass(2 * settings.Interval)
	_, err := m.shippers[ids.Group(node)].Sync(t.Context(), true) // which must not repair that descriptor
	m.must(err)
	m.pass(settings.Interval)
	if b := m.status(); b.Latest != before || len(b.Blocked) != 1 || m.beneath.creates != 2 {
		t.Errorf("it has written %q; the status is %+v", m.beneath.names(""), b)
	}
	if _, err := archive.Expire(t.Context(), m.beneath, format.Chain(m.status().Chain), hlc.Latest, nil); err == nil {
		t.Error("Expire has taken the directory beneath for a backup without old chains")
	}
	mount(0)
	m.sync(false)
	m.checkLatest(m.store)
}

// A lifecycle rule deletes the oldest objects first, which are the copies of the descriptor, and in the end all.
func TestLifecycleRule(t *testing.T) {
	simulate(t, func(t *testing.T, m *model) {
		m.startShippers(newMemStore())
		m.store.target = "s3://bucket"
		m.must(m.shippers[1].Init(t.Context(), settings))
		first := m.sync(false).Chain
		for _, deleted := range []string{format.DescriptorName, ""} {
			for _, name := range m.store.names(deleted) {
				m.must(m.store.Delete(t.Context(), name))
			}
			m.fill(2, 100)
			if b := m.sync(false); (b.Chain == first) != (deleted != "") {
				t.Errorf("the status is %+v", b)
			}
			m.checkLatest(m.store)
		}
	})
}

// A chain may have a million rounds, so the cluster does not list them again and again while it keeps that chain.
func TestKeptChainIsListedOnce(t *testing.T) {
	simulate(t, func(t *testing.T, m *model) {
		rare := settings
		rare.Interval, rare.Keep = 100*time.Second, 100*time.Second
		m.startBackup(rare)
		old := format.Chain(m.sync(false).Chain)
		m.sync(true)
		lists := func() (count int) {
			m.pass(rare.Keep / 4)
			m.store.change(func() { count = m.store.lists })
			return count
		}
		if before, after := lists(), lists(); before != after || len(m.store.names(old.Prefix())) == 0 {
			t.Errorf("%d listings; the old chain has %q", after-before, m.store.names(old.Prefix()))
		}
		if m.pass(rare.Keep); len(m.store.names(old.Prefix())) > 0 {
			t.Error("the old chain has not expired")
		}
	})
}

// If somebody deletes the chain, or the round that the next one builds on, further rounds would be of no use.
func TestLostChainIsReplaced(t *testing.T) {
	for name, lost := range map[string]func(b *control.Backup) string{
		"whole": func(b *control.Backup) string { return format.Chain(b.Chain).Prefix() },
		"first": func(b *control.Backup) string { return format.Chain(b.Chain).RoundName(0) },
		"last":  func(b *control.Backup) string { return format.Chain(b.Chain).RoundName(b.Rounds - 1) },
	} {
		t.Run(name, func(t *testing.T) {
			simulate(t, func(t *testing.T, m *model) {
				m.fill(3, 100_000)
				m.startBackup(settings)
				before := m.sync(false)
				for _, name := range m.store.names(lost(before)) {
					m.must(m.store.Delete(t.Context(), name))
				}
				m.configure(control.BackupChange{Limit: new(int64(20_000))})
				m.pass(settings.Interval + time.Second)
				if b := m.status(); b.Latest != 0 || b.Full == nil || !strings.Contains(b.Damage, "/rounds/") {
					t.Errorf("the status is %+v", b)
				}
				if b := m.sync(false); b.Damaged {
					t.Errorf("after the full backup, the status is %+v", b)
				}
				m.checkLatest(m.store)
			})
		})
	}
}

// BS5: an intact chain is not deleted in favour of one that lacks an object, or that dfs backup verify has found altered.
func TestDamagedChainKeepsItsPredecessor(t *testing.T) {
	for _, isMissing := range []bool{true, false} {
		t.Run(fmt.Sprint("missing=", isMissing), func(t *testing.T) {
			simulate(t, func(t *testing.T, m *model) {
				short := settings
				short.Interval, short.Keep = 5*time.Second, 20*time.Second
				m.fill(3, 100)
				m.startBackup(short)
				old := format.Chain(m.sync(false).Chain)
				b := m.sync(true)
				pack := m.store.names(format.Chain(b.Chain).Prefix() + "data/")[0]
				if m.must(m.store.Delete(t.Context(), pack)); !isMissing {
					m.must(m.store.Create(t.Context(), pack, []byte("altered"), nil))
					v, err := open(m.store).Verify(t.Context(), format.Chain(b.Chain), b.Rounds)
					m.must(err)
					report := control.BackupDamage{Chain: b.Chain, Problem: v.Current}
					_, err = m.shippers[2].ReportDamage(t.Context(), report)
					m.must(err)
				}
				m.pass(2 * short.Keep)
				if b := m.status(); !strings.Contains(b.Damage, pack) || len(m.store.names(old.Prefix())) == 0 {
					t.Errorf("the status is %+v, and the store has %q", b, m.store.names(""))
				}
				m.sync(true)
				if m.pass(2 * short.Keep); m.status().Damaged || len(m.store.names(old.Prefix())) > 0 {
					t.Errorf("after a full backup, the status is %+v", m.status())
				}
			})
		})
	}
}

// A copy of the cluster that begins a chain of its own overwrites no round, but readers would prefer that chain.
func TestLaterChainOfCopyHalts(t *testing.T) {
	simulate(t, func(t *testing.T, m *model) {
		m.startBackup(settings)
		before := m.sync(false).Latest
		other := format.Chain(now())
		m.must(m.store.Create(t.Context(), other.RoundName(0), []byte("round"), nil))
		m.pass(2 * settings.Interval)
		if b := m.status(); !b.Halted || b.Latest != before || !strings.Contains(b.Error, other.String()) {
			t.Errorf("the status is %+v", b)
		}
	})
}

// A change touches only the settings that it names, and a shorter Keep needs approval of the loss as it is now.
func TestConcurrentChangesOfSettings(t *testing.T) {
	simulate(t, func(t *testing.T, m *model) {
		m.startBackup(settings)
		ask := control.Consent{Ask: true}
		change := func(c control.BackupChange, want time.Duration) string {
			t.Helper()
			reply := m.configure(c)
			if got := m.status().Keep; got != want {
				t.Fatalf("after %+v the backup keeps %v, want %v", c, got, want)
			}
			return reply.Loss
		}
		short, long := settings.Keep/2, settings.Keep*2
		change(control.BackupChange{Keep: &short, Consent: control.Consent{DryRun: true}}, settings.Keep)
		first := change(control.BackupChange{Keep: &short, Consent: ask}, settings.Keep)
		change(control.BackupChange{Keep: &long, Consent: ask}, long)
		change(control.BackupChange{Limit: new(int64(50_000)), Consent: ask}, long)
		second := change(control.BackupChange{Keep: &short, Consent: control.Consent{Ask: true, Approved: first}}, long)
		change(control.BackupChange{Keep: &short, Consent: control.Consent{Ask: true, Approved: second}}, short)
	})
}
