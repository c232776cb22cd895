package backup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"filippo.io/age"
	"golang.org/x/sys/unix"

	"dfs/internal/api/control"
	"dfs/internal/backup/archive"
	"dfs/internal/backup/format"
	"dfs/internal/backup/intake"
	"dfs/internal/backup/store"
	"dfs/internal/fs/contents"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/retention"
	"dfs/internal/streams"
	"dfs/namespace"
	"dfs/namespace/retain"
	"dfs/shards/group"
)

// BF1, BA1, BA2: whichever object is damaged in whichever way, Verify names it, and a restore loses at most the
// files of one pack.
func TestDamagedObject(t *testing.T) {
	t.Run("plain", func(t *testing.T) { testDamagedObject(t, false) })
	t.Run("striped", func(t *testing.T) { testDamagedObject(t, true) })
}

func testDamagedObject(t *testing.T, stripes bool) {
	simulate(t, func(t *testing.T, m *model) {
		m.stripes = stripes
		m.startBackup(settings)
		for range 3 {
			for range 12 {
				m.change(1 << 30)
			}
			m.sync(false)
		}
		b := m.status()
		m.must(m.shippers[1].Stop(t.Context()))
		names, losses := m.store.names(""), 0
		for i, name := range names {
			s := m.store.clone()
			switch object := slices.Clone(s.objects[name]); i % 4 {
			case 0:
				s.objects[name] = object[:len(object)-1]
			case 1:
				object[len(object)/2]++
				s.objects[name] = object
			case 2:
				s.objects[name] = s.objects[names[(i+2)%len(names)]]
			default:
				delete(s.objects, name)
			}
			for _, keys := range []format.Identities{nil, {quickKey{}}} {
				v, err := (&archive.Archive{Store: s, Keys: keys, InMemory: true}).Verify(t.Context(), format.Chain(b.Chain), b.Rounds)
				mayLack := s.objects[name] == nil && strings.HasPrefix(name, format.AnnouncementPrefix) // 0.2.0 writes none
				if err == nil && len(v.Problems) == 0 && mayLack {
					continue
				}
				if err != nil || len(v.Problems) != 1 || !strings.Contains(v.Problems[0], "/target/"+name+" is") {
					t.Fatalf("Verify with %s damaged: %+v, %v", name, v, err)
				}
			}
			restored, result, err := restore(t, open(s), 0, 2)
			isPack := strings.Contains(name, "/data/")
			if m.must(err); isPack != (len(result.Damage) == 1 && strings.Contains(result.Damage[0], name)) {
				t.Fatalf("a restore with %s damaged: %+v", name, result)
			}
			m.checkRestored(restored, result.At, isPack)
			for name, f := range m.files() {
				if _, err := restored.read(f.ino, hlc.Latest); (err != nil) != slices.Contains(result.LostFiles, "/"+name) {
					t.Errorf("reading %s: %v; but the lost files are %q", name, err, result.LostFiles)
				}
			}
			extracted, err := m.checkExtracted(open(s), 0)
			if slices.Sort(result.LostFiles); err != nil || !slices.Equal(extracted.LostFiles, result.LostFiles) {
				t.Errorf("an extraction with %s damaged: %+v, %v; the restore has lost %q", name, extracted, err, result.LostFiles)
			}
			if losses += len(result.LostFiles); len(result.LostFiles) == len(m.files()) {
				t.Errorf("%s has cost all files", name)
			}
		}
		if losses == 0 {
			t.Error("no damage has cost a file")
		}
	})
}

