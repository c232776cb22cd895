package backup

import (
	"bytes"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"dfs/internal/api/control"
	"dfs/internal/backup/format"
	"dfs/internal/fs/contents"
	"dfs/internal/fs/fsmachine"
	"dfs/internal/leaf/checksum"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/shards/statemachine"
	"dfs/versionlog/record"
)

// A faultyMachine is the filesystem with a bug that a test can turn on: imported rows are off by one byte.
type faultyMachine struct {
	fsmachine.Machine
	misplaces atomic.Bool
}

func (f *faultyMachine) Relocate(sub ids.Subgroup, key, value []byte, ref statemachine.DataRef) []byte {
	if f.misplaces.Load() {
		ref.Off++
	}
	return f.Machine.Relocate(sub, key, value, ref)
}

// moveAway moves a subgroup to the other group.
func (c *cluster) moveAway(sub ids.Subgroup) { c.move(3-c.owner(sub).ID, sub) }

// misplace is moveAway with the bug of faultyMachine.
func (c *cluster) misplace(sub ids.Subgroup) {
	c.machine.misplaces.Store(true)
	c.moveAway(sub)
	c.machine.misplaces.Store(false)
}

// createInShard creates files until one is in a shard, and returns that file.
func (m *model) createInShard(sub ids.Subgroup) string {
	for {
		name := m.create()
		if shardOf(m.files()[name].ino) == sub {
			return name
		}
	}
}

// originalAndCopy writes a file of several blocks in shard 1, and copies a range of it to a file in shard 3.
func (m *model) originalAndCopy(off, length int) (original, copied string) {
	original = m.createInShard(1)
	copied = m.createInShard(3)
	m.write(original, 0, m.random(originalSize))
	m.cloneRange(m.files()[original], 0, off, length, copied)
	return original, copied
}

const originalSize = 5*record.BlockSize + 100

// checkLosses checks that an extraction and a restore of the latest moment lose exactly some files, and have the right
// bytes for all others. It returns the problems that Verify finds.
func (m *model) checkLosses(s *memStore, lost ...string) (problems string) {
	m.Helper()
	extracted, err := m.checkExtracted(open(s), 0)
	m.must(err)
	c, restored, err := restore(m.T, open(s), 0, 3)
	m.must(err)
	m.checkRestored(c, restored.At, len(lost) > 0)
	if !slices.Equal(extracted.LostFiles, lost) || !slices.Equal(restored.LostFiles, lost) {
		m.Errorf("the extraction has lost %q and the restore %q, want %q", extracted.LostFiles, restored.LostFiles, lost)
	}
	v, err := open(s).Verify(m.Context(), 0, 0)
	m.must(err)
	return strings.Join(v.Problems, "\n")
}

// syncAndCheck brings the backup up to date, and checks that it has everything and reports no damage.
func (m *model) syncAndCheck() {
	m.Helper()
	damage := m.sync(false).Damage
	if problems := damage + m.checkLosses(m.store); problems != "" {
		m.Error(problems)
	}
}

// firstRef returns where the first extent of a file has its data.
func (m *model) firstRef(name string) (ref statemachine.DataRef) {
	ino := m.files()[name].ino
	contents.Extents(m.latest(shardOf(ino)), ino, ino+1, func(e contents.Extent, _ bool) bool {
		ref = statemachine.DataRef(e.Data())
		return false
	})
	return ref
}

// checkData compares the contents of a file with the checksum in a reference to them.
func (m *model) checkData(name string, ref statemachine.DataRef) error {
	f := m.files()[name]
	r := m.owner(shardOf(f.ino))
	return r.CheckData(ref, f.data, func(lsn uint64, off int, p []byte) error {
		return r.Engine.Data().ReadData(m.Context(), lsn, off, p)
	})
}

// zeroPack replaces the contents of a pack with zeros, as a faulty shipper would: the object itself is valid.
func (m *model) zeroPack(s *memStore, name string) {
	data, err := format.Decrypt(name, s.objects[name], format.Identities{key})
	m.must(err)
	var w format.Writer
	w.Begin(name, format.Recipients{key.Recipient()}, len(data))
	w.Append(make([]byte, len(data)))
	object, err := w.End()
	m.must(err)
	s.change(func() { s.objects[name] = object })
}

// The erased data of an open file stays unreadable in any number of moves, and does not replace that of a copy.
func TestErasedDataStaysErased(t *testing.T) {
	for name, isPartial := range map[string]bool{"whole record": false, "part of a record": true} {
		t.Run(name, func(t *testing.T) {
			simulate(t, func(t *testing.T, m *model) {
				original, _ := m.originalAndCopy(5000, 6000)
				ino := m.files()[original].ino
				if !isPartial {
					m.moveAway(3)
				}
				m.purgeOpen(original)
				m.erase()
				for range 2 {
					m.moveAway(1)
					m.moveAway(3)
					if _, err := m.read(ino, hlc.Latest); errs.KindOf(err) != errs.Stale {
						t.Fatalf("reading the purged file: %v", err)
					}
				}
				m.startBackup(settings)
				m.syncAndCheck()
			})
		})
	}
}

