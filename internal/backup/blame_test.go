package backup

import (
	"context"
	"errors"
	"slices"
	"strings"
	"testing"
	"time"

	"dfs/internal/backup/archive"
	"dfs/internal/backup/format"
	"dfs/internal/backup/store"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/leaf/hlc"
)

// These tests let a store fail for some objects, while it answers for the others.

func isAnnouncement(name string) bool { return strings.HasPrefix(name, format.AnnouncementPrefix) }

// fail makes all requests for some names fail.
func (s *memStore) fail(answer error, names ...string) *memStore {
	s.change(func() {
		s.refuse = func(name string, _ bool) error {
			if slices.Contains(names, name) {
				return errs.Wrap(errs.KindOf(answer), answer, "%s", name)
			}
			return nil
		}
	})
	return s
}

// unreadableFiles reads all files through a view, and counts the failures.
func (m *model) unreadableFiles(view *archive.View) (failed int) {
	for _, f := range m.files() {
		if _, err := view.ReadFile(m.Context(), f.ino, view.At, 0, make([]byte, len(f.data))); err != nil {
			failed++
		}
	}
	return failed
}

// BA6: an object that fails for ever costs only the files that need it, whether or not listings have it.
func TestOneObjectFailsForEver(t *testing.T) {
	simulate(t, func(t *testing.T, m *model) {
		m.startBackup(settings)
		m.addRounds(1)
		current := format.Chain(m.sync(true).Chain)
		m.addRounds(1)
		latest := m.sync(false).Latest // with an idle note
		m.must(m.shippers[1].Stop(t.Context()))
		names := m.store.names("")
		without := func(i int) *memStore {
			s := m.store.clone().fail(store.ErrInternal, names[i])
			s.target = "s3://bucket"
			s.unlisted[names[i]] = i%2 == 0 && !strings.Contains(names[i], "/idle/") && !isAnnouncement(names[i])
			return s
		}
		// The clusters keep running during each wait, which takes real time.
		open := func(s *memStore) *archive.Archive {
			a := open(s)
			a.Store = s
			return a
		}
		for i, bad := range names {
			s := without(i)
			isNote := strings.Contains(bad, "/idle/")
			isHint := isNote || isAnnouncement(bad) // Verify reads only the latest of each
			isNeeded := strings.HasPrefix(bad, current.PackPrefix())

			result, err := m.checkExtracted(open(s), 0)
			if err != nil || isNeeded != (len(result.Failed) > 0) || len(result.LostFiles)+len(result.Damage) > 0 {
				t.Fatalf("an extraction without %s: %+v, %v", bad, result, err)
			}
			if failed := m.unreadableFiles(openView(t, open(s), 0)); failed != len(result.Failed) {
				t.Errorf("a view without %s: %d reads have failed", bad, failed)
			}
			if v, err := open(s).Verify(t.Context(), 0, 0); v == nil || len(v.Problems) > 0 || !isHint && err == nil {
				t.Errorf("Verify without %s: %+v, %v", bad, v, err)
			}
			if chains, err := open(s).Chains(t.Context()); err != nil || len(chains) != 2 {
				t.Errorf("Chains without %s: %+v, %v", bad, chains, err)
			}
			if _, err := m.checkExtracted(open(s), latest); err != nil && !(isNote && errors.Is(err, store.ErrInternal)) {
				t.Errorf("the latest moment without %s: %v", bad, err)
			}
			// The store cannot delete the object, and a pack that no listing has may be missing.
			expired, err := archive.Expire(t.Context(), open(s).Store, current, hlc.Latest, nil)
			mayStay := bad < current.Prefix() || isNeeded && s.unlisted[bad]
			if store.Judge(err) == store.Damaged || len(expired.Deleted) != 1 && !mayStay {
				t.Errorf("Expire without %s: %+v, %v", bad, expired, err)
			}
		}
		for i, bad := range names {
			if bad < current.Prefix() && !strings.Contains(bad, "/rounds/") {
				continue // a restore loads its chain as an extraction does
			}
			isNeeded := strings.HasPrefix(bad, current.PackPrefix())
			_, _, err := restore(t, open(without(i)), 0)
			if isNeeded != (err != nil) || isNeeded && !strings.Contains(hint.Of(err), "delete it") {
				t.Errorf("a restore without %s: %v", bad, err)
			}
		}
	})
}

// The cluster completes the next round whichever object fails.
func TestBackupOutlastsOneObject(t *testing.T) {
	simulate(t, func(t *testing.T, m *model) {
		m.startBackup(settings)
		m.addRounds(1)
		current := format.Chain(m.sync(true).Chain)
		goesOn := func(bad string) {
			m.store.fail(store.ErrInternal, bad)
			before := m.status().Rounds
			m.addRounds(1)
			if b := m.status(); b.Rounds == before || b.Chain != hlc.Timestamp(current) || b.Damaged || b.Error != "" {
				t.Fatalf("without %s, the status is %+v", bad, b)
			}
		}
		for _, bad := range m.store.names("") {
			goesOn(bad)
		}
		for i := range 2 {
			goesOn(format.Copies(current.RoundName(m.status().Rounds - 1))[i])
		}
	})
}

