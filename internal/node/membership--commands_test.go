package node

import (
	"strings"
	"testing"

	"dfs/internal/control"
	"dfs/internal/errs"
	"dfs/internal/hint"
	"dfs/internal/identity"
)

// A node cannot remove itself: it would never learn the outcome, and its applications would block
// forever.
func TestRemoveItself(t *testing.T) {
	m := &Manager{cfg: Config{ID: 2, Data: "/data"}, creds: &identity.Credentials{}}
	err := m.removePeer(t.Context(), control.Request{Node: 2, Force: true})
	if errs.KindOf(err) != errs.NotPermitted || !strings.Contains(hint.Of(err), "dfs node leave --data /data") {
		t.Errorf("got %v, hint %q", err, hint.Of(err))
	}
}
