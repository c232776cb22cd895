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

func newRosterLoser(t *testing.T, crash bool) *Node {
	lost := new(bool)
	return newNodeWith(t, func(s session.Session) session.Session { return rosterLoser{s, lost, crash} })
}

// newNodeWith returns a node of a new cluster, whose sessions pass through wrap.
func newNodeWith(t *testing.T, wrap func(session.Session) session.Session) *Node {
	c := routertest.New(t, routertest.Config{App: fsmachine.Machine{}, Shards: 2, Groups: 1})
	h := hub.New(hub.Config{
		Self: 1, Incarnation: 1, Shards: 2, Router: c.Router(1), Logger: slog.New(slog.DiscardHandler),
	})
	h.Attach(c.Replica(1))
	n := New(Config{Dial: func(ctx context.Context, handler session.Handler) (session.Session, error) {
		s, err := h.Dial(ctx, handler)
		return wrap(s), err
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

// A shard other than the last is left over from an earlier object.
func TestFirstShardIsLeftOver(t *testing.T) {
	n := newNodeWith(t, func(s session.Session) session.Session { return s })
	if err := n.client.Complete(t.Context(), &streams.Op{Code: streams.Create, Stream: streamOf("o", 0)}); err != nil {
		t.Fatal(err)
	}
	if _, _, err := n.ensure(t.Context(), &Type{Name: "t"}, "o", &Options{Shards: 2}); !errors.Is(err, errs.Busy) {
		t.Errorf("got %v, want %v", err, errLeftOver("o"))
	}
}

// A crasher ends its session at one operation. If undo is set, the operation succeeds and has no effect. Otherwise it
// takes effect, then so does next unless that is nil, and the reply is lost.
type crasher struct {
	session.Session
	left *int // operations up to and including that one
	undo bool
	next *streams.Op
}

func (s crasher) Submit(ctx context.Context, op *streams.Op, data []byte, done func(streams.Result, error)) error {
	if *s.left--; *s.left != 0 {
		return s.Session.Submit(ctx, op, data, done)
	}
	defer s.Close()
	if s.undo {
		done(streams.Result{}, nil)
		return nil
	}
	if _, err := client.Submit(ctx, nil, s.Session, op, data); err != nil {
		return err
	}
	if s.next != nil {
		if _, err := client.Submit(ctx, nil, s.Session, s.next, nil); err != nil {
			return err
		}
	}
	return errs.Unavailable
}

// A crash undoes one step of a deletion, or loses its reply. A shard must never outlast the roster.
func TestCrashDuringDeletion(t *testing.T) {
	const shards = 2
	const steps = 1 + shards + 1 // the mark, the shards and the roster
	deletions := map[string]func(context.Context, *Node) error{
		"object": func(ctx context.Context, n *Node) error { return n.Delete(ctx, "o") },
		"import": func(ctx context.Context, n *Node) error { return n.discardImport(ctx, "o", 0) },
	}
	for name, deletion := range deletions {
		for step := 1; step <= steps; step++ {
			for _, undo := range []bool{false, true} {
				if undo && step == steps {
					continue // a deletion does not wait until its last operation is durable
				}
				ctx := t.Context()
				left := 0
				n := newNodeWith(t, func(s session.Session) session.Session { return crasher{s, &left, undo, nil} })
				ops := []*streams.Op{spec{Type: "t", Shards: shards, Importing: 1}.op("o")}
				for i := range shards {
					ops = append(ops, &streams.Op{Code: streams.Create, Stream: streamOf("o", i), Spec: ops[0].Spec})
				}
				for _, op := range ops {
					if err := n.client.Complete(ctx, op); err != nil {
						t.Fatal(err)
					}
				}

				left = step
				if err := deletion(ctx, n); err != nil {
					t.Errorf("%s, step %d, undone: %v: %v", name, step, undo, err)
				}
				for _, op := range ops {
					if _, err := n.client.State(ctx, op.Stream); !errors.Is(err, errs.NotFound) {
						t.Errorf("%s, step %d, undone: %v: the state of %v gives %v", name, step, undo, op.Stream, err)
					}
				}
			}
		}
	}
}

// The last reply of a deletion is lost, and another program uses the name again before the next session begins.
func TestDeletionSparesNextObject(t *testing.T) {
	ctx := t.Context()
	create := spec{Type: "t", Shards: 1}.op("o")
	left := 0
	n := newNodeWith(t, func(s session.Session) session.Session { return crasher{s, &left, false, create} })
	if err := n.client.Complete(ctx, create); err != nil {
		t.Fatal(err)
	}
	left = 3 // the mark, the shard and the roster
	if err := n.Delete(ctx, "o"); err != nil {
		t.Fatal(err)
	}
	if _, err := n.client.State(ctx, create.Stream); err != nil {
		t.Errorf("the next object: %v", err)
	}
}

// Another program finishes the deletion first, so the mark creates a new roster. Then the session ends.
func TestDeletionRemovesItsOwnMark(t *testing.T) {
	ctx := t.Context()
	create := spec{Type: "t", Shards: 1}.op("o")
	left := 0
	n := newNodeWith(t, func(s session.Session) session.Session { return crasher{s, &left, false, nil} })
	if err := n.client.Complete(ctx, create); err != nil {
		t.Fatal(err)
	}
	err := n.client.DeleteAll(ctx, "o", func(roster streams.State, err error) ([]*streams.Op, error) {
		if err := n.Delete(ctx, "o"); err != nil {
			return nil, err
		}
		left = 1
		return planDeletion("o", roster, err)
	})
	if _, stateErr := n.client.State(ctx, create.Stream); err != nil || !errors.Is(stateErr, errs.NotFound) {
		t.Errorf("the deletion gives %v, and the state of the roster %v", err, stateErr)
	}
}
