package filelocks

import (
	"dfs/internal/fs/state"
)

// Changed returns a channel that is closed when the waiters for locks are next woken.
func (t *Table) Changed() <-chan struct{} { return t.changed() }

// ReleaseMu returns the mutex that is held while an unlock is submitted.
func (l *Owners) ReleaseMu() *state.Mutex { return &l.releaseMu }
