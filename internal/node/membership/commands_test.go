package membership

import (
	"strings"
	"testing"

	"dfs/internal/api/control"
	"dfs/internal/host/config"
	"dfs/internal/identity"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
)

// A node cannot remove itself: it would never learn the outcome, and its applications would block
// forever.
func TestRemoveItself(t *testing.T) {
	m := &Manager{cfg: config.Config{ID: 2, Data: "/data"}, creds: &identity.Credentials{}}
	err := m.RemovePeer(t.Context(), control.RemoveRequest{Node: 2, Force: true}, nil)
	if errs.KindOf(err) != errs.NotPermitted || !strings.Contains(hint.Of(err), "dfs node leave --data /data") {
		t.Errorf("got %v, hint %q", err, hint.Of(err))
	}
}
