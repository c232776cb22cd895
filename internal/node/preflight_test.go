package node

import (
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
)

// ND2: a failed preflight check has a hint and no side effects.
func TestPreflight(t *testing.T) {
	taken, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer taken.Close()
	_, port, _ := net.SplitHostPort(taken.Addr().String())
	cases := map[string]struct {
		change func(c *Config)
		kind   errs.Kind
		text   string
		hint   string
	}{
		"port in use": {
			func(c *Config) { c.Listen = taken.Addr().String() }, errs.Busy, "port " + port + " is in use", "ss -ltnp",
		},
		"not our address": {
			func(c *Config) {
				c.Listen = "192.0.2.1:7940"
			}, errs.Invalid, "is not an address of this machine", "ip -brief address",
		},
		"unknown host": {
			func(c *Config) {
				c.Listen = "no-such-host.invalid:7940"
			}, errs.NotFound, "listen on", "/etc/hosts",
		},
		"mistakes": {func(c *Config) { c.Shards = -1 }, errs.Invalid, "shards: -1", "dfs node --help"},
		"no mount point": {
			func(c *Config) {
				*c = Config{Data: c.Data, Mount: "/nowhere/at/all"}.WithDefaults()
			}, errs.NotFound, "does not exist", "mkdir -p /nowhere/at/all",
		},
		"mount on a file": {
			func(c *Config) { *c = Config{Data: c.Data, Mount: "/etc/passwd"}.WithDefaults() },
			errs.NotDirectory, "not a directory", "empty directory",
		},
	}
	for name, c := range cases {
		if strings.Contains(name, "mount") {
			if _, err := os.Stat(fuseDevice); err != nil {
				continue // the FUSE check would fail first
			}
		}
		cfg := Config{Data: filepath.Join(t.TempDir(), "data")}.WithDefaults()
		c.change(&cfg)
		nodes, metrics, err := preflight(cfg, &Options{})
		for _, l := range []net.Listener{nodes, metrics} {
			if l != nil {
				l.Close()
			}
		}
		if errs.KindOf(err) != c.kind || !strings.Contains(err.Error(), c.text) ||
			!strings.Contains(hint.Of(err), c.hint) {
			t.Errorf("%s: got %v (%v), hint %q", name, err, errs.KindOf(err), hint.Of(err))
		}
		if _, err := os.Stat(filepath.Dir(cfg.Data) + "/data"); err == nil {
			t.Errorf("ND2: %s: the data directory was created", name)
		}
	}
}
