package node

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"dfs/internal/errs"
	"dfs/internal/hint"
	"dfs/internal/identity"
	"dfs/internal/ids"
	"dfs/tests/testenv"
)

// A node is not taken out if those that are left and run could not go on.
func TestTooFewRun(t *testing.T) {
	d := newDoorman(t, "photos")
	d.cluster.nodes = append(d.cluster.nodes, identity.Peer{Node: 3, Addr: "127.0.0.1:3"})
	d.stop(2)
	if err := d.remove(t.Context(), 3); errs.KindOf(err) != errs.Unavailable || !strings.Contains(err.Error(), "of 2 nodes that would be left, node 2 would be missing: too few to go on") ||
		!strings.Contains(hint.Of(err), "dfs node remove") {
		t.Errorf("taking 3 out of 1, 2, 3: %v, hint %q", err, hint.Of(err))
	}
	if err := d.remove(t.Context(), 2); err != nil || !slices.Equal(d.cluster.ids(), []ids.NodeID{1, 3}) {
		t.Errorf("taking 2 out of 1, 2, 3: %v, %v", err, d.cluster.ids())
	}
}

// A node that is removed while it is being taken in stays out.
func TestRemovedAtTheDoor(t *testing.T) {
	d := newDoorman(t, "photos")
	if _, err := Join(t.Context(), d.token(t, 0), joiner(t)); err != nil {
		t.Fatal(err)
	}
	comes := d.expected()[0]
	if err := d.remove(t.Context(), comes.Node); err != nil {
		t.Fatal(err)
	}
	if err := d.usher(t.Context(), comes); err != nil || !slices.Equal(d.cluster.ids(), []ids.NodeID{1, 2}) {
		t.Errorf("%v, the cluster has the nodes %v", err, d.cluster.ids())
	}
}

// A node ends when it was removed, but only by the word of members that have a majority, and of so many that the rest could not go on.
func TestDismissed(t *testing.T) {
	d := newDoorman(t, "photos")
	d.present = func(context.Context) error { return errs.New(errs.Interrupted, "no majority") }
	if err := d.vouch(t.Context(), 3); errs.KindOf(err) != errs.Unavailable {
		t.Errorf("without a majority: %v", err)
	}
	d.present = func(context.Context) error { // it hears of who came while it was away
		d.roster.set(append(d.cluster.all(), identity.Peer{Node: 3, Addr: "127.0.0.1:3"}))
		return nil
	}
	if err := d.vouch(t.Context(), 3); err != nil {
		t.Errorf("one that has come: %v", err)
	}
	if err := d.vouch(t.Context(), 4); errs.KindOf(err) != errs.NotFound {
		t.Errorf("one that was removed: %v", err)
	}
	for _, c := range []struct {
		nodes, say int
		want       bool
	}{{1, 0, false}, {2, 0, false}, {2, 1, true}, {3, 1, false}, {3, 2, true}, {4, 1, false}, {4, 2, true}, {5, 2, false}, {5, 3, true}} {
		err := dismissed(5, make([]identity.Peer, c.nodes), make([]ids.NodeID, c.say))
		if (err != nil) != c.want || err != nil && hint.Of(err) == "" {
			t.Errorf("%d of %d nodes say so: %v", c.say, c.nodes, err)
		}
	}
}

// Keys that are damaged or missing are named, with what to do.
func TestDamagedKeys(t *testing.T) {
	c := Config{Data: filepath.Join(t.TempDir(), "data"), Listen: testenv.FreeAddress(t)}
	made, err := Init(c)
	if err != nil {
		t.Fatal(err)
	}
	for _, name := range []string{authorityCrtName, authorityKeyName, nodeCrtName, nodeKeyName} {
		path := filepath.Join(c.Data, keysName, name)
		whole, err := os.ReadFile(path)
		if err != nil {
			t.Fatal(err)
		}
		for _, broken := range []string{"", "x", string(whole[:len(whole)/2]), string(whole) + string(whole)} {
			if err := os.WriteFile(path, []byte(broken), 0o600); err != nil {
				t.Fatal(err)
			}
			if _, err := loadCredentials(c.Data, time.Now); errs.KindOf(err) != errs.Corrupt || !strings.Contains(err.Error(), name) || hint.Of(err) == "" {
				t.Errorf("%s with %.10q: %v, hint %q", name, broken, err, hint.Of(err))
			}
		}
		if name != authorityKeyName {
			ctx, cancel := context.WithCancel(t.Context())
			err := errors.Join(os.Remove(path), Run(ctx, made.Config, Options{Ready: func(Config) { cancel() }}))
			if errs.KindOf(err) != errs.Corrupt || !strings.Contains(err.Error(), name+" is missing") || hint.Of(err) == "" {
				t.Errorf("ND5: without %s: %v, hint %q", name, err, hint.Of(err))
			}
			cancel()
		}
		if err := os.WriteFile(path, whole, 0o600); err != nil {
			t.Fatal(err)
		}
	}
	if err := os.Remove(filepath.Join(c.Data, keysName, authorityKeyName)); err != nil {
		t.Fatal(err)
	}
	creds, err := loadCredentials(c.Data, time.Now)
	if err != nil {
		t.Fatal(err)
	}
	a := &admission{creds: creds, clock: time.Now, roster: &roster{}}
	if _, err := a.newToken(time.Hour, 0); errs.KindOf(err) != errs.NotPermitted {
		t.Errorf("a token without the key: %v", err)
	}
}
