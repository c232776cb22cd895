package fusefs

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"

	"dfs/fusefs/internal/conn"
	"dfs/internal/linux/kernel"
	"dfs/tests/testenv"
)

// need ends the test if the mount lacks a feature.
func (m *testMount) need(t *testing.T, feature kernel.Feature) {
	t.Helper()
	if slices.Contains(m.Limits(), feature) {
		testenv.Lacks(t, feature)
	}
}

// A mount reports what its kernel lacks, unless it has no use for that.
func TestLimits(t *testing.T) {
	offer := func(minor uint32, flags uint64) fuse.InitIn {
		return fuse.InitIn{Minor: minor, Flags: uint32(flags) | fuse.CAP_INIT_EXT, Flags2: uint32(flags >> 32)}
	}
	const since69 = fuse.CAP_DIRECT_IO_ALLOW_MMAP | fuse.CAP_HAS_RESEND
	client := Config{Watchdog: true, Identity: "client", MaxInodes: 1000, Cache: time.Minute}
	for _, c := range []struct {
		name   string
		cfg    Config
		kernel abilities
		want   string
	}{
		{"5.15", client, abilities{init: offer(34, 0)},
			"baseline expire-names map-appends resend abort exit-status prune sync"},
		{"6.1 as root", client, abilities{init: offer(38, 0), seesExits: true, canAbort: true},
			"map-appends resend prune sync"},
		{"6.1, read-only", Config{ReadOnly: true, Watchdog: true}, abilities{init: offer(37, 0), canAbort: true}, ""},
		{"6.1 without fusectl", Config{ReadOnly: true, Watchdog: true}, abilities{init: offer(37, 0)}, "abort"},
		{"6.12 without root", Config{}, abilities{init: offer(41, since69)}, "exit-status sync"},
		{"6.18", client, abilities{init: offer(45, since69), isBlock: true, prunes: true, seesExits: true}, ""},
		{"no loop device", client, abilities{init: offer(45, since69), prunes: true, seesExits: true}, "sync"},
		{"no need for one", client, abilities{init: offer(47, since69|conn.CapSyncfs), prunes: true, seesExits: true}, ""},
	} {
		var names []string
		for _, feature := range c.cfg.limits(c.kernel) {
			names = append(names, feature.Name)
			if feature.Limit == "" {
				t.Errorf("%s: %s has no text", c.name, feature.Name)
			}
		}
		if got := strings.Join(names, " "); got != c.want {
			t.Errorf("%s: the mount lacks %q, want %q", c.name, got, c.want)
		}
	}
}

// A mount finds each feature that its kernel is new enough to have, and logs what it does not find.
func TestLimitsOfThisKernel(t *testing.T) {
	m := mount(t, func(c *Config) { c.MaxInodes = 1000 })
	for _, feature := range m.Limits() {
		if !strings.Contains(m.log.String(), feature.Limit) {
			t.Errorf("the log does not say that %s is missing:\n%s", feature.Name, m.log)
		}
		if !testenv.Predates(feature) {
			testenv.Lacks(t, feature)
		}
	}
}
