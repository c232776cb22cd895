package backup

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"dfs/internal/backup/archive"
	"dfs/internal/backup/format"
	"dfs/internal/backup/store"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/leaf/hlc"
)

// These tests give each answer of a store to the readers and to the cluster.

// addRounds backs up some rounds, each with new files, and returns the last cut.
func (m *model) addRounds(count int) (latest hlc.Timestamp) {
	for range count {
		m.fill(2, 100)
		latest = m.sync(false).Latest
	}
	return latest
}

// checkIntact checks that no reader finds fault with a backup, and that each reaches its latest moment.
func (m *model) checkIntact(s *memStore, latest hlc.Timestamp, situation string) {
	m.Helper()
	a := open(s)
	a.Warn = func(err error) { m.Errorf("%s: warning: %v", situation, err) }
	if result, err := m.checkExtracted(a, 0); err != nil || result.At != latest || len(result.LostFiles) > 0 {
		m.Errorf("%s: an extraction: %+v, %v", situation, result, err)
	}
	if v, err := a.Verify(m.Context(), 0, 0); err != nil || len(v.Problems) > 0 || v.Whole != latest {
		m.Errorf("%s: Verify: %+v, %v", situation, v, err)
	}
	if chains, err := a.Chains(m.Context()); err != nil || chains[len(chains)-1].Whole != latest {
		m.Errorf("%s: Chains: %+v, %v", situation, chains, err)
	}
}

// BA6: a listing may lack the newest objects, up to a whole chain, or any single object.
func TestStaleListing(t *testing.T) {
	simulate(t, func(t *testing.T, m *model) {
		m.startBackup(settings)
		m.addRounds(1)
		m.fill(1, 100)
		m.sync(true)
		latest := m.addRounds(2)
		names := m.store.names("")
		slices.SortStableFunc(names, func(a, b string) int { return m.store.written[a].Compare(m.store.written[b]) })
		for i := 0; i < len(names); i += 2 {
			for _, unlisted := range [][]string{names[i:], names[i : i+1]} {
				s := m.store.clone()
				for _, name := range unlisted {
					s.unlisted[name] = true
				}
				m.checkIntact(s, latest, fmt.Sprintf("without %d objects from %s", len(unlisted), names[i]))
			}
		}
	})
}

// BA6: no listing shows the latest chain. No earlier chain can point to it, because it is the first of a new backup.
// A lifecycle rule may have deleted the older announcements meanwhile.
func TestStaleListingLacksFirstChain(t *testing.T) {
	for deleted := range 3 {
		t.Run(fmt.Sprint(deleted, " deleted"), func(t *testing.T) {
			simulate(t, func(t *testing.T, m *model) {
				m.startBackup(settings)
				m.addRounds(1)
				m.sync(true)
				m.must(m.shippers[1].Stop(t.Context()))
				for number := range deleted {
					m.must(m.store.Delete(t.Context(), format.AnnouncementName(number)))
				}
				old := m.store.names("")
				m.must(m.shippers[1].Init(t.Context(), settings))
				latest := m.addRounds(2)
				s := m.store.clone()
				s.target = "s3://bucket"
				for _, name := range s.names("") {
					s.unlisted[name] = !slices.Contains(old, name)
				}
				if deleted == 2 {
					s.ghosts = []string{format.AnnouncementName(1)}
				}
				m.checkIntact(s, latest, fmt.Sprintf("without %d announcements", deleted))
			})
		})
	}
}

// Without the idle note, a reader names the cut of the last round, which has the same files.
func TestStaleListingLacksNote(t *testing.T) {
	simulate(t, func(t *testing.T, m *model) {
		m.startBackup(settings)
		cut := m.addRounds(2)
		m.sync(false)
		s := m.store.clone()
		s.unlisted[s.names("/idle/")[0]] = true
		m.checkIntact(s, cut, "without the note")
	})
}

// BS5, BS8: the cluster goes on although no listing shows its chain, and deletes all of the older chain.
func TestStaleListingAndCluster(t *testing.T) {
	simulate(t, func(t *testing.T, m *model) {
		short := settings
		short.Interval, short.Keep, short.Check = 5*time.Second, 20*time.Second, time.Minute
		m.startBackup(short)
		m.addRounds(2)
		old := format.Chain(m.status().Chain)
		current := m.sync(true).Chain
		unlisted := slices.Concat(m.store.names(format.Chain(current).Prefix()), m.store.names("/data/"),
			m.store.names(format.DescriptorName))
		m.store.change(func() {
			for _, name := range unlisted {
				m.store.unlisted[name] = true
			}
		})
		m.addRounds(1)
		m.pass(2 * short.Keep)
		if b := m.status(); b.Chain != current || b.Full != nil || b.Damaged || b.Error+b.ExpireError != "" {
			t.Errorf("the status is %+v", b)
		}
		if left := m.store.names(old.Prefix()); len(left) > 0 {
			t.Errorf("the expiry has left %q", left)
		}
	})
}