// A move puts several writes into one record. The checksum of a part of one write outlasts the erasure of all around
// that part, and then a restore and a further backup.
func TestChecksumOutlastsErasure(t *testing.T) {
	simulate(t, func(t *testing.T, m *model) {
		before := m.createInShard(1)
		m.write(before, 0, m.random(1000))
		original, copied := m.originalAndCopy(9000, 100)
		after := m.createInShard(1)
		m.write(after, 0, m.random(9000))
		m.move(2, 1, 3)
		for _, name := range []string{before, original, after} {
			m.purgeOpen(name)
		}
		m.erase()
		wrong := m.firstRef(copied)
		wrong.Sum.CRC++
		if err := m.checkData(copied, wrong); errs.KindOf(err) != errs.Corrupt {
			t.Errorf("after the erasure, a wrong checksum gives %v", err)
		}
		m.startBackup(settings)
		m.syncAndCheck()

		restored, _, err := restore(t, open(m.store), 0)
		m.must(err)
		m.cluster = restored
		m.write(copied, 10, m.random(20))
		m.startBackup(settings)
		m.syncAndCheck()
	})
}

// BS1: a file is copied and purged after the cut, but before the upload has reached it.
func TestPurgeDuringUpload(t *testing.T) {
	simulate(t, func(t *testing.T, m *model) {
		m.fill(12, 1000)
		original := m.createInShard(3)
		m.write(original, 0, m.random(originalSize))
		m.partBytes = 200
		m.startShippers(newMemStore())
		m.store.allow(4) // the descriptor and the empty first round
		m.must(m.shippers[1].Init(t.Context(), settings))
		m.pass(time.Second)
		m.cloneRange(m.files()[original], 0, 100, 200, m.createInShard(1))
		m.purgeOpen(original)
		purged := now()
		m.erase()
		m.store.allow(-1)
		m.pass(5 * time.Second)
		if latest := m.status().Latest; latest < purged {
			t.Errorf("the backup ends at %v, before the purge at %v", latest, purged)
		}
		m.syncAndCheck()
	})
}

// BS1: a copy that was under way takes effect after the purge of its original, and after the cut.
func TestCopyOutlastsPurge(t *testing.T) {
	simulate(t, func(t *testing.T, m *model) {
		m.fill(12, 1000)
		name := m.createInShard(3)
		m.write(name, 0, m.random(originalSize))
		original := m.files()[name]
		m.purgeOpen(name)
		m.partBytes = 200
		m.startShippers(newMemStore())
		m.store.allow(4) // the descriptor and the empty first round
		m.must(m.shippers[1].Init(t.Context(), settings))
		m.pass(time.Second)
		m.cloneRange(original, 0, 100, 200, m.createInShard(1))
		m.erase()
		m.store.allow(-1)
		m.syncAndCheck()
	})
}

// BS7: a move has put other bytes in the place of a file's. The backup reports that, and has the other files.
func TestFaultyMoveIsDetected(t *testing.T) {
	for _, size := range []int{originalSize, 5000} {
		t.Run(fmt.Sprint(size), func(t *testing.T) {
			simulate(t, func(t *testing.T, m *model) {
				_, copied := m.originalAndCopy(0, 100)
				m.write(copied, 0, m.random(originalSize))
				m.truncate(copied, size)
				m.purge(copied)
				m.collect()
				m.misplace(3)
				m.startBackup(settings)
				_, err := m.shippers[1].ReportDamage(t.Context(), control.BackupDamage{Chain: m.sync(false).Chain})
				m.must(err)
				if b := m.status(); !b.Damaged || !strings.Contains(b.Damage, fmt.Sprint("inode ", m.files()[copied].ino)) {
					t.Errorf("the status is %+v", b)
				}
				if m.checkLosses(m.store, "/"+copied) == "" {
					t.Error("Verify has found nothing")
				}
				m.purgeOpen(copied)
				m.sync(true)
				if b := m.status(); b.Damaged {
					t.Errorf("without that file, the status is %+v", b)
				}
			})
		})
	}
}

// BS7 for streams.
func TestFaultyMoveOfStreamIsDetected(t *testing.T) {
	simulate(t, func(t *testing.T, m *model) {
		m.appendBatch()
		m.misplace(stream.Subgroup(dataShards))
		m.startBackup(settings)
		if b := m.sync(false); !strings.Contains(b.Damage, stream.Name+`"`) {
			t.Errorf("the status is %+v", b)
		}
		if _, result, err := restore(t, open(m.store), 0); err != nil || len(result.LostPrograms) != 1 {
			t.Errorf("the result is %+v, %v", result, err)
		}
	})
}