// If both copies of a part are damaged, the moments before it remain, and so does a later chain.
func TestBothCopiesDamaged(t *testing.T) {
	simulate(t, func(t *testing.T, m *model) {
		m.fill(3, 100)
		m.startBackup(settings)
		first := m.sync(false)
		intact := m.store.names("/rows/")
		m.fill(3, 100)
		second := m.sync(false)
		for _, name := range m.store.names("/rows/") {
			if !slices.Contains(intact, name) {
				m.must(m.store.Delete(t.Context(), name))
			}
		}
		_, _, err := restore(t, open(m.store), 0)
		if errs.KindOf(err) != errs.Corrupt || !strings.Contains(err.Error(), "/rows/") || !strings.Contains(hint.Of(err), first.Latest.String()) {
			t.Errorf("the latest moment: %v (%s)", err, hint.Of(err))
		}
		_, err = m.checkExtracted(open(m.store), first.Latest)
		m.must(err)
		m.sync(true)
		_, err = m.checkExtracted(open(m.store), second.Latest)
		m.must(err)
	})
}

func TestMomentOrKeyIsWrong(t *testing.T) {
	simulate(t, func(t *testing.T, m *model) {
		m.fill(1, 100)
		if _, err := open(newMemStore()).Load(t.Context(), 0); errs.KindOf(err) != errs.NotFound {
			t.Errorf("an empty store: %v", err)
		}
		m.startBackup(settings)
		latest := m.sync(false).Latest
		for at, want := range map[hlc.Timestamp]errs.Kind{latest + 1: errs.Future, m.born - 1: errs.BeforeBeginning} {
			if _, err := open(m.store).Load(t.Context(), at); errs.KindOf(err) != want {
				t.Errorf("at %d: %v, want %v", at, err, want)
			}
		}
		other, _ := age.GenerateX25519Identity()
		_, err := (&archive.Archive{Store: m.store, Keys: format.Identities{other}}).Load(t.Context(), 0)
		if !errors.Is(err, format.ErrWrongKey) || !strings.Contains(err.Error(), "/rounds/") {
			t.Errorf("with another key: %v", err)
		}
	})
}

// A moment between two cuts is refused if the cluster has discarded a part of it before the upload. The hint has
// the cuts.
func TestIncompleteMomentIsRefused(t *testing.T) {
	for name, discard := range map[string]func(m *model){
		"thinned": (*model).thin,
		"expired": func(m *model) { m.expire("file1") },
		"purged":  func(m *model) { m.purge("file1") },
		"renamed": func(m *model) { m.create(); m.expireNames(0) },
		"erased":  func(m *model) { ino := m.files()["file1"].ino; m.remove("file1"); m.expireNames(ino) },
		"trimmed": (*model).trimStream,
		"deleted": func(m *model) { m.onStream(streams.Op{Code: streams.Delete}, nil) },
		"retyped": func(m *model) { m.onStream(streams.Op{Code: streams.Create, Spec: []byte("new"), Replace: true}, nil) },
	} {
		t.Run(name, func(t *testing.T) {
			simulate(t, func(t *testing.T, m *model) {
				m.fill(1, 100)
				m.startBackup(settings)
				before := m.sync(false).Latest
				m.write("file1", 0, m.random(100))
				at := now()
				m.write("file1", 0, m.random(100))
				discard(m)
				m.collect()
				after := m.sync(false).Latest
				c, _, err := restore(t, open(m.store), at)
				if help := hint.Of(err); errs.KindOf(err) != errs.Stale || !strings.Contains(help, before.String()) ||
					name != "thinned" && !strings.Contains(help, after.String()) {
					t.Errorf("%v (%s)", err, help)
				}
				c.do(retain.Snapshot{Name: "the-cluster-still-serves"})
			})
		})
	}
}

// BA1: what the cluster has discarded before the upload costs only the moments and the files that needed it.
func TestDiscardsAreRepeated(t *testing.T) {
	for _, isSnapshot := range []bool{false, true} {
		t.Run(fmt.Sprint("snapshot=", isSnapshot), func(t *testing.T) {
			simulate(t, func(t *testing.T, m *model) { testDiscards(t, m, isSnapshot) })
		})
	}
}

