package replicas

import (
	"context"
	"errors"
	"log/slog"
	"sync"
	"sync/atomic"

	"dfs/internal/fabric/mux"
	"dfs/internal/ids"
	"dfs/internal/index"
	"dfs/internal/node/config"
	"dfs/internal/node/datadir"
	"dfs/shards"
	"dfs/shards/arbiter"
	"dfs/shards/group"
	"dfs/views"
)

// The memory of the replicas: about 40 MiB for each with three members, and one block cache.
const (
	ringBytes          = 8 << 20 // must be the same on all nodes; a record takes at most a quarter
	valueCacheBytes    = 8 << 20
	metadataCacheBytes = 2 << 20
	bufferBytes        = 2 << 20
	memtableBytes      = 4 << 20 // counts against the block cache
	blockCacheBytes    = 80 << 20
)

// A Replica is one run of a group's engine on this node.
type Replica struct {
	*group.Replica
	Dir     *datadir.Dir
	Storage *datadir.Storage
	Logger  *slog.Logger

	standing atomic.Pointer[arbiter.Standing]
	changed  chan<- struct{} // tells the supervisor about a new standing

	stop    context.CancelFunc // stops the engine
	done    chan struct{}      // closed when the engine has stopped
	err     error              // why it stopped; valid after done
	tasks   sync.WaitGroup
	closers []func() error // in the order of opening
}

// Standing returns the engine's last report about its view, without blocking.
func (r *Replica) Standing() arbiter.Standing { return *r.standing.Load() }

// IsLeader reports whether this node is the first member of a confirmed view.
func (r *Replica) IsLeader() bool {
	s := r.Standing()
	return s.Phase == arbiter.Confirmed && s.View.Rank(r.Engine.Self()) == 0
}

func (r *Replica) onStanding(s arbiter.Standing) {
	if old := r.standing.Swap(&s); old.Phase != s.Phase || old.View.ID != s.View.ID {
		select {
		case r.changed <- struct{}{}:
		default:
		}
	}
}

// open opens the storage and recovers the engine. The caller must call close even if it fails.
func (r *Replica) open(h *Host, dir *datadir.GroupDir, start arbiter.Action) (err error) {
	r.standing.Store(&arbiter.Standing{})
	if r.Dir, err = dir.Start(); err != nil {
		return err
	}
	r.closers = append(r.closers, r.Storage.Close)
	if err := r.Storage.Open(r.Dir, h.cfg.Disk, datadir.StorageConfig{
		MetadataCacheBytes: metadataCacheBytes,
		Store:              index.PebbleConfig{SharedCache: h.cache, MemtableBytes: memtableBytes, BufferBytes: bufferBytes},
		Index:              index.Config{CacheBytes: valueCacheBytes},
	}); err != nil {
		return err
	}
	c, machine := h.cfg.Engine, group.NewMachine(h.cfg.Application, dir.Group)
	if err := r.openState(&c); err != nil {
		return err
	}
	c.Self = views.Member{Node: h.cfg.Self, Incarnation: r.Dir.Incarnation}
	c.Nodes, c.Join = h.peers(start.Record.Nodes), start.Join
	c.Machine, c.Shards, c.Replicas, c.Imports = machine, r.Dir.Shards, config.MaxNodes, true
	c.RingBytes, c.Logger = ringBytes, r.Logger
	c.QuorumTimeout = 0 // the router has the deadline
	c.OnStanding = r.onStanding
	engine, err := shards.New(c)
	if err != nil {
		return err
	}
	r.Replica = group.NewReplica(machine, engine, r.Storage.Index)
	return nil
}

// openState sets the fields of c that refer to the replica's directory.
func (r *Replica) openState(c *shards.Config) error {
	state, durable, err := r.Dir.OpenView()
	if err != nil {
		return err
	}
	r.closers = append(r.closers, state.Close)
	floor, latest, err := r.Dir.OpenFloor()
	if err != nil {
		return err
	}
	r.closers = append(r.closers, floor.Close)
	s := r.Storage
	c.Log, c.Index, c.LogLost, c.Disk = s.Log, s.Index, s.LogLost, s.Space.Disk
	c.ViewState, c.SaveState, c.MaxReadTimestamp, c.SaveFloor = durable, state.Save, latest, floor.Save
	c.NewTransferTarget = r.Dir.BeginTransfer
	c.Checkpoint = func() (func(ids.Version) error, error) { return datadir.WriteCheckpoint(r.Dir.Path, s.KV) }
	clearMarker := sync.OnceFunc(func() {
		r.tasks.Go(func() {
			if err := r.Dir.ClearLostMarker(); err != nil {
				r.Logger.Error("failed to clear the lost-log marker", "err", err)
			}
		})
	})
	c.OnView = func(views.View) { clearMarker() }
	return nil
}

// start connects the engine to its channel and to the router, and runs it with its tasks (RH1).
func (r *Replica) start(h *Host, epoch uint32) error {
	channel, err := h.cfg.Mux.Open(mux.Key{Group: r.ID, Epoch: epoch}, r.Engine.Events())
	if err != nil {
		return err
	}
	var tasks []func(context.Context)
	for _, hook := range h.hooks {
		if task := hook(r); task != nil {
			tasks = append(tasks, task)
		}
	}
	h.cfg.Attach(r.Replica)
	r.Engine.Start(channel)
	h.publish(r.ID, r)
	ctx, cancel := context.WithCancel(context.Background())
	r.stop, r.done = cancel, make(chan struct{})
	for _, task := range tasks {
		r.tasks.Go(func() { task(ctx) })
	}
	go func() {
		defer close(r.done)
		r.err = r.Engine.Run(ctx)
		cancel()
		_ = channel.Close() // cannot fail
		h.publish(r.ID, nil)
		h.cfg.Detach(r.Replica)
	}()
	return nil
}

// close releases the storage of a replica whose engine has stopped or never started.
func (r *Replica) close() (err error) {
	if r.Replica != nil {
		r.Engine.Close()
		r.tasks.Wait()
		r.Replica.Close()
	}
	for i := len(r.closers) - 1; i >= 0; i-- {
		err = errors.Join(err, r.closers[i]())
	}
	return err
}

func (h *Host) peers(nodes []ids.NodeID) (peers []views.Peer) {
	for _, n := range nodes {
		peers = append(peers, views.Peer{Node: n, Addr: h.cfg.Address(n)})
	}
	return peers
}
