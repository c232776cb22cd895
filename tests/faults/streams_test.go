package faults

import (
	"context"
	encoding "encoding/binary"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"dfs/internal/api/control"
	"dfs/internal/cli/devcluster"
	"dfs/internal/leaf/ids"
	"dfs/internal/node"
	"dfs/internal/rpc"
	"dfs/internal/streams"
	"dfs/internal/streams/client"
	"dfs/internal/streams/session"
	"dfs/internal/streams/socket"
)

// A streamUser is a program that is attached to a node. Its methods fail the test.
type streamUser struct {
	*client.Client
	t   testing.TB
	ctx context.Context
}

func (c *cluster) attach(n int) *streamUser {
	ctx, cancel := context.WithTimeout(c.t.Context(), 5*waitTimeout)
	u := &streamUser{client.New(client.Config{Dial: socket.Dialer(c.Nodes[n-1].Config.Data)}), c.t, ctx}
	c.t.Cleanup(u.Close)
	c.t.Cleanup(cancel)
	return u
}

func (u *streamUser) do(fn func(session.Session) error) {
	u.t.Helper()
	if err := u.Do(u.ctx, fn); err != nil {
		u.t.Fatal(err)
	}
}

// join creates a stream if necessary, and joins it.
func (u *streamUser) join(id streams.ID, volatile bool) (r streams.Result) {
	u.t.Helper()
	u.do(func(s session.Session) (err error) {
		if err = u.Complete(u.ctx, &streams.Op{Code: streams.Create, Stream: id, Volatile: volatile}); err == nil {
			r, err = client.Submit(u.ctx, nil, s, &streams.Op{Code: streams.Join, Stream: id, Member: s.Self()}, nil)
		}
		return err
	})
	return r
}

func (u *streamUser) state(id streams.ID) (state streams.State) {
	u.t.Helper()
	u.do(func(s session.Session) (err error) {
		state, err = s.State(u.ctx, id)
		return err
	})
	return state
}

// A flow sends numbered messages to a stream, and its readers check that each arrives once and in
// order.
type flow struct {
	id       streams.ID
	first    streams.Position
	sender   *client.Sender
	ctx      context.Context
	cancel   context.CancelFunc
	sent     uint64
	received []*atomic.Uint64
	readers  sync.WaitGroup
}

func (u *streamUser) newFlow(id streams.ID, volatile bool) *flow {
	ctx, cancel := context.WithCancel(u.ctx)
	f := &flow{id: id, first: u.join(id, volatile).Position, ctx: ctx, cancel: cancel}
	f.sender = u.NewSender(client.SenderConfig{Stream: id, Volatile: volatile})
	u.t.Cleanup(f.stop)
	return f
}

func (f *flow) stop() {
	f.cancel()
	f.sender.Close()
	f.readers.Wait()
}

// send sends count messages of size bytes, and returns the position of the last.
func (f *flow) send(count, size int) (streams.Position, error) {
	var last *client.Batch
	for message := make([]byte, size); count > 0; count-- {
		encoding.LittleEndian.PutUint64(message, f.sent)
		batch, _, err := f.sender.Send(f.ctx, message)
		last = batch
		f.sent++
		if err != nil {
			return streams.Position{}, err
		}
	}
	return last.Wait(f.ctx)
}

// read starts a reader at the first message.
func (f *flow) read(u *streamUser) {
	received, at := new(atomic.Uint64), f.first
	f.received = append(f.received, received)
	f.readers.Go(func() {
		err := u.Do(f.ctx, func(s session.Session) error {
			for next := received.Load(); ; received.Store(next) {
				entries, err := s.Read(f.ctx, f.id, at, false)
				if err != nil {
					return err
				}
				for _, e := range entries {
					for version, message := range e.Messages() {
						if number := encoding.LittleEndian.Uint64(message); number != next {
							return fmt.Errorf("version %d is message %d, want %d", version, number, next)
						}
						next++
					}
					at = e.Position
				}
			}
		})
		if f.ctx.Err() == nil {
			u.t.Errorf("stream %v: %v", f.id, err)
		}
	})
}

func (f *flow) awaitReaders(t testing.TB) {
	t.Helper()
	waitFor(t, fmt.Sprintf("the readers of stream %v", f.id), func() bool {
		return t.Failed() || !slices.ContainsFunc(f.received, func(n *atomic.Uint64) bool { return n.Load() != f.sent })
	})
}

func must[T any](v T, err error) func(testing.TB) T {
	return func(t testing.TB) T {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
		return v
	}
}

// logBytes returns the disk space that the log of a node takes.
func (c *cluster) logBytes(n int) (bytes int64) {
	dir := c.inFirstGroup(n, "segments")
	_ = filepath.Walk(dir, func(_ string, info fs.FileInfo, err error) error {
		if err == nil { // compaction replaces files
			bytes += info.Sys().(*syscall.Stat_t).Blocks * 512
		}
		return nil
	})
	return bytes
}