func testDiscards(t *testing.T, m *model, isSnapshot bool) {
	files := m.fill(4, 100)
	purged, purgedEarlier, deleted, busy := files[0], files[1], files[2], files[3]
	m.moments = append(m.moments, moment{m.do(retain.Snapshot{Name: "old"}).Timestamp, m.files()})
	for _, name := range files {
		m.write(name, 0, m.random(100))
	}
	gone := m.files()[deleted].ino
	m.remove(deleted)
	at := now()
	cutoff := at // as for a rule that keeps some time
	if isSnapshot {
		at = m.do(retain.Snapshot{Name: "s"}).Timestamp
	}
	m.write(busy, 0, m.random(100))
	m.write(purged, 0, m.random(100))
	m.create()
	m.do(retain.RemoveSnapshot{Name: "old"})
	if isSnapshot {
		cutoff = now()
	}
	horizon := retain.Horizon{Before: cutoff, Stable: cutoff}
	m.do(retain.Expire{Cutoff: cutoff, Inodes: []retain.InodeHorizon{
		{Ino: ids.RootIno, Horizon: horizon}, {Ino: gone, Horizon: retain.Erased},
		{Ino: m.files()[busy].ino, Horizon: horizon},
	}})
	m.purge(purged)
	m.purge(purgedEarlier)
	m.collect()
	m.startBackup(settings)
	m.sync(false)

	restored, result, err := restore(t, open(m.store), at)
	if m.must(err); !slices.Equal(result.LostFiles, []string{"/" + purged}) || len(result.Damage) > 0 {
		t.Errorf("the result is %+v", result)
	}
	m.checkRestored(restored, at, true)
	names := restored.latest(ids.Namespace)
	for name, f := range m.filesAt(at) {
		if _, err := restored.read(f.ino, hlc.Latest); (err != nil) != (name == purged) ||
			retain.RulesOf(names).Readable(f.ino, at, retain.Contents) == (name == purged) {
			t.Errorf("reading %s: %v", name, err)
		}
	}
	if _, err := retain.FindSnapshot(names, ids.RootIno, "old"); err == nil || len(retain.PurgeRecords(names)) != 2 {
		t.Errorf("there are the snapshots %v and the purges %v", retain.AllSnapshots(names), retain.PurgeRecords(names))
	}
}

// The contents that a mount had stored ahead of their name would otherwise take space for ever.
func TestNamelessContentsAreDropped(t *testing.T) {
	simulate(t, func(t *testing.T, m *model) {
		m.submit(shardOf(77), contents.Write{Ino: 77}.Encode(), m.random(100))
		m.startBackup(settings)
		m.sync(false)
		restored, _, err := restore(t, open(m.store), 0)
		if m.must(err); contents.Usage(restored.latest(shardOf(77))) != 0 {
			t.Error("the contents are still there")
		}
	})
}