// fillPacks backs up some files of which each has a pack of its own, and returns the packs in their order.
func (m *model) fillPacks(count int) []string {
	m.startBackup(settings)
	for range count {
		m.fill(1, 100)
		m.sync(false)
	}
	packs := m.store.names("/data/")
	slices.SortStableFunc(packs, func(a, b string) int { return m.store.written[a].Compare(m.store.written[b]) })
	return packs
}

// BA6: many failing packs hide neither the intact packs nor the damage after them, and share their waits.
func TestManyPacksFail(t *testing.T) {
	simulate(t, func(t *testing.T, m *model) {
		packs := m.fillPacks(10)
		bad := packs[:8]
		for _, answer := range []error{store.ErrInternal, errBusy, errs.AccessDenied, errs.NotFound} {
			s := m.store.clone().fail(answer, bad...)
			s.target = "s3://bucket"
			if result, err := m.checkExtracted(open(s), 0); err != nil || len(result.Failed) != len(bad) {
				t.Errorf("an extraction with %v: %+v, %v", answer, result, err)
			}
			view := openView(t, open(s), 0)
			began := time.Now()
			if failed := m.unreadableFiles(view); failed != len(bad) || time.Since(began) > 3*time.Minute {
				t.Errorf("a view with %v: %d reads have failed in %v", answer, failed, time.Since(began))
			}
			s.objects[packs[9]] = []byte("wrong")
			if v, err := open(s).Verify(t.Context(), 0, 0); v == nil || len(v.Problems) != 1 || err == nil {
				t.Errorf("Verify with %v: %+v, %v", answer, v, err)
			}
		}
	})
}

// A store that begins to deny all requests ends an extraction, and Verify keeps what it has found.
func TestStoreDeniesAll(t *testing.T) {
	simulate(t, func(t *testing.T, m *model) {
		packs := m.fillPacks(8)
		denying := func() *memStore {
			s := m.store.clone()
			denies := false
			s.refuse = func(name string, _ bool) error {
				isLater := slices.Contains(packs[1:], name)
				denies = denies || isLater
				if isLater || denies && name != packs[0] {
					return errs.AccessDenied
				}
				return nil
			}
			return s
		}
		result, err := m.checkExtracted(open(denying()), 0)
		m.must(err)
		if !slices.ContainsFunc(result.Failed, func(f archive.Failure) bool { return strings.Contains(f.Error, "not available") }) {
			t.Errorf("the extraction has asked for all packs: %+v", result)
		}
		s := denying()
		s.objects[packs[0]] = []byte("wrong")
		if v, err := open(s).Verify(t.Context(), 0, 0); v == nil || len(v.Problems) != 1 || store.Judge(err) != store.Denied {
			t.Errorf("Verify: %+v, %v", v, err)
		}
	})
}

// Amazon S3 denies a request for a missing object if the right to list is limited to a prefix.
func TestMissingObjectIsDenied(t *testing.T) {
	simulate(t, func(t *testing.T, m *model) {
		denyMissing := func(_ string, exists bool) error {
			if !exists {
				return errs.AccessDenied
			}
			return nil
		}
		s := newMemStore()
		s.target = "s3://bucket"
		s.refuse = denyMissing
		m.startShippers(s)
		m.must(m.shippers[1].Init(t.Context(), settings))
		for range 2 {
			m.fill(1, 100)
			m.sync(false)
		}
		m.must(m.shippers[1].Stop(t.Context()))
		if names := s.names(format.DescriptorName); len(names) != 2 {
			t.Errorf("the store has %q", names)
		}
		packs := s.names("/data/")
		delete(s.objects, packs[0])
		a := open(s)
		var shown bool
		a.Progress = func(activity string, _, _ int64) {
			if strings.Contains(activity, "archived") {
				shown = true
			}
		}
		if _, result, err := restore(t, a, 0); err != nil || len(result.LostFiles) != 1 || !shown {
			t.Errorf("a restore: %+v, %v; progress: %v", result, err, shown)
		}
	})
}

// A proxy that answers each download with a page of its own is an outage, and not the failure of one object.
func TestProxyAnswersForAll(t *testing.T) {
	simulate(t, func(t *testing.T, m *model) {
		packs := m.fillPacks(1)
		s := m.store.clone().fail(store.ErrInternal, packs[0])
		for _, name := range format.Copies(format.DescriptorName) {
			s.objects[name] = []byte("<html></html>")
		}
		if _, err := open(s).Verify(t.Context(), 0, 0); store.Judge(err) != store.Again {
			t.Errorf("Verify: %v", err)
		}
	})
}

// BA2: a store that does not answer for the last pack does not make a torn copy look whole.
func TestTornCopyInDoubt(t *testing.T) {
	simulate(t, func(t *testing.T, m *model) {
		packs := m.fillPacks(3)
		s := m.store.clone().fail(store.ErrInternal, packs[2])
		delete(s.objects, packs[1])
		delete(s.objects, packs[2])
		im, err := open(s).Load(t.Context(), 0)
		m.must(err)
		if err := im.CheckNotTorn(); !errors.Is(err, store.ErrInternal) {
			t.Errorf("CheckNotTorn: %v", err)
		}
		m.must(im.Close())
	})
}

