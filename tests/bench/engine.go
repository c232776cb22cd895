package bench

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"time"

	"dfs/internal/fabric/tcp"
	"dfs/internal/fs/contents"
	"dfs/internal/fs/fsmachine"
	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/nvm"
	"dfs/shards"
	"dfs/versionlog"
	"dfs/views"
)

// engine is a node without a mount: multicast, on-disk log, index and state machines.
type engine struct {
	rank    ids.Rank
	node    *shards.Node
	fab     *tcp.Fabric
	vlog    *versionlog.Log
	index   *index.Index
	stop    context.CancelFunc
	runErr  chan error
	applied atomic.Uint64 // operations applied here, from all members
}

// dataShards is the number of data shards in the benchmark cluster.
const dataShards = 4

// startEngine starts the member at rank and waits for the first view.
func startEngine(ctx context.Context, dir string, rank ids.Rank, addrs []string, l net.Listener) (
	e *engine, err error) {
	e = &engine{rank: rank, runErr: make(chan error, 1)}
	defer func() {
		if err != nil {
			e, err = nil, errors.Join(err, e.close())
		}
	}()
	if err := e.open(filepath.Join(dir, fmt.Sprintf("member%d", rank+1))); err != nil {
		return e, err
	}
	var nodes []views.Peer
	peers := map[ids.NodeID]string{}
	for r, addr := range addrs {
		id := node(ids.Rank(r))
		nodes = append(nodes, views.Peer{Node: id, Addr: addr})
		if ids.Rank(r) != rank {
			peers[id], _ = splitAddr(addr)
		}
	}
	e.node, err = shards.New(shards.Config{
		Machine: fsmachine.Machine{},

		Self: views.Member{Node: node(rank), Incarnation: 1}, Nodes: nodes, Shards: dataShards,
		Log: e.vlog, Index: e.index,
		SaveState: func(views.PersistentState) error { return nil },
		Physical:  func() hlc.Timestamp { return hlc.FromTime(time.Now()) },
	})
	if err != nil {
		return e, err
	}
	e.node.OnApply(func(ids.Subgroup, ids.NodeID, hlc.Timestamp, []byte) { e.applied.Add(1) })
	e.fab, err = tcp.New(tcp.Config{Self: node(rank), Peers: peers, Listener: l, Events: e.node.Events()})
	if err != nil {
		return e, err
	}
	var runCtx context.Context
	runCtx, e.stop = context.WithCancel(context.WithoutCancel(ctx))
	e.node.Start(e.fab)
	e.fab.Start()
	go func() { e.runErr <- e.node.Run(runCtx) }()
	_, err = e.node.ReadLatest(ctx, ids.Namespace)
	return e, err
}

func (e *engine) open(dir string) error {
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return err
	}
	segments, err := nvm.OpenOS(filepath.Join(dir, "log"))
	if err != nil {
		return err
	}
	if e.vlog, err = versionlog.Open(versionlog.Config{Dir: segments}); err != nil {
		return err
	}
	kv, err := index.OpenPebble(filepath.Join(dir, "index"), index.PebbleConfig{
		BeforeFlush: func() error { _, err := e.vlog.Sync(); return err },
	})
	if err != nil {
		return err
	}
	e.index = index.New(kv, index.Config{})
	return nil
}

// close stops the engine. The caller must remove its files.
func (e *engine) close() error {
	var all []error
	if e.stop != nil {
		e.stop()
		all = append(all, <-e.runErr)
	}
	if e.fab != nil {
		all = append(all, e.fab.Close())
	}
	if e.index != nil {
		all = append(all, e.index.Close())
	}
	if e.vlog != nil {
		all = append(all, e.vlog.Close())
	}
	return errors.Join(all...)
}

// session is the state of one benchmark case on one engine.
type session struct {
	e        *engine
	load     Load
	counting atomic.Bool
	ctx      context.Context
	mu       sync.Mutex
	latency  Histogram // guarded by mu
	err      error     // first client error; guarded by mu
	clients  sync.WaitGroup
}