func TestExtractRestoresMetadata(t *testing.T) {
	simulate(t, func(t *testing.T, m *model) {
		create := func(dir ids.Ino, name string, mode uint32, target string) ids.Ino {
			r, err := namespace.DecodeCreateResult(m.do(namespace.Create{Parent: dir, Name: name, Mode: mode, Target: target, UID: 12, GID: 34}).Body)
			m.must(err)
			return r.Ino
		}
		dir := create(create(ids.RootIno, "a", unix.S_IFDIR|0o755, ""), "b", unix.S_IFDIR|0o550, "")
		file := create(dir, "file", unix.S_IFREG|0o640, "")
		create(dir, "symlink", unix.S_IFLNK|0o777, "/nowhere")
		create(dir, "fifo", unix.S_IFIFO|0o600, "")
		m.do(namespace.Link{Ino: file, Parent: dir, Name: "link"})
		m.do(namespace.SetXattr{Ino: file, Name: "user.colour", Value: []byte("red")})
		written := m.submit(shardOf(file), contents.Write{Ino: file, Off: 1 << 30}.Encode(), []byte("end")).Timestamp
		m.startBackup(settings)
		m.sync(false)

		a := open(m.store)
		im, err := a.Load(t.Context(), 0)
		m.must(err)
		defer im.Close()
		to := t.TempDir()
		result, err := im.Extract(t.Context(), "a/b/", to)
		m.must(err)
		t.Cleanup(func() { os.Chmod(filepath.Join(to, "b"), 0o700) })
		stat := func(name string) (st syscall.Stat_t) {
			m.must(syscall.Lstat(filepath.Join(to, name), &st))
			return st
		}
		st := stat("b/file")
		if st.Mode != unix.S_IFREG|0o640 || st.Size != 1<<30+3 || st.Blocks > 1000 || st.Mtim.Nano() != int64(written) ||
			st.Ino != stat("b/link").Ino || os.Geteuid() == 0 && (st.Uid != 12 || st.Gid != 34) {
			t.Errorf("the file: %+v", st)
		}
		if target, _ := os.Readlink(filepath.Join(to, "b/symlink")); target != "/nowhere" ||
			stat("b").Mode != unix.S_IFDIR|0o550 || stat("b/fifo").Mode != unix.S_IFIFO|0o600 {
			t.Errorf("the link leads to %q, and the directory and the pipe have modes %o and %o", target, stat("b").Mode, stat("b/fifo").Mode)
		}
		value := make([]byte, 3)
		if _, err := unix.Getxattr(filepath.Join(to, "b/file"), "user.colour", value); (string(value) == "red") == (len(result.Failed) > 0) {
			t.Errorf("the attribute is %q (%v), and the failures are %v", value, err, result.Failed)
		}
		for name, want := range map[string]errs.Kind{"/a/b": errs.Exists, "/a/c": errs.NotFound, "/a/b/symlink/x": errs.NotDirectory} {
			if _, err := im.Extract(t.Context(), name, to); errs.KindOf(err) != want {
				t.Errorf("extracting %s: %v, want %v", name, err, want)
			}
		}
		if entries, _ := os.ReadDir(to); len(entries) != 1 {
			t.Errorf("the directory has %v", entries)
		}
	})
}

// BI1: a cluster that has been used keeps its data, and keeps serving.
func TestRestoreNeedsEmptyCluster(t *testing.T) {
	uses := map[string]func(c *cluster){
		"file":     func(c *cluster) { c.do(namespace.Create{Parent: ids.RootIno, Name: "d", Mode: unix.S_IFDIR}) },
		"snapshot": func(c *cluster) { c.do(retain.Snapshot{Name: "s"}) },
		"stream":   func(c *cluster) { newModel(c, 0) },
	}
	for name, use := range uses {
		t.Run(name, func(t *testing.T) {
			simulate(t, func(t *testing.T, _ *model) {
				c := newCluster(t, 1, 2)
				in := c.receive()
				if err := c.beginWithRace(in, func() { use(c) }); errs.KindOf(err) != errs.NotEmpty {
					t.Errorf("with a use between the check and the seal: %v", err)
				}
				if _, err := in.Check(t.Context(), 0); errs.KindOf(err) != errs.NotEmpty {
					t.Errorf("Check: %v", err)
				}
				for sub := range ids.Subgroup(dataShards + 1) {
					if state := c.owner(sub).State(sub); state != group.Owned || in.Restoring() {
						t.Errorf("subgroup %d is in state %d", sub, state)
					}
				}
			})
		})
	}
}

// A failing is a cluster that fails at some step of a restore.
type failing struct {
	*intake.Intake
	imports chan struct{} // has room for those that succeed
	finish  func(control.FinishRestoreRequest) error
}

var errCutOff = errors.New("cut off")

func (f failing) Import(ctx context.Context, req control.ImportRequest) error {
	select {
	case f.imports <- struct{}{}:
		return f.Intake.Import(ctx, req)
	default:
		return errCutOff
	}
}

