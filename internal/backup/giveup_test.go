package backup

import (
	"errors"
	"fmt"
	"testing"
	"time"

	"filippo.io/age"

	"dfs/internal/api/control"
	"dfs/internal/backup/archive"
	"dfs/internal/backup/format"
	"dfs/internal/leaf/errs"
)

// Wherever a full backup runs out of room, up to its very last object, the chain before it goes on.
func TestFullBackupDoesNotFit(t *testing.T) {
	for _, lacking := range []int{30_000, 300} {
		t.Run(fmt.Sprint(lacking), func(t *testing.T) {
			simulate(t, func(t *testing.T, m *model) { testNoRoom(t, m, lacking) })
		})
	}
}

func testNoRoom(t *testing.T, m *model, lacking int) {
	m.fill(6, 10_000)
	renewing := settings
	renewing.Interval = 10 * time.Second
	renewing.Renew = 10 * time.Second
	m.startBackup(renewing)
	m.pass(time.Second)
	first := m.status().Chain
	room := m.store.size("") + m.store.size(format.Chain(first).Prefix()) - lacking
	m.store.change(func() { m.store.room = room })
	m.pass(15 * time.Second)
	givenUp := m.status().GivenUp
	if givenUp == nil || !givenUp.NoRoom {
		t.Fatalf("the status is %+v", m.status())
	}
	// An upload that was under way ends late, and the coordinator changes.
	leftover := format.Chain(givenUp.Began)
	m.must(m.store.Create(t.Context(), leftover.PackName("late", 0), []byte("late"), nil))
	m.restart(1)
	m.fill(2, 10_000)
	m.pass(2 * renewing.Renew)
	b := m.sync(false)
	if b.Chain != first || b.Error != "" || *b.GivenUp != *givenUp || len(m.store.names(leftover.Prefix())) > 0 {
		t.Errorf("the status is %+v, and the store has %q", b, m.store.names(""))
	}
	m.checkLatest(m.store)

	m.store.change(func() { m.store.room = 0 })
	if b := m.sync(true); b.GivenUp != nil {
		t.Errorf("with room, the status is %+v", b)
	}
}

func TestCancelFullBackup(t *testing.T) {
	simulate(t, func(t *testing.T, m *model) {
		m.fill(3, 100_000)
		m.startBackup(settings)
		if err := m.shippers[2].Cancel(t.Context()); errs.KindOf(err) != errs.Invalid {
			t.Errorf("cancelling the first full backup: %v", err)
		}
		first := m.sync(false).Chain
		if err := m.shippers[2].Cancel(t.Context()); errs.KindOf(err) != errs.NotFound {
			t.Errorf("cancelling nothing: %v", err)
		}
		second, _ := age.GenerateX25519Identity()
		both := []string{settings.Recipients[0], second.Recipient().String()}
		m.configure(control.BackupChange{Limit: new(int64(50_000)), Recipients: both})
		m.pass(4 * time.Second)
		full := format.Chain(m.status().Full.Began)
		m.store.change(func() { m.store.locked = true })
		m.must(m.shippers[2].Cancel(t.Context()))
		if err := m.shippers[2].Cancel(t.Context()); errs.KindOf(err) != errs.NotFound {
			t.Errorf("a second cancellation: %v", err)
		}
		m.fill(1, 100)
		b := m.sync(false)
		if b.Chain != first || b.Full != nil || b.GivenUp.NoRoom || !b.NeedsOldKey || b.ExpireError == "" {
			t.Errorf("under object lock, the status is %+v", b)
		}
		m.checkLatest(m.store)
		m.store.change(func() { m.store.locked = false })
		m.pass(5 * time.Second)
		if left := m.store.names(full.Prefix()); len(left) > 0 || m.status().ExpireError != "" {
			t.Errorf("the store has %q, and the status is %+v", left, m.status())
		}
	})
}

// BS5: a cluster that was started from old disks takes the newest chain for a full backup that has just begun.
func TestDiscardKeepsLaterMoments(t *testing.T) {
	simulate(t, func(t *testing.T, m *model) {
		m.startBackup(settings)
		old := m.sync(false)
		b := m.sync(true)
		err := archive.Discard(t.Context(), m.store, format.Chain(b.Chain), format.Chain(old.Chain), old.Latest)
		if !errors.Is(err, archive.ErrNeeded) {
			t.Errorf("Discard: %v", err)
		}
	})
}
