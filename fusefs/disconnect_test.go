package fusefs

import (
	"context"
	"os"
	"path/filepath"
	"testing"
	"time"

	"dfs/internal/leaf/errs"
)

// A notification that waits for a request keeps the connection open, so Disconnect must go on serving until it has ended.
func TestDisconnectWaitsForNotification(t *testing.T) {
	m := mount(t)
	must(t, os.Mkdir(filepath.Join(m.dir, "a"), 0o755))
	m.store.Hold(true)
	made := make(chan error, 1)
	go func() { made <- os.Mkdir(filepath.Join(m.dir, "b"), 0o755) }()
	eventually(t, "mkdir holds the lock of the directory", func() bool { return m.store.Undelivered() > 0 })
	go m.conn.InvalidateEntry(uint64(rootID), "a", false)
	time.Sleep(time.Second) // nothing shows that a thread has entered the kernel

	ctx, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
	defer cancel()
	if err := m.conn.Disconnect(ctx); errs.KindOf(err) != errs.Busy {
		t.Errorf("during a notification: %v", err)
	}
	m.store.Hold(false)
	must(t, <-made)
}