func (f failing) Finish(_ context.Context, req control.FinishRestoreRequest) error {
	return f.finish(req)
}

// BI2: a restore that is cut off, or has lost an import in a crash, serves nothing. The next one starts over, even
// with another moment.
func TestRestoreStartsOver(t *testing.T) {
	simulate(t, func(t *testing.T, m *model) {
		m.fill(6, 1000)
		m.startBackup(settings)
		earlier := m.sync(false).Latest
		m.fill(6, 1000)
		m.sync(false)
		c := newCluster(t, 2)
		in := c.receive()
		attempt := func(at hlc.Timestamp, to archive.Cluster) error {
			im, err := open(m.store).Load(t.Context(), at)
			m.must(err)
			defer im.Close()
			_, err = im.Restore(t.Context(), to)
			return err
		}
		var last control.FinishRestoreRequest
		for _, to := range []failing{
			{in, make(chan struct{}, 3), nil},
			{in, make(chan struct{}, 100), func(req control.FinishRestoreRequest) error {
				last = req
				req.Imports = slices.Clone(req.Imports)
				req.Imports[2]++
				return in.Finish(t.Context(), req)
			}},
		} {
			if err := attempt(0, to); err == nil || !in.Restoring() || c.owner(ids.Namespace).State(ids.Namespace) == group.Owned {
				t.Fatalf("a restore that failed: %v", err)
			}
		}
		m.must(attempt(earlier, in))
		if err := in.Finish(t.Context(), last); errs.KindOf(err) != errs.Stale {
			t.Errorf("the end of an earlier attempt: %v", err)
		}
		m.checkRestored(c, earlier, false)
		if err := attempt(0, in); errs.KindOf(err) != errs.NotEmpty {
			t.Errorf("a further restore: %v", err)
		}
	})
}

// BA1: the cluster has thinned its history after the moment to restore, but before the upload. A snapshot from an
// earlier round stays, although the cluster has deleted it too.
func TestHistoryThatWasThinnedLater(t *testing.T) {
	simulate(t, func(t *testing.T, m *model) {
		name := m.fill(1, 100)[0]
		m.moments = append(m.moments, moment{m.do(retain.Snapshot{Name: "s"}).Timestamp, m.files()})
		m.startBackup(settings)
		m.sync(false)
		for range 3 {
			m.write(name, 0, m.random(100))
			m.pass(time.Second)
		}
		at := now()
		m.do(retain.RemoveSnapshot{Name: "s"})
		m.do(retain.SetPolicy{Policy: retention.Policy{All: time.Second / 2}})
		m.do(retain.Thin{Now: now()})
		m.collect()
		m.sync(false)
		restored, _, err := restore(t, open(m.store), at)
		m.must(err)
		m.checkRestored(restored, at, false)
	})
}

// BA1: a version that was purged before the upload is lost, and not a file of zeros.
func TestPurgedVersionIsLost(t *testing.T) {
	simulate(t, func(t *testing.T, m *model) {
		name := m.fill(2, 100)[0]
		at := m.do(retain.Snapshot{Name: "s"}).Timestamp
		m.write(name, 0, m.random(100))
		m.purge(name)
		m.collect()
		m.startBackup(settings)
		m.sync(false)
		if result, err := m.checkExtracted(open(m.store), at); err != nil || !slices.Equal(result.LostFiles, []string{"/" + name}) {
			t.Errorf("got %+v, %v", result, err)
		}
	})
}

