package mounter

import (
	"log/slog"
	"os"
	"strings"
	"testing"

	"dfs/internal/host/smallfile"
	"dfs/internal/leaf/errs"
)

// The mounter warns that it accepts a rollback only if the client has forgotten the later state.
func TestRollbackWarning(t *testing.T) {
	for token, wantWarning := range map[string]bool{"": false, "replaces the credentials": true} {
		var log strings.Builder
		s := &server{state: State(t.TempDir()), log: slog.New(slog.NewTextHandler(&log, nil))}
		c := &served{Mount: Mount{Name: "volume", Path: t.TempDir()}}
		if err := os.MkdirAll(s.state.Data(c.Name), 0o700); err != nil {
			t.Fatal(err)
		}
		if err := smallfile.Halt(s.state.Data(c.Name), errs.New(errs.RolledBack, "halted")); err != nil {
			t.Fatal(err)
		}
		err := s.run(t.Context(), c, token, nil) // fails, because there are no valid credentials
		if warned := strings.Contains(log.String(), "accepting the older state"); err == nil || warned != wantWarning {
			t.Errorf("with the token %q: %v; the log has %q", token, err, log.String())
		}
	}
}