// announceInDoubt backs up two chains, and returns the second. Its announcement is damaged in one of the returned
// stores, and cannot be read in the other.
func (m *model) announceInDoubt() (format.Chain, []*memStore) {
	m.startBackup(settings)
	m.addRounds(1)
	current := format.Chain(m.sync(true).Chain)
	name := format.AnnouncementName(1)
	damaged := m.store.clone()
	damaged.objects[name] = damaged.objects[format.AnnouncementName(0)]
	return current, []*memStore{damaged, m.store.clone().fail(store.ErrInternal, name)}
}

// BA6: an older moment does not pass for the latest if an announcement that no listing has cannot be read.
func TestAnnouncementInDoubt(t *testing.T) {
	simulate(t, func(t *testing.T, m *model) {
		current, stores := m.announceInDoubt()
		for _, s := range stores {
			for _, unlisted := range append(s.names(current.Prefix()), format.AnnouncementName(1)) {
				s.unlisted[unlisted] = true
			}
			if _, err := open(s).Load(t.Context(), 0); errs.KindOf(err) != errs.Unavailable {
				t.Errorf("Load: %v", err)
			}
		}
	})
}

// A lagging store has stale listings of its directories, and perhaps of all objects. Others are current.
type lagging struct {
	store.Store
	hidden     format.Chain
	staleLists bool
}

func (s lagging) Dirs(ctx context.Context) ([]string, error) {
	dirs, err := s.Store.Dirs(ctx)
	return slices.DeleteFunc(dirs, func(dir string) bool { return dir == s.hidden.String() }), err
}

func (s lagging) List(ctx context.Context, prefix string) ([]store.Object, error) {
	listed, err := s.Store.List(ctx, prefix)
	return slices.DeleteFunc(listed, func(o store.Object) bool {
		recent := strings.HasPrefix(o.Name, s.hidden.Prefix()) || o.Name == format.AnnouncementName(1)
		return recent && s.staleLists && prefix == ""
	}), err
}

// BA6: a listing that has an unreadable announcement does not vouch for another listing.
func TestListedAnnouncementInDoubt(t *testing.T) {
	simulate(t, func(t *testing.T, m *model) {
		current, stores := m.announceInDoubt()
		for _, s := range stores {
			chains, err := archive.ListChains(t.Context(), lagging{open(s).Store, current, false}, 0)
			if err != nil || !slices.Contains(chains, current) {
				t.Errorf("with stale directories: %v, %v; want %v among them", chains, err, current)
			}
			chains, err = archive.ListChains(t.Context(), lagging{open(s).Store, current, true}, 0)
			if errs.KindOf(err) != errs.Unavailable {
				t.Errorf("with a stale listing of all objects too: %v, %v", chains, err)
			}
		}
	})
}

// Verify names a damaged announcement until a full backup has added a later one.
func TestVerifyAnnouncement(t *testing.T) {
	simulate(t, func(t *testing.T, m *model) {
		m.startBackup(settings)
		m.addRounds(1)
		name := format.AnnouncementName(0)
		unreadable := m.store.clone().fail(store.ErrInternal, name)
		if v, err := open(unreadable).Verify(t.Context(), 0, 0); !errors.Is(err, store.ErrInternal) || len(v.Problems) > 0 {
			t.Errorf("with an unreadable announcement: %+v, %v", v, err)
		}
		m.store.change(func() { m.store.objects[name] = m.store.objects[name][1:] })
		v, err := open(m.store).Verify(t.Context(), 0, 0)
		if m.must(err); len(v.Problems) != 1 || !strings.Contains(v.Problems[0], name) || v.Current != "" {
			t.Errorf("with a damaged announcement: %+v", v)
		}
		m.sync(true)
		if v, err := open(m.store).Verify(t.Context(), 0, 0); err != nil || len(v.Problems) > 0 {
			t.Errorf("after a full backup: %+v, %v", v, err)
		}
	})
}

// BS5: the older chain stays if an unreadable note may show that the current chain has lost its last round.
func TestNoExpiryInDoubt(t *testing.T) {
	simulate(t, func(t *testing.T, m *model) {
		m.startBackup(settings)
		m.addRounds(1)
		current := format.Chain(m.sync(true).Chain)
		m.addRounds(1)
		rounds := m.sync(false).Rounds // with an idle note
		s := m.store.clone().fail(store.ErrInternal, m.store.names(current.NotePrefix())...)
		for _, name := range format.Copies(current.RoundName(rounds - 1)) {
			delete(s.objects, name)
		}
		expired, err := archive.Expire(t.Context(), open(s).Store, current, hlc.Latest, nil)
		if !errors.Is(err, store.ErrInternal) || len(expired.Deleted) > 0 {
			t.Errorf("Expire: %+v, %v", expired, err)
		}
		if v, err := open(s).Verify(t.Context(), 0, 0); !errors.Is(err, store.ErrInternal) || len(v.Problems) > 0 {
			t.Errorf("Verify: %+v, %v", v, err)
		}
	})
}
