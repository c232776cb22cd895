package backup

import (
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"dfs/internal/backup/archive"
	"dfs/internal/backup/format"
	"dfs/internal/leaf/errs"
)

// The cluster names any object that is missing or altered within one step, and notices when it is back.
func TestScheduledCheck(t *testing.T) {
	simulate(t, func(t *testing.T, m *model) {
		quick := settings
		quick.Interval = 200 * time.Millisecond
		quick.Check = time.Hour
		m.startBackup(quick)
		for range 2 {
			m.fill(3, 100)
			m.sync(false)
		}
		for i, name := range m.store.names(format.Chain(m.status().Chain).Prefix()) {
			if strings.Contains(name, "/idle/") {
				continue
			}
			object := m.store.clone().objects[name]
			m.store.change(func() {
				m.store.objects[name] = append(slices.Clone(object[1:]), 0)
				if i%3 == 0 {
					delete(m.store.objects, name)
				}
			})
			m.pass(time.Second)
			if b := m.status(); !b.Damaged || !strings.Contains(b.Damage, name+" is") {
				t.Fatalf("with %s damaged, the status is %+v", name, b)
			}
			m.store.change(func() { m.store.objects[name] = object })
			m.pass(time.Second)
			if b := m.status(); b.Damaged || b.Checked.Intact == 0 {
				t.Fatalf("with %s back, the status is %+v", name, b)
			}
		}
		m.store.change(func() { clear(m.store.objects) })
		m.pass(5 * time.Second)
		if b := m.status(); b.Damaged || b.Checked.Error == "" || b.Checked.Stuck {
			t.Errorf("while the target is not mounted, the status is %+v", b)
		}
	})
}

// A target that takes uploads but keeps refusing to return them does not pass for checked.
func TestCheckIsStuck(t *testing.T) {
	simulate(t, func(t *testing.T, m *model) {
		quick := settings
		quick.Interval = 200 * time.Millisecond
		quick.Check = time.Hour
		m.fill(3, 100)
		m.startBackup(quick)
		m.sync(false)
		refuse := func(name string) error {
			if strings.Contains(name, "/data/") {
				return errs.AccessDenied
			}
			return nil
		}
		m.store.change(func() { m.store.beforeRead = refuse })
		m.pass(time.Second)
		if c := m.status().Checked; c.Stuck {
			t.Errorf("after one step, the check is %+v", c)
		}
		m.pass(5 * time.Second)
		if c := m.status().Checked; !c.Stuck {
			t.Errorf("after several steps, the check is %+v", c)
		}
		m.store.change(func() { m.store.beforeRead = nil })
		m.pass(time.Second)
		if c := m.status().Checked; c.Stuck {
			t.Errorf("with readable objects, the check is %+v", c)
		}
	})
}

// The downloads take several steps, which add up across restarts. A missing object does not wait for them.
func TestCheckContinues(t *testing.T) {
	simulate(t, func(t *testing.T, m *model) {
		quick := settings
		quick.Interval = time.Second
		quick.Check = time.Hour
		name := m.create()
		for range 10 {
			m.write(name, 0, m.random(1<<20))
		}
		m.startBackup(quick)
		m.sync(false)
		steps := 0
		for ; m.status().Checked.Intact == 0 && steps < 5; steps++ {
			m.restart(1)
			m.pass(5 * quick.Interval)
		}
		if steps != 3 {
			t.Errorf("10 MiB took %d steps", steps)
		}
		last := m.store.names("-000002")[0]
		m.must(m.store.Delete(t.Context(), last))
		m.pass(5 * quick.Interval)
		if b := m.status(); !strings.Contains(b.Damage, last) {
			t.Errorf("the status is %+v", b)
		}
	})
}

func TestSharesCoverTheChain(t *testing.T) {
	simulate(t, func(t *testing.T, m *model) {
		m.startBackup(settings)
		for range 3 {
			m.fill(3, 100)
			m.sync(false)
		}
		b := m.status()
		s := m.store.clone()
		read := map[string]bool{}
		s.beforeRead = func(name string) error {
			read[name] = true
			return nil
		}
		share := archive.Share{Chain: format.Chain(b.Chain), Rounds: b.Rounds, Budget: 1, Download: true}
		want := s.names(share.Chain.Prefix())
		for range want {
			var err error
			share.From, _, err = archive.Check(t.Context(), s, share)
			m.must(err)
		}
		if got := slices.Sorted(maps.Keys(read)); !slices.Equal(got, want) || s.lists > 0 || share.From.Round != b.Rounds {
			t.Errorf("it has listed %d times, stopped at %v, and read %q of %q", s.lists, share.From, got, want)
		}
	})
}
