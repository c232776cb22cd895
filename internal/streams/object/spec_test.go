package object

import (
	"context"
	"errors"
	"log/slog"
	"testing"

	"dfs/internal/fs/fsmachine"
	"dfs/internal/leaf/errs"
	"dfs/internal/streams"
	"dfs/internal/streams/client"
	"dfs/internal/streams/hub"
	"dfs/internal/streams/session"
	"dfs/shards/router/routertest"
)

// A rosterLoser deletes an object's roster just before a program looks for the object's shards, once.
type rosterLoser struct {
	session.Session
	lost  *bool
	crash bool // the session ends too
}

func (s rosterLoser) State(ctx context.Context, id streams.ID) (streams.State, error) {
	if id.Shard != 0 && !*s.lost {
		*s.lost = true
		op := streams.Op{Code: streams.Delete, Stream: rosterOf(id.Name)}
		if _, err := client.Submit(ctx, nil, s.Session, &op, nil); err != nil {
			return streams.State{}, err
		}
		if s.crash {
			s.Close()
		}
	}
	return s.Session.State(ctx, id)
}

// newRosterLoser returns a node whose sessions are rosterLosers.
func newRosterLoser(t *testing.T, crash bool) *Node {
	c := routertest.New(t, routertest.Config{App: fsmachine.Machine{}, Shards: 2, Groups: 1})
	h := hub.New(hub.Config{Self: 1, Incarnation: 1, Shards: 2, Router: c.Router(1), Logger: slog.New(slog.DiscardHandler)})
	h.Attach(c.Replica(1))
	lost := new(bool)
	n := New(Config{Dial: func(ctx context.Context, handler session.Handler) (session.Session, error) {
		s, err := h.Dial(ctx, handler)
		return rosterLoser{s, lost, crash}, err
	}})
	t.Cleanup(func() { n.Close(); h.Close() })
	return n
}

// OB7: a crash undoes the roster of a new object, and ends the session. The program must begin again with the roster.
func TestCrashDuringCreation(t *testing.T) {
	n := newRosterLoser(t, true)
	_, created, err := n.ensure(t.Context(), &Type{Name: "t"}, "o", &Options{})
	if err != nil {
		t.Fatal(err)
	}
	if roster, err := n.client.State(t.Context(), rosterOf("o")); err != nil || roster.Created > created {
		t.Errorf("the shard is of %v, and the roster of %v: %v", created, roster.Created, err)
	}
}

// A program creates the shard of an object that another has just deleted. The next program is told what to do.
func TestDeletionDuringCreation(t *testing.T) {
	n := newRosterLoser(t, false)
	ensure := func() error {
		_, _, err := n.ensure(t.Context(), &Type{Name: "t"}, "o", &Options{})
		return err
	}
	if err := ensure(); err != nil {
		t.Fatal(err)
	}
	if err := ensure(); !errors.Is(err, errs.Busy) {
		t.Fatalf("with a shard from before the roster: got %v, want %v", err, errLeftOver("o"))
	}
	if err := errors.Join(n.Delete(t.Context(), "o"), ensure()); err != nil {
		t.Errorf("after another deletion: %v", err)
	}
}