// BA6: a byte that changes on its way is no damage.
func TestGarbledDownload(t *testing.T) {
	simulate(t, func(t *testing.T, m *model) {
		m.startBackup(settings)
		latest := m.addRounds(2)
		s := m.store.clone()
		s.garbled = map[string]bool{}
		for _, name := range s.names("") {
			s.garbled[name] = true
		}
		m.checkIntact(s, latest, "with garbled downloads")
	})
}

// BA6: readers wait for a busy store, and say so. If a pack stays busy, its files are not written, and are not lost.
func TestBusyStore(t *testing.T) {
	simulate(t, func(t *testing.T, m *model) {
		m.startBackup(settings)
		m.addRounds(3)
		packs := m.store.names("/data/")
		busy := func(lasting time.Duration, names ...string) (*archive.Archive, *atomic.Int64) {
			s, end := m.store.clone(), time.Now().Add(lasting)
			s.beforeRead = func(name string) error {
				if slices.Contains(names, name) && time.Now().Before(end) {
					return errBusy
				}
				return nil
			}
			a, notices := open(s), new(atomic.Int64)
			a.Store = store.WithPolicy(s, store.Policy{Patience: archive.Patience, Waiting: func(error) { notices.Add(1) }})
			return a, notices
		}
		a, notices := busy(archive.Patience-time.Second, packs...)
		if result, err := m.checkExtracted(a, 0); err != nil || len(result.Failed) > 0 || notices.Load() == 0 {
			t.Errorf("after a wait with %d notices: %+v, %v", notices.Load(), result, err)
		}
		for _, pack := range packs {
			a, _ := busy(time.Hour, pack)
			result, err := m.checkExtracted(a, 0)
			if m.must(err); len(result.LostFiles)+len(result.Damage) > 0 || len(result.Failed) == 0 || len(result.Failed) > 2 {
				t.Errorf("with %s busy: %+v", pack, result)
			}
		}
		a, _ = busy(time.Hour, packs...)
		_, extracted := m.checkExtracted(a, 0)
		_, verified := a.Verify(t.Context(), 0, 0)
		_, _, restored := restore(t, a, 0)
		for _, err := range []error{extracted, verified, restored} {
			if errs.KindOf(err) != errs.Unavailable || strings.Contains(hint.Of(err), "delete") {
				t.Errorf("with all packs busy: %v", err)
			}
		}

		ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
		defer cancel()
		began := time.Now()
		if _, err := a.Verify(ctx, 0, 0); errs.KindOf(err) != errs.Interrupted || time.Since(began) != 10*time.Second {
			t.Errorf("an interrupted reader has ended after %v: %v", time.Since(began), err)
		}
	})
}

// thaw thaws the objects of a ThawError, and returns how many those are.
func (m *model) thaw(s *memStore, err error) int {
	m.Helper()
	list, ok := errors.AsType[*archive.ThawError](err)
	if !ok {
		m.Fatalf("got %v, want a list of archived objects", err)
	}
	s.change(func() {
		for _, url := range list.URLs {
			name := strings.TrimPrefix(url, s.target+"/")
			if !s.archived[name] {
				m.Errorf("%s is not archived", url)
			}
			delete(s.archived, name)
		}
	})
	return len(list.URLs)
}

// BA7: whatever is archived, one thaw suffices for each reader.
func TestOneThawSuffices(t *testing.T) {
	simulate(t, func(t *testing.T, m *model) {
		m.startBackup(settings)
		early := m.addRounds(2)
		old := format.Chain(m.status().Chain)
		m.sync(true)
		m.addRounds(3)
		m.sync(false) // with an idle note
		m.must(m.shippers[1].Stop(t.Context()))
		extract := func(at hlc.Timestamp) func(*memStore) error {
			return func(s *memStore) error {
				result, err := m.checkExtracted(open(s), at)
				if err == nil && len(result.LostFiles) > 0 {
					t.Errorf("archived files are called lost: %+v", result)
				}
				if err == nil {
					err = result.Withheld
				}
				return err
			}
		}
		readers := map[string]func(*memStore) error{
			"get":       extract(0),
			"get early": extract(early),
			"verify": func(s *memStore) error {
				v, err := open(s).Verify(t.Context(), 0, 0)
				if len(v.Problems) > 0 {
					t.Errorf("archived objects are called damaged: %q", v.Problems)
				}
				return err
			},
			"restore": func(s *memStore) error {
				c, _, err := restore(t, open(s), 0)
				if err != nil && c != nil && c.receive().Restoring() {
					t.Errorf("the restore has begun: %v", err)
				}
				return err
			},
		}
		for _, archived := range []string{"", "/data/", "/rows/", "/rounds/"} {
			for name, read := range readers {
				s := m.store.clone()
				s.target = "s3://bucket"
				s.archive(archived)
				m.thaw(s, read(s))
				if err := read(s); err != nil {
					t.Errorf("%s, after the objects with %q were thawed: %v", name, archived, err)
				}
			}
		}

		s := m.store.clone()
		s.target = "s3://bucket"
		s.archive(old.Prefix())
		if err := extract(0)(s); err != nil {
			t.Errorf("an archived chain is in the way of its successor: %v", err)
		}
		if chains, err := open(s).Chains(t.Context()); err != nil || !chains[0].Archived || chains[1].Archived {
			t.Errorf("Chains: %+v, %v", chains, err)
		}
	})
}

