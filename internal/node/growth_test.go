package node

import (
	"strings"
	"testing"

	"dfs/internal/control"
	"dfs/internal/errs"
	"dfs/internal/hint"
	"dfs/internal/identity"
)

// A node that has itself removed would never learn that it is out, and its programs would wait for ever.
func TestRemoveItself(t *testing.T) {
	n := &instance{cfg: Config{ID: 2, Data: "/data"}, creds: &identity.Credentials{}}
	err := n.removeOther(t.Context(), control.Request{Node: 2, Force: true})
	if errs.KindOf(err) != errs.NotPermitted || !strings.Contains(hint.Of(err), "dfs node leave --data /data") {
		t.Errorf("got %v, hint %q", err, hint.Of(err))
	}
}
