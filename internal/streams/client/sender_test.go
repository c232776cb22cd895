package client

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"dfs/internal/index"
	"dfs/internal/leaf/dataformat"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/streams"
	"dfs/internal/streams/session"
	"dfs/tests/testenv"
)

var testStream = streams.ID{Name: "test"}

// A fakeNode runs the real state machine behind sessions that fail at random.
type fakeNode struct {
	mu       sync.Mutex
	rand     *rand.Rand
	tx       *index.Tx
	now      hlc.Timestamp
	messages []string // message i has version i+1
	faulty   bool
}

func newFakeNode(seed uint64, faulty bool) *fakeNode {
	n := &fakeNode{rand: rand.New(rand.NewPCG(seed, 0)), tx: index.New(index.NewMem(), index.Config{}).Begin()}
	n.apply(&streams.Op{Code: streams.Create, Stream: testStream}, nil)
	n.faulty = faulty
	return n
}

func (n *fakeNode) apply(op *streams.Op, data []byte) (streams.Result, error) {
	n.now++
	kind, reply := streams.Apply(dataformat.Current, n.tx.Writer(1, n.now), n.now, op.Encode(), streams.DataRef{Len: len(data)})
	if kind != errs.OK {
		return streams.Result{}, kind
	}
	result, err := streams.DecodeResult(reply)
	if e, ok := streams.Delivered(op, &result, data); ok {
		for _, message := range e.Messages() {
			n.messages = append(n.messages, string(message))
		}
	}
	return result, err
}

func (n *fakeNode) dial(context.Context, session.Handler) (session.Session, error) {
	done := make(chan struct{})
	return &fakeSession{node: n, done: done, end: sync.OnceFunc(func() { close(done) })}, nil
}

type fakeSession struct {
	session.Session // the methods that a Sender does not use
	node            *fakeNode
	done            chan struct{}
	end             func()
}

func (s *fakeSession) Done() <-chan struct{} { return s.done }
func (s *fakeSession) Close()                { s.end() }

// Submit answers late and out of order. It may refuse the operation, or end the session before or
// after the operation takes effect.
func (s *fakeSession) Submit(_ context.Context, op *streams.Op, data []byte, done func(streams.Result, error)) error {
	n := s.node
	n.mu.Lock()
	defer n.mu.Unlock()
	result, err, fault := streams.Result{}, error(errs.Unavailable), n.rand.IntN(25)
	switch {
	case n.faulty && fault == 0:
		return errs.NoSpace
	case n.faulty && fault == 1:
		s.end()
	case n.faulty && fault == 2:
		n.apply(op, data)
		s.end()
	default:
		result, err = n.apply(op, data)
	}
	time.AfterFunc(time.Duration(n.rand.IntN(1000))*time.Microsecond, func() { done(result, err) })
	return nil
}

// SC1: the stream has exactly the messages that were reported as appended, where they were reported.
func TestSenderAppendsExactlyOnce(t *testing.T) {
	seed := testenv.Rand(t).Uint64()
	synctest.Test(t, func(t *testing.T) {
		node := newFakeNode(seed, true)
		c := New(Config{Dial: node.dial})
		defer c.Close()
		s := c.NewSender(SenderConfig{Stream: testStream, BatchBytes: 12})
		defer s.Close()
		batches, indexes := make([]*Batch, 5000), make([]int, 5000)
		for i := range batches {
			var err error
			if batches[i], indexes[i], err = s.Send(t.Context(), fmt.Append(nil, i)); err != nil {
				t.Fatal(err)
			}
		}
		var want []string
		for i, b := range batches {
			at, err := b.Wait(t.Context())
			if errs.KindOf(err) == errs.NoSpace {
				continue
			}
			want = append(want, fmt.Sprint(i))
			if version := int(at.Version) - b.Len() + 1 + indexes[i]; err != nil || version != len(want) {
				t.Fatalf("message %d has version %d and error %v, want version %d", i, version, err, len(want))
			}
		}
		synctest.Wait()
		if !slices.Equal(node.messages, want) || len(want) == 0 || len(want) == len(batches) {
			t.Errorf("the stream has %d messages; %d of %d were reported", len(node.messages), len(want), len(batches))
		}
	})
}