// BA7: the first read of an archived file lists all of its packs.
func TestViewOfArchivedFile(t *testing.T) {
	simulate(t, func(t *testing.T, m *model) {
		m.startBackup(settings)
		name := m.create()
		for i := range 3 {
			m.write(name, 100*i, m.random(100))
			m.sync(false)
		}
		m.addRounds(1)
		s := m.store.clone()
		s.target = "s3://bucket"
		s.archive("/data/")
		a := open(s)
		var warnings []error
		a.Warn = func(err error) { warnings = append(warnings, err) }
		view := openView(t, a, 0)
		read := func(length int) error {
			time.Sleep(time.Minute)
			_, err := view.ReadFile(t.Context(), m.files()[name].ino, view.At, 0, make([]byte, length))
			return err
		}
		first := read(1)
		second := read(1)
		if first == nil || second == nil || len(warnings) != 1 || m.thaw(s, warnings[0]) != 3 {
			t.Fatalf("the warnings are %v", warnings)
		}
		m.must(read(300))
	})
}

// BS8: the backup goes on while a lifecycle rule archives all that it writes, and an archived chain expires.
func TestArchivedChainGoesOn(t *testing.T) {
	for _, check := range []time.Duration{0, time.Minute} {
		t.Run(fmt.Sprint("check ", check), func(t *testing.T) {
			simulate(t, func(t *testing.T, m *model) {
				short := settings
				short.Interval, short.Keep, short.Check = time.Second, 20*time.Second, check
				m.startBackup(short)
				m.addRounds(1)
				first := m.status().Chain
				for _, g := range []int{0, 1, 0} {
					m.store.archive("")
					m.restart(groups[g])
					m.addRounds(1)
					m.pass(10 * time.Second)
					b := m.status()
					if b.Chain != first || b.Full != nil || b.Damaged || b.Error+b.Checked.Error != "" ||
						len(b.Blocked) > 0 || !b.Checked.Archived {
						t.Fatalf("the status is %+v", b)
					}
				}
				m.checkLatest(m.store.clone())

				m.store.archive("")
				m.sync(true)
				m.pass(2 * short.Keep)
				if b := m.status(); len(m.store.names(format.Chain(first).Prefix())) > 0 || b.Checked.Archived {
					t.Errorf("the store has %q; the status is %+v", m.store.names(""), b)
				}
			})
		})
	}
}

// BS5: archiving ends no damage, and a chain that cannot be checked does not replace its predecessor.
func TestArchivingHidesNothing(t *testing.T) {
	simulate(t, func(t *testing.T, m *model) {
		short := settings
		short.Interval, short.Keep, short.Check = time.Second, time.Minute, time.Minute
		m.startBackup(short)
		m.addRounds(1)
		old := format.Chain(m.status().Chain)
		current := format.Chain(m.sync(true).Chain)
		m.store.archive(current.RoundPrefix())
		m.pass(2 * short.Keep)
		if b := m.status(); len(m.store.names(old.Prefix())) == 0 || !strings.Contains(b.ExpireError, "archived") || b.Damaged {
			t.Errorf("with archived rounds, the status is %+v", b)
		}

		pack := m.store.names(current.PackPrefix())[0]
		m.store.change(func() {
			clear(m.store.archived)
			m.store.objects[pack][20]++
		})
		m.pass(10 * time.Second)
		m.store.archive("")
		m.pass(10 * time.Second)
		if b := m.status(); !strings.Contains(b.Damage, pack) {
			t.Errorf("with a damaged pack, the status is %+v", b)
		}
	})
}

// BS9: in a store without conditional writes, the late upload of a copy of the cluster replaces a round.
func TestCopyReplacesRound(t *testing.T) {
	for _, later := range []int{0, 1} {
		t.Run(fmt.Sprint(later, " later rounds"), func(t *testing.T) {
			simulate(t, func(t *testing.T, m *model) {
				m.startBackup(settings)
				m.addRounds(2 + later)
				b := m.status()
				name := format.Chain(b.Chain).RoundName(b.Rounds - 1 - later)
				round, err := format.DecodeRound(name, m.store.clone().objects[name], nil)
				m.must(err)
				round.Runs = nil
				object, err := round.Encode(name, format.Recipients{key.Recipient()})
				m.must(err)
				m.store.change(func() {
					for _, stored := range format.Copies(name) {
						m.store.objects[stored] = object
					}
				})
				m.pass(6 * settings.Interval)
				if b := m.status(); b.Halted != (later == 0) || b.Damaged != (later > 0) {
					t.Errorf("the status is %+v", b)
				}
				if later == 0 {
					return
				}
				if _, err := open(m.store).Load(t.Context(), 0); errs.KindOf(err) != errs.Corrupt {
					t.Errorf("a reader mixes the rounds of two clusters: %v", err)
				}
				if v, err := (&archive.Archive{Store: m.store}).Verify(t.Context(), 0, 0); err != nil || len(v.Problems) != 1 {
					t.Errorf("Verify: %+v, %v", v, err)
				}
			})
		})
	}
}