// A move does not give up its intact data for a wrong copy in the destination, and neither does the backup.
func TestWrongCopyIsNotShared(t *testing.T) {
	simulate(t, func(t *testing.T, m *model) {
		_, copied := m.originalAndCopy(0, originalSize)
		m.misplace(1)
		m.moveAway(3)
		f := m.files()[copied]
		if data, err := m.read(f.ino, hlc.Latest); err != nil || !bytes.Equal(data, f.data) {
			t.Fatalf("the copy has changed: %v", err)
		}
		m.startBackup(settings)
		m.sync(false)
		m.checkLosses(m.store)
	})
}

// BA1: two groups have uploaded the same data. Readers notice wrong bytes in either pack, and use the other.
func TestWrongBlobLoses(t *testing.T) {
	simulate(t, func(t *testing.T, m *model) {
		original, copied := m.originalAndCopy(0, originalSize)
		m.moveAway(3)
		m.startBackup(settings)
		m.sync(false)
		m.truncate(copied, 5000)
		m.sync(false)
		both := m.store.clone()
		for _, name := range m.store.names("/data/") {
			one := m.store.clone()
			m.zeroPack(one, name)
			m.zeroPack(both, name)
			if problems := m.checkLosses(one); !strings.Contains(problems, name) {
				t.Errorf("Verify does not name %s: %s", name, problems)
			}
		}
		m.checkLosses(both, "/"+original, "/"+copied)
	})
}

// The cluster has left out wrong data, and discarded that data since. Verify still reports the moments that lack it.
func TestVerifyCoversDiscardedMoments(t *testing.T) {
	for name, damage := range map[string]func(*model) (discard func()){
		"file": func(m *model) func() {
			name := m.createInShard(3)
			m.write(name, 0, m.random(originalSize))
			m.misplace(3)
			return func() { m.remove(name) }
		},
		"stream": func(m *model) func() {
			m.appendBatch()
			m.misplace(stream.Subgroup(dataShards))
			return m.trimStream
		},
	} {
		t.Run(name, func(t *testing.T) {
			simulate(t, func(t *testing.T, m *model) {
				discard := damage(m)
				m.startBackup(settings)
				m.sync(false)
				discard()
				m.thin()
				m.collect()
				m.sync(false)
				if problems := m.checkLosses(m.store); !strings.Contains(problems, "lacks the data of 1 rows") {
					t.Errorf("Verify has found %q", problems)
				}
			})
		})
	}
}

// A purged row does not protect the ends of its margins. If its own data is intact, that data does not count as wrong.
func TestErasureAcrossMarginIsNoDamage(t *testing.T) {
	simulate(t, func(t *testing.T, m *model) {
		const off, length, margin = 5000, 100, 300
		original, copied := m.originalAndCopy(off, length)
		written := m.files()[original].data
		m.purgeOpen(original)
		m.erase()
		ref := m.firstRef(copied)
		for _, sum := range []checksum.Sum{
			{CRC: checksum.Of(written[off-margin : off+length]), Before: margin},
			{CRC: checksum.Of(written[off : off+length+margin]), After: margin},
		} {
			ref.Sum = sum
			if err := m.checkData(copied, ref); err != nil {
				t.Errorf("with %+v: %v", sum, err)
			}
		}
	})
}

// A check without the key cannot find wrong bytes in a valid object, so it must not clear that damage.
func TestOnlyTheKeyClearsItsDamage(t *testing.T) {
	simulate(t, func(t *testing.T, m *model) {
		m.startBackup(settings)
		chain := m.sync(false).Chain
		for _, step := range []struct {
			decrypted     bool
			problem, want string
		}{
			{true, "wrong bytes", "wrong bytes"},
			{false, "", "wrong bytes"},
			{false, "missing", "missing"},
			{false, "", "wrong bytes"},
			{false, "missing", "missing"},
			{true, "", ""},
		} {
			report := control.BackupDamage{Chain: chain, Problem: step.problem, Decrypted: step.decrypted}
			known, err := m.shippers[1].ReportDamage(t.Context(), report)
			if err != nil || known != step.want || m.status().Damage != step.want {
				t.Fatalf("after %+v, the cluster knows of %q (%v), want %q", report, known, err, step.want)
			}
		}
	})
}

// BS1: a file is overwritten after the cut, and its history is purged before the upload has reached the file.
func TestPurgeOfHistoryDuringUpload(t *testing.T) {
	simulate(t, func(t *testing.T, m *model) {
		m.fill(12, 1000)
		name := m.createInShard(3)
		m.write(name, 0, m.random(originalSize))
		m.partBytes = 200
		m.startShippers(newMemStore())
		m.store.allow(4) // the descriptor and the empty first round
		m.must(m.shippers[1].Init(t.Context(), settings))
		m.pass(time.Second)
		m.write(name, 0, m.random(originalSize))
		m.purge(name)
		m.erase()
		m.store.allow(-1)
		m.pass(5 * time.Second)
		if problems := m.checkLosses(m.store); problems != "" {
			t.Error(problems)
		}
	})
}
