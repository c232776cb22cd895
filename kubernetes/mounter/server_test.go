package mounter

import (
	"encoding/hex"
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"dfs/internal/host/smallfile"
	"dfs/internal/leaf/errs"
	"dfs/internal/rpc"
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

// A mounter reads what the plugin of the first release writes, and the other way round. Never change these bytes.
func TestFirstRelease(t *testing.T) {
	m := Mount{Name: "v", Path: "/p", Options: "ro"}
	const encodedMount = "a3646e616d6561766470617468622f70676f7074696f6e7362726f"
	for _, c := range []struct {
		message []byte
		want    string
	}{
		{listMethod.Request(rpc.None{}), "a2664d6574686f64646c69737464426f6479a0"},
		{rpc.Reply([]Mount{m}, nil), "a164426f647981" + encodedMount},
		{
			mountMethod.Request(mountRequest{m, "t"}),
			"a2664d6574686f64656d6f756e7464426f6479a2654d6f756e74" + encodedMount + "65546f6b656e6174",
		},
		{unmountMethod.Request("v"), "a2664d6574686f6467756e6d6f756e7464426f64796176"},
		{upgradeMethod.Request(rpc.None{}), "a2664d6574686f64677570677261646564426f6479a0"},
	} {
		if got := hex.EncodeToString(c.message); got != c.want {
			t.Errorf("got %s, want %s", got, c.want)
		}
	}

	state := State(t.TempDir())
	path := filepath.Join(string(state), "clients/v/mount.json")
	err := state.reset(m)
	if text, _ := os.ReadFile(path); err != nil || string(text) != `{"name":"v","path":"/p","options":"ro"}` {
		t.Errorf("mount.json is %s, %v", text, err)
	}
	if err := os.WriteFile(path, []byte(`{"name":"v","path":"/p","options":"ro","later":[1]}`), 0o600); err != nil {
		t.Fatal(err)
	}
	if got, err := state.Load("v"); got != m || err != nil {
		t.Errorf("with the field of a later release: got %v, %v", got, err)
	}
}

// A mounter refuses a new volume with an option of a later release, but continues a volume that has one.
func TestUnknownOption(t *testing.T) {
	s := &server{state: State(t.TempDir())}
	m := Mount{Name: "v", Path: "/p", Options: "ro,later=1"}
	if err := s.mount(t.Context(), mountRequest{m, "token"}); !errors.Is(err, errs.Invalid) {
		t.Errorf("a new volume: got %v", err)
	}
	if err := errors.Join(s.state.reset(m), s.checkOptions(m)); err != nil {
		t.Errorf("a saved volume: %v", err)
	}
}