// measure runs this member's clients, if it is a sender, and counts the operations applied locally.
func (e *engine) measure(ctx context.Context, load Load) (c Measurement, err error) {
	ctx, stop := context.WithCancel(ctx)
	defer stop()
	s := &session{e: e, load: load, ctx: ctx}
	if int(e.rank) < load.Senders {
		for k := range load.Clients {
			s.clients.Go(func() {
				if load.Window > 1 {
					s.runPipelined(k)
				} else {
					s.runClosedLoop(k)
				}
			})
		}
	}
	time.Sleep(load.WarmUp)
	s.counting.Store(true)
	cpu, start, before := cpuTime(), time.Now(), e.applied.Load()
	time.Sleep(load.Time)
	c = Measurement{Delivered: e.applied.Load() - before, Elapsed: time.Since(start), CPU: cpuTime() - cpu}
	s.counting.Store(false)
	stop()
	s.clients.Wait()
	c.Latency, err = s.latency, s.err
	return c, err
}

// finish records a client's latencies and error. It ignores errors after the measurement has ended.
func (s *session) finish(latency *Histogram, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.latency.Merge(latency)
	if err != nil && s.err == nil && s.ctx.Err() == nil {
		s.err = err
	}
}

// clientFileSize is the size in bytes of the range that each client overwrites.
const clientFileSize = 1 << 20

// submit submits a write at a random offset in the client's file.
func (s *session) submit(rng *rand.Rand, client int, payload []byte) (*shards.Call, error) {
	ino := ids.Ino(1000 + 100*int(s.e.rank) + client)
	slots := max(clientFileSize/len(payload), 1)
	op := contents.Write{Ino: ino, Off: int64(rng.IntN(slots) * len(payload))}
	return s.e.node.Submit(s.ctx, s.e.node.DataShard(ino), op.Encode(), payload, shards.SubmitOptions{})
}

// wait blocks until all members have received the write or, with Load.Sync, have persisted it.
func (s *session) wait(call *shards.Call) error {
	r, err := call.Wait(s.ctx)
	if err == nil && r.Kind != errs.OK {
		err = errs.New(r.Kind, "write: %v", r.Kind)
	}
	if err == nil && s.load.Sync {
		err = s.e.node.Sync(s.ctx)
	}
	return err
}

// runClosedLoop runs a client with one write in flight.
func (s *session) runClosedLoop(client int) {
	var latency Histogram
	rng, payload := rand.New(rand.NewPCG(1, uint64(client))), make([]byte, s.load.Size)
	for {
		count, start := s.counting.Load(), time.Now()
		call, err := s.submit(rng, client, payload)
		if err == nil {
			err = s.wait(call)
		}
		if err != nil {
			s.finish(&latency, err)
			return
		}
		if count {
			latency.Add(time.Since(start))
		}
	}
}

// runPipelined runs a client with Load.Window writes in flight.
func (s *session) runPipelined(client int) {
	type sent struct {
		call  *shards.Call
		start time.Time
		count bool
	}
	// Two writes are in flight outside the channel: one held by the receiver and one by the blocked
	// sender.
	inFlight, done := make(chan sent, s.load.Window-2), make(chan struct{})
	var latency Histogram
	var failed error
	go func() {
		defer close(done)
		for w := range inFlight {
			if failed == nil {
				failed = s.wait(w.call)
			}
			if failed == nil && w.count {
				latency.Add(time.Since(w.start))
			}
		}
	}()
	rng, payload := rand.New(rand.NewPCG(1, uint64(client))), make([]byte, s.load.Size)
	for s.ctx.Err() == nil {
		w := sent{start: time.Now(), count: s.counting.Load()}
		var err error
		if w.call, err = s.submit(rng, client, payload); err != nil {
			s.finish(&Histogram{}, err)
			break
		}
		inFlight <- w
	}
	close(inFlight)
	<-done
	s.finish(&latency, failed)
}
