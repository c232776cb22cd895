package shards

import (
	"errors"
	"strings"
	"testing"

	"dfs/internal/fs/fsmachine"
	"dfs/internal/leaf/dataformat"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
)

// earlierMachine is a release that cannot decode the creation of a file called "new".
type earlierMachine struct{ fsmachine.Machine }

func (m earlierMachine) Validate(f dataformat.Format, sub ids.Subgroup, op []byte) error {
	if string(op) == string(create("new")) {
		return errs.Corrupt // the kind must not make anybody rebuild the replica
	}
	return m.Machine.Validate(f, sub, op)
}

// G22: a replica halts before an operation that it cannot decode, and again in each replay. Its peers go on. With
// the right binary, it applies the operation from its own log.
func TestHaltBeforeUnknownOperation(t *testing.T) {
	c := newSimCluster(t, 3)
	old := c.replicas[3]
	old.cfg.Machine = earlierMachine{}
	c.start(1, 2, 3)
	c.awaitView(1, 2, 3)
	for _, op := range [][]byte{namespace.Init{}.Encode(), create("before"), create("new"), create("after")} {
		if _, err := c.replicas[1].Submit(t.Context(), ids.Namespace, op, nil, SubmitOptions{Corked: true}); err != nil {
			t.Fatal(err)
		}
	}
	c.runUntil("the halt", func() bool { return old.Err() != nil })
	expect := func(err error, want string) {
		t.Helper()
		if err != nil && (errs.KindOf(err) != errs.NotSupported || errors.Is(err, errs.Corrupt) ||
			!errors.Is(err, ErrUndecodable) || !strings.Contains(hint.Of(err), "Install the release")) {
			t.Errorf("the replica has halted with %v", err)
		}
		var names []string
		for _, name := range []string{"before", "new", "after"} {
			if _, _, err := namespace.Lookup(old.cfg.Index.At(ids.Namespace, hlc.Latest), ids.RootIno, name); err == nil {
				names = append(names, name)
			}
		}
		if got := strings.Join(names, " "); got != want {
			t.Errorf("the replica has %q, want %q", got, want)
		}
	}
	expect(old.Err(), "before")
	c.net.Crash(3)
	old.Node = nil
	c.awaitView(1, 2)
	c.submit(1, "later")

	if _, err := New(old.cfg); err == nil {
		t.Fatal("the replay has passed the operation")
	} else {
		expect(err, "before")
	}
	old.cfg.Machine = fsmachine.Machine{}
	c.start(3)
	c.awaitView(1, 2, 3)
	expect(nil, "before new after")
	if result := c.compare(1); len(result.Differing) > 0 {
		t.Errorf("the replicas differ: %+v", result)
	}
}

// G22: no caller can halt a group with an operation that its own node cannot decode.
func TestSubmitRefusesMalformedOperation(t *testing.T) {
	c := newSimCluster(t, 1)
	c.start(1)
	c.awaitView(1)
	whole := create("f")
	for _, op := range [][]byte{nil, {0xfe}, whole[:len(whole)-1], append(create("f"), 0)} {
		if _, err := c.replicas[1].Submit(t.Context(), ids.Namespace, op, nil, SubmitOptions{}); errs.KindOf(err) != errs.Invalid {
			t.Errorf("operation %x: %v", op, err)
		}
	}
	c.submit(1, "f")
}
