package commandtest

import (
	"testing"
	"time"

	"dfs/internal/fs/command"
	"dfs/internal/fs/history"
	"dfs/internal/fs/state"
	"dfs/internal/fs/vfs/vfstest"
	"dfs/internal/leaf/ids"
)

// Call returns a user's call in the root of a new mount. It discards all replies but the last, unless
// the test replaces Send.
func Call(t testing.TB, s *vfstest.Store, uid uint32) *command.Call {
	reads := state.NewReader(s, s.Leases(), ids.RootIno, time.Minute)
	m := &command.Mount{
		Store: s, Reads: reads, Root: ids.RootIno,
		History: history.New(history.Config{Store: s, Reads: reads, Root: ids.RootIno, Zone: time.UTC}),
	}
	ctx := s.Caller(t, uid)
	caller := command.Caller{Dir: ids.RootIno, UID: uid, Creds: ctx.Credentials()}
	c := m.NewCall(ctx, caller, func(any) error { return nil })
	t.Cleanup(c.End)
	return c
}