// SC2
func TestSenderWaitsForFinish(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := New(Config{Dial: newFakeNode(0, false).dial})
		defer c.Close()
		s := c.NewSender(SenderConfig{
			Stream: testStream, BatchBytes: 1,
			Finish: func(ctx context.Context, _ streams.Position, _ int) (any, error) {
				<-ctx.Done()
				return nil, ctx.Err()
			},
		})
		ctx, cancel := context.WithTimeout(t.Context(), time.Hour)
		defer cancel()
		var batches []*Batch
		for len(batches) < 100 {
			b, _, err := s.Send(ctx, []byte("x"))
			if err != nil {
				break
			}
			batches = append(batches, b)
		}
		if len(batches) != streams.Window+1 {
			t.Errorf("the sender has taken %d batches", len(batches))
		}
		s.Close()
		for i, b := range batches {
			if _, err := b.Outcome(t.Context()); err != ErrClosed {
				t.Errorf("batch %d after Close: %v", i, err)
			}
		}
	})
}

// Sync is that of a node whose stream is trimmed past every position.
func (s *fakeSession) Sync(context.Context, streams.ID, streams.Position) error { return nil }

// SC3: a crash loses the second of two batches, and the session.
func TestSyncAfterCrash(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		node, recovered := newFakeNode(0, false), newFakeNode(0, false)
		c := New(Config{Dial: node.dial})
		defer c.Close()
		s := c.NewSender(SenderConfig{Stream: testStream})
		defer s.Close()
		var batches [2]*Batch
		for i := range batches {
			batches[i], _, _ = s.Send(t.Context(), []byte("x"))
			if _, err := batches[i].Wait(t.Context()); err != nil {
				t.Fatal(err)
			}
		}
		first := streams.Op{Code: streams.Append, Stream: testStream, Sender: batches[0].id, Counter: 1, Count: 1}
		recovered.apply(&first, []byte{0})
		node.tx = recovered.tx
		batches[0].session.Close()
		if kept, lost := batches[0].Sync(t.Context()), batches[1].Sync(t.Context()); kept != nil ||
			errs.KindOf(lost) != errs.Stale {
			t.Errorf("SC3: Sync yields %v for the batch that was kept, and %v for the lost one", kept, lost)
		}
	})
}

// A batch that waits for the callers of the last one is sent even if they never call again.
func TestBatchFollowsLastCaller(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := New(Config{Dial: newFakeNode(0, false).dial})
		defer c.Close()
		s := c.NewSender(SenderConfig{Stream: testStream})
		defer s.Close()
		ctx, cancel := context.WithTimeout(t.Context(), time.Hour)
		defer cancel()
		for i := range 100 {
			first, _, _ := s.Send(ctx, []byte("first"))
			go first.Wait(ctx)
			synctest.Wait() // until it is in flight
			second, _, _ := s.Send(ctx, []byte("second"))
			if _, err := second.Wait(ctx); err != nil {
				t.Fatalf("round %d: %v", i, err)
			}
		}
	})
}

// jumpingSession loses the answer to a batch. The clocks then jump, and a Trim forgets the sender.
type jumpingSession struct {
	*fakeSession
	jump func()
}

func (s jumpingSession) Submit(_ context.Context, op *streams.Op, data []byte, done func(streams.Result, error)) error {
	result, err := s.node.apply(op, data)
	if len(s.node.messages) == 1 {
		s.jump()
		s.node.apply(&streams.Op{Code: streams.Trim, Stream: testStream}, nil)
		err = errs.Unavailable
	}
	done(result, err)
	return nil
}

// SC1 holds if the clocks are set forward while the outcome of a batch is unknown.
func TestSenderAfterClockJump(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		node := newFakeNode(0, false)
		jump := func() { node.now += hlc.Timestamp(2 * streams.SenderLifetime) }
		c := New(Config{Dial: func(ctx context.Context, h session.Handler) (session.Session, error) {
			s, err := node.dial(ctx, h)
			return jumpingSession{s.(*fakeSession), jump}, err
		}})
		defer c.Close()
		s := c.NewSender(SenderConfig{Stream: testStream, Physical: func() hlc.Timestamp { return node.now }})
		defer s.Close()
		b, _, _ := s.Send(t.Context(), []byte("once"))
		if _, err := b.Wait(t.Context()); errs.KindOf(err) != errs.IO || len(node.messages) != 1 {
			t.Errorf("the stream has %q, and the sender has got %v", node.messages, err)
		}
	})
}