// FM2 of fsmachine: while a program sends as fast as it can, the mounts go on and no node is
// demoted. Trimming then frees the disk of every node, although the filesystem is idle.
func TestStreamsBesideFiles(t *testing.T) {
	c := start(t, devcluster.Options{})
	users := []*streamUser{c.attach(1), c.attach(2), c.attach(3)}
	view := ask(c, control.Describe, rpc.None{}).View
	flood := users[0].newFlow(streams.ID{Name: "flood"}, true)
	flood.read(users[1])
	var files atomic.Int64
	var writing sync.WaitGroup
	ctx, stop := context.WithTimeout(t.Context(), 6*time.Second) // a demotion takes four
	defer stop()
	writing.Go(func() {
		for ; ctx.Err() == nil; files.Add(1) {
			name := fmt.Sprint("file", files.Load())
			err := os.WriteFile(c.path(1, name), []byte(name), 0o600)
			if got, readErr := os.ReadFile(c.path(3, name)); err != nil || string(got) != name {
				t.Errorf("%s has %q: %v, %v", name, got, err, readErr)
			}
		}
	})
	for ctx.Err() == nil {
		must(flood.send(session.VolatileBytes/4/256, 256))(t)
		flood.awaitReaders(t)
	}
	writing.Wait()
	t.Logf("%d messages and %d files", flood.sent, files.Load())
	if now := ask(c, control.Describe, rpc.None{}).View; now != view || files.Load() == 0 {
		t.Errorf("view %d has become %d, and %d files were written", view, now, files.Load())
	}

	const size = 160 << 20 // more than two segments
	stored := users[0].newFlow(streams.ID{Name: "stored"}, false)
	at := must(stored.send(size/(64<<10), 64<<10))(t)
	users[0].do(func(s session.Session) error {
		return client.WriteSnapshot(stored.ctx, nil, s, stored.id, at, strings.NewReader("state"))
	})
	before := []int64{c.logBytes(1), c.logBytes(2), c.logBytes(3)}
	users[0].do(func(session.Session) error {
		return users[0].Complete(stored.ctx, &streams.Op{Code: streams.Trim, Stream: stored.id, At: at})
	})
	trimmed := time.Now()
	for i, bytes := range before {
		waitFor(t, "the disk space to be freed", func() bool { return c.logBytes(i+1) < bytes-size*3/4 })
	}
	t.Logf("the space was free after %v", time.Since(trimmed))
}

// HB2, HB5 of hub: the members of a node that dies are evicted, and when it returns it gets from
// the others what it has missed of a volatile stream. A restart of all nodes begins a new epoch.
func TestStreamsAfterCrashes(t *testing.T) {
	c := start(t, devcluster.Options{})
	u, victim := c.attach(1), c.attach(3)
	f := u.newFlow(streams.ID{Name: "volatile"}, true)
	victim.join(f.id, true)
	f.read(victim)
	must(f.send(1000, 256))(t)
	c.kill(3)
	waitFor(t, "the member to be evicted", func() bool { return len(u.state(f.id).Members) == 1 })
	must(f.send(1000, 256))(t)
	c.restart(3)
	must(f.send(1000, 256))(t)
	f.awaitReaders(t)

	f.stop()
	kept := streams.ID{Name: "kept"}
	u.do(func(s session.Session) error { return s.Sync(u.ctx, kept, u.join(kept, false).Position) })
	c.kill(1, 2, 3)
	c.restart(1, 2, 3)
	if r := victim.join(f.id, true); r.Epoch != 2 || len(r.Members) != 1 {
		t.Errorf("after the restart the epoch is %d, and the members are %v", r.Epoch, r.Members)
	}
	waitFor(t, "the earlier member to be evicted", func() bool { return len(u.state(kept).Members) == 0 })
}

// HB1, HB2 of hub: readers on all nodes miss nothing while the cluster splits into groups, and when
// a node dies afterwards.
func TestStreamsAcrossMoves(t *testing.T) {
	c := newSecure(t, func(*node.Config) {})
	for len(c.Nodes) < 3 {
		c.grow()
	}
	var flows []*flow
	var sending sync.WaitGroup
	var done atomic.Bool
	finish := func() {
		done.Store(true)
		sending.Wait()
	}
	defer finish()
	writer, reader := c.attach(1), c.attach(2)
	for shard := range uint16(8) {
		f := writer.newFlow(streams.ID{Name: "moving", Shard: shard}, shard%2 == 0)
		f.read(reader)
		flows = append(flows, f)
	}
	sending.Go(func() {
		for i := 0; !done.Load(); i++ {
			if _, err := flows[i%len(flows)].send(10, 256); err != nil {
				t.Error(err)
				return
			}
			time.Sleep(5 * time.Millisecond)
		}
	})
	for len(c.Nodes) < 5 {
		c.grow()
		for _, f := range flows {
			f.read(c.attach(len(c.Nodes)))
		}
	}
	c.awaitLayout("all nodes to hold data", 3, func(holders []ids.NodeID) bool { return len(holders) == 5 })
	c.kill(3)
	c.awaitMembers(1, 4)
	finish()
	for _, f := range flows {
		must(f.send(1, 256))(t)
		f.read(writer)
		f.awaitReaders(t)
	}
}