// A new recipient begins a full backup, after which its key suffices. A full backup by hand also mends the descriptor.
func TestNewKey(t *testing.T) {
	simulate(t, func(t *testing.T, m *model) {
		old, _ := age.GenerateX25519Identity()
		first := settings
		first.Recipients = []string{old.Recipient().String()}
		m.fill(2, 100)
		m.startBackup(first)
		early := m.sync(false).Latest
		m.store.change(func() { m.store.objects[format.DescriptorName] = []byte("damaged") })
		m.store.allow(0)
		m.configure(control.BackupChange{Recipients: settings.Recipients})
		m.pass(time.Second)
		s, next := m.store.clone(), format.Chain(m.status().Full.Began)
		m.must(s.Create(t.Context(), next.PackName("left", 0), nil, nil))
		if v, err := open(s).Verify(t.Context(), 0, 0); !errors.Is(err, format.ErrWrongKey) {
			t.Errorf("Verify with a key that can restore nothing yet: %+v, %v", v, err)
		}
		m.store.allow(-1)
		m.pass(settings.Interval)
		for _, at := range []hlc.Timestamp{0, early} {
			_, err := m.checkExtracted(open(m.store), at)
			m.must(err)
		}
		m.sync(true)
		if v, err := open(m.store).Verify(t.Context(), 0, 0); err != nil || len(v.Problems) > 0 {
			t.Errorf("Verify: %+v, %v", v, err)
		}
	})
}

// Under object lock an attacker can only add objects, such as a chain that seems both older and more recent.
func TestForgedChainIsIgnored(t *testing.T) {
	simulate(t, func(t *testing.T, m *model) {
		m.fill(2, 100)
		m.startBackup(settings)
		b := m.sync(false)
		m.pass(time.Second)
		attack, name := time.Now(), format.Chain(1).RoundName(0)
		forged, err := format.Round{Cut: now(), Shards: dataShards}.Encode(name, format.Recipients{key.Recipient()})
		m.must(cmp.Or(err, m.store.Create(t.Context(), name, forged, nil)))
		byTime, byName := open(m.store), open(m.store)
		byTime.UploadedBefore, byName.Chain = attack, format.Chain(b.Chain)
		for _, a := range []*archive.Archive{byTime, byName} {
			if result, err := m.checkExtracted(a, 0); err != nil || result.At != b.Latest {
				t.Errorf("got %+v, %v", result, err)
			}
		}
	})
}

// A share that goes away during a restore is not damage, for which the cluster would begin to serve without files.
func TestTargetVanishes(t *testing.T) {
	simulate(t, func(t *testing.T, m *model) {
		m.fill(2, 100)
		m.startBackup(settings)
		m.sync(false)
		s, c := m.store.clone(), newCluster(t)
		im, err := open(s).Load(t.Context(), 0)
		m.must(err)
		defer im.Close()
		s.change(func() { clear(s.objects) })
		in := c.receive()
		if _, err := im.Restore(t.Context(), in); errs.KindOf(err) != errs.Unavailable || !in.Restoring() {
			t.Errorf("Restore: %v", err)
		}
	})
}

// BA3: the deletion of a long chain takes hours, in which the others must stay readable.
func TestOldChainIsBeingDeleted(t *testing.T) {
	simulate(t, func(t *testing.T, m *model) {
		m.fill(2, 100)
		m.startBackup(settings)
		old := format.Chain(m.sync(false).Chain)
		m.sync(true)
		expiring := func() *archive.Archive {
			s := m.store.clone()
			s.beforeRead = func(name string) error {
				if strings.HasPrefix(name, old.RoundPrefix()) {
					for _, round := range s.names(old.RoundPrefix()) {
						m.must(s.Delete(t.Context(), round))
					}
				}
				return nil
			}
			return open(s)
		}
		if _, err := m.checkExtracted(expiring(), 0); err != nil {
			t.Errorf("the latest moment: %v", err)
		}
		if chains, err := expiring().Chains(t.Context()); err != nil || len(chains) != 1 {
			t.Errorf("Chains: %+v, %v", chains, err)
		}
	})
}

// BA6: an object with a bad sector is named, and its copy serves. But the fault may pass, so no reader calls
// the object damaged or a file lost. An extraction, which can be repeated, brings back the other files.
func TestObjectCannotBeRead(t *testing.T) {
	simulate(t, func(t *testing.T, m *model) {
		m.fill(4, 100)
		m.startBackup(settings)
		m.sync(false)
		m.fill(2, 100)
		m.sync(false)
		s := m.store.clone()
		for _, bad := range s.names("") {
			s.beforeRead = func(name string) error {
				if name == bad {
					return errs.Wrap(errs.IO, store.ErrUnreadable, "read %s", name)
				}
				return nil
			}
			v, err := open(s).Verify(t.Context(), 0, 0)
			if !strings.Contains(fmt.Sprint(err), bad) || len(v.Problems) > 0 {
				t.Errorf("Verify with %s: %+v, %v", bad, v, err)
			}
			isPack := strings.Contains(bad, "/data/")
			result, err := m.checkExtracted(open(s), 0)
			if err != nil || isPack != (len(result.Failed) > 0) || len(result.LostFiles)+len(result.Damage) > 0 {
				t.Errorf("an extraction with %s: %+v, %v", bad, result, err)
			}
			if _, _, err := restore(t, open(s), 0); isPack != (err != nil) || isPack && store.Judge(err) != store.Unreadable {
				t.Errorf("a restore with %s: %v", bad, err)
			}
		}
	})
}

// The owner of the directory into which root extracts can rename all that is in there.
func TestStageIsReplaced(t *testing.T) {
	simulate(t, func(t *testing.T, m *model) {
		name := m.fill(1, 100)[0]
		m.startBackup(settings)
		m.sync(false)
		s, to, other := m.store.clone(), t.TempDir(), t.TempDir()
		m.must(os.WriteFile(filepath.Join(other, name), []byte("mine"), 0o600))
		im, err := open(s).Load(t.Context(), 0)
		m.must(err)
		defer im.Close()
		s.beforeRead = func(string) error {
			stages, err := filepath.Glob(to + "/.dfs-backup-*")
			return cmp.Or(err, os.Rename(stages[0], filepath.Join(to, "moved")), os.Symlink(other, stages[0]))
		}
		_, _ = im.Extract(t.Context(), name, to) // it cannot remove the stage
		if got, err := os.ReadFile(filepath.Join(other, name)); string(got) != "mine" {
			t.Errorf("the other file has %q, %v", got, err)
		}
		if got, err := os.ReadFile(filepath.Join(to, name)); len(got) != 100 {
			t.Errorf("the extracted file has %q, %v", got, err)
		}
	})
}

// A countingKey counts the objects that it decrypts.
type countingKey struct{ count atomic.Int64 }

func (k *countingKey) Unwrap(stanzas []*age.Stanza) ([]byte, error) {
	k.count.Add(1)
	return quickKey{}.Unwrap(stanzas)
}

// BF1: a reader decrypts only the last round, and still notices any round that was made without a recipient.
func TestLastRoundVouchesForOthers(t *testing.T) {
	simulate(t, func(t *testing.T, m *model) {
		m.startBackup(settings)
		for range 5 {
			m.fill(1, 100)
			m.sync(false)
		}
		b := m.status()
		var counting countingKey
		_, err := (&archive.Archive{Store: m.store, Keys: format.Identities{&counting}}).Chains(t.Context())
		if want := 1 + min(1, len(m.store.names("/idle/"))); err != nil || int(counting.count.Load()) != want {
			t.Errorf("%d objects were decrypted (%v), want %d", counting.count.Load(), err, want)
		}
		other, _ := age.GenerateX25519Identity()
		for number := range b.Rounds {
			s := m.store.clone()
			name := format.Chain(b.Chain).RoundName(number)
			round, err := format.DecodeRound(name, s.objects[name], nil)
			m.must(err)
			round.Born++
			s.objects[name], err = round.Encode(name, format.Recipients{other.Recipient()})
			m.must(err)
			if _, err := open(s).Load(t.Context(), 0); !errors.Is(err, format.ErrWrongKey) {
				t.Errorf("with round %d replaced: %v", number, err)
			}
		}
	})
}
