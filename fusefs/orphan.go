package fusefs

import (
	"context"
	"slices"
	"syscall"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"

	"dfs/fusefs/internal/conn"
	"dfs/fusefs/internal/proc"
	"dfs/internal/fs/history"
	"dfs/internal/fs/state"
	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/internal/linux/mountpoint"
	"dfs/internal/linux/watchdog"
	"dfs/namespace"
)

// A mount can be handed over without its state: before it has any (Reserve), after its Server has died
// and another process has kept the connection open (Spare), or after its Store has failed (Abandon). The kernel's
// mount is then the same, so bind mounts and containers keep working.
//
// Such an orphaned mount enters a new epoch (U35). The files that the kernel knows may have pages of lost
// writes, and their programs may believe that they hold locks. So handle numbers and the new node IDs of those files
// include the epoch: old ones fail with ESTALE, and a lookup gives the kernel a fresh inode. Directories keep
// their IDs, because bind mounts and working directories refer to them.
// If the crash has lost a directory, its ID leads to no other directory; see dirID.

const (
	maxEpoch   = dirTag>>inoBits - 1 // the epoch is above the inode number in the ID of a file
	epochShift = 44                  // of the epoch in handle numbers and in counted historical IDs

	// adoptTimeout bounds adopt, whose caller cannot be interrupted.
	adoptTimeout = 10 * time.Second
)

// OrphanDelay is how long a mount must have been without its Server before it is taken over without its state.
// For that long the kernel may use names and attributes under warranties that the successor does not know.
const OrphanDelay = namespace.LeaseTerm

// Reserve mounts the filesystem without serving it, for a Store that does not exist yet. Continue with
// Handover.Hold and TakeOver. cfg.Store may be nil.
func Reserve(cfg Config) (Handover, error) {
	cfg = cfg.withDefaults()
	if claimed, ok := watchdog.Claim(cfg.MountPoint, cfg.Source); ok {
		unix.Close(claimed.Connection) // its origin cannot be checked without a Store
	}
	fd, err := conn.Mount(cfg.mountOptions())
	if err != nil {
		return Handover{}, err
	}
	c := upgradeState{Blank: true}
	c.Mount, _ = mountpoint.At(cfg.MountPoint)
	if c.Conn.Handshake, err = conn.Initialize(fd, cfg.options()); err != nil {
		unix.Close(fd)
		return Handover{}, err
	}
	return Handover{Connection: fd, State: c.encode(HandoverFormat)}, nil
}

// Spare returns what a successor needs if this Server dies. The Server still owns the descriptor.
func (s *Server) Spare() Handover {
	fd, handshake := s.conn.Identity()
	return Handover{Connection: fd, State: s.lineage(conn.Saved{Handshake: handshake}).orphaned()}
}

// lineage returns the part of the state that outlasts an epoch.
func (s *Server) lineage(saved conn.Saved) *upgradeState {
	return &upgradeState{Mount: s.mount, Origin: s.cfg.origin(), Epoch: s.f.nodes.epoch, Conn: saved}
}

// abandonTimeout is for the requests in flight to fail.
const abandonTimeout = 10 * time.Second

// Abandon stops a Server whose Store was closed, and returns the mount as if the process had died. The caller owns
// the descriptor, and must wait for OrphanDelay before TakeOver. After an error, continue with Shutdown.
func (s *Server) Abandon() (Handover, error) {
	ctx, cancel := context.WithTimeout(context.Background(), abandonTimeout)
	defer cancel()
	if err := s.pause(func() error { return s.conn.Quiesce(ctx) }); err != nil {
		return Handover{}, err
	}
	pruned := true
	for batch := range slices.Chunk(s.f.nodes.liveIDs(), evictBatch) {
		pruned = pruned && s.conn.Prune(batch)
	}
	saved, fd, err := s.conn.HandOver()
	if err != nil {
		s.Resume()
		return Handover{}, err
	}
	_ = s.Wait() // it says that queued changes are lost, as the mount has logged
	c := s.lineage(saved)
	c.Blank = true
	c.Orphaned = true
	c.Pruned = pruned
	return Handover{Connection: fd, State: c.encode(HandoverFormat)}, nil
}

// Spare is like Server.Spare. h still owns the descriptor.
func (h *Handover) Spare() Handover {
	c, _ := decodeUpgradeState(h.State) // TakeOver reports the error
	return Handover{Connection: h.Connection, State: c.orphaned()}
}

// Orphan makes TakeOver end the open files and locks of the mount. Call it after Hold.
func (h *Handover) Orphan() { h.State = h.Spare().State }

// orphaned encodes what is left of c after the death of its Server.
func (c *upgradeState) orphaned() []byte {
	left := upgradeState{
		Mount: c.Mount, Origin: c.Origin, Epoch: c.Epoch, Conn: conn.Saved{Handshake: c.Conn.Handshake},
		Blank: true, Orphaned: true,
	}
	return left.encode(HandoverFormat)
}

// enterEpoch must be called before any other use of f.
func (f *filesystem) enterEpoch(epoch uint64) {
	first := epoch << epochShift
	f.nodes.epoch = epoch
	f.nodes.next = historicalBit | nodeID(first)
	f.handles.first = first
	f.handles.next = first + 1
}

// disownKernelState keeps what the kernel has learnt in an earlier epoch from misleading a Server that is about to serve.
func (s *Server) disownKernelState(c *upgradeState) error {
	// A FORGET that has waited counts references that this Server has never given out.
	c.Conn.Requests = slices.DeleteFunc(c.Conn.Requests, conn.IsForget)
	if s.cfg.Cache == 0 {
		return nil // OrphanDelay has outlasted all timeouts
	}
	// The kernel may have cached a name whose creation was lost. In a cluster, the user has accepted by setting
	// Config.Cache that names can be out of date after a failure. The user of a standalone mount has not.
	s.conn.InvalidateAttr(uint64(rootID))
	if !s.conn.InvalidateAllEntries() && s.cfg.Standalone {
		return errs.New(errs.NotSupported, "the kernel cannot drop its cached names before Linux 6.16")
	}
	return nil
}

// fileID chooses the node ID for a live inode that is not a directory. The caller must hold t.mu.
//
// File handles contain the node ID, and NFS clients expect them to survive a crash of the node. So a file keeps its
// usual ID, the inode number, unless the kernel still has an inode from an earlier epoch under that ID. After a pruning,
// that is so only for the files that were in use.
//
// Such a file keeps its new ID for the whole epoch, so that its new handles stay valid. The FORGET for the old inode, which
// arrives some time after the eviction, then cannot take references from the new node either. Without a pruning there
// are too many old inodes that the mount has never heard of, so all files get new IDs.
func (t *nodeTable) fileID(ino ids.Ino) nodeID {
	usual := nodeID(ino)
	if t.kernelHas != nil && !t.orphans[usual] {
		if !t.kernelHas(uint64(usual)) {
			return usual
		}
		t.orphans[usual] = true
	}
	return t.epochID(ino)
}

// epochID returns an ID that no earlier epoch has used for a file.
func (t *nodeTable) epochID(ino ids.Ino) nodeID { return nodeID(ino) | nodeID(t.epoch)<<inoBits }

// noteOrphan records that the kernel is closing a file from an earlier epoch, and may soon evict its inode.
func (t *nodeTable) noteOrphan(id nodeID) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.kernelHas != nil {
		t.orphans[id] = true
	}
}

// refFile is ref for the ID in the file handle of a file. It returns nil if the file cannot have that ID now. Unlike a
// directory, a file must have only one inode in the kernel, because each inode has pages of its own.
func (t *nodeTable) refFile(id nodeID) *node {
	t.mu.Lock()
	defer t.mu.Unlock()
	ino := id.liveIno()
	n := t.live[ino]
	if n == nil && id == t.fileID(ino) {
		n = t.add(history.Node{Ino: ino}, id)
	}
	if n == nil || n.id != id {
		return nil
	}
	n.lookups++
	return n
}

// liveIDs returns the ID of the newest node of each live inode.
func (t *nodeTable) liveIDs() []uint64 {
	t.mu.Lock()
	defer t.mu.Unlock()
	return sample(t.live, 1)
}

// isOrphan reports whether a handle was opened in another epoch.
func (t *handleTable) isOrphan(fh uint64) bool {
	return t.first != 0 && fh>>epochShift != t.first>>epochShift
}

// refuse returns the status of a request with a handle that it cannot use.
func (t *handleTable) refuse(fh uint64) fuse.Status {
	if t.isOrphan(fh) {
		return fuse.Status(syscall.ESTALE)
	}
	return fuse.EBADF
}

// adopt returns a node for an unknown ID that the kernel may have kept from an earlier epoch, if that
// is the ID of a live directory or of a node in a snapshot. Otherwise it fails with errs.Stale.
func (f *filesystem) adopt(id nodeID) (*node, error) {
	stale := errs.New(errs.Stale, "unknown node ID %d", id)
	ino := id.liveIno()
	if f.nodes.epoch == 0 || ino == 0 && !id.isLasting() {
		return nil, stale
	}
	ctx, cancel := context.WithTimeout(f.ctx, adoptTimeout)
	defer cancel()
	if id.isLasting() {
		return f.adoptLasting(ctx, id)
	}
	scope := index.NewScope(ctx)
	r, err := f.reads.LatestFor(scope, ino)
	if err != nil {
		return nil, errs.New(errs.Unavailable, "look up node ID %d: %v", id, err)
	}
	inode, err := namespace.Stat(r, ino)
	if err != nil || !inode.IsDir() || inode.Nlink == 0 || f.checkInside(r, ino) != nil {
		return nil, stale
	}
	if !id.leadsTo(&inode) {
		return nil, stale
	}
	f.conn.InvalidateAttr(uint64(id)) // the kernel may have the attributes of lost changes
	return f.nodes.refID(uint64(id)), nil
}

// adoptLasting is adopt for a node in a snapshot. A snapshot never changes, so even the pages that the
// kernel has of its files are still right. The kernel does not look up a node again while that is
// the lower layer of an overlay, or the source of a bind mount.
//
// adoptLasting checks no permission. The kernel shares its inodes between all users, so each request
// on a node in history does that.
func (f *filesystem) adoptLasting(ctx context.Context, id nodeID) (*node, error) {
	callers := state.Callers{Store: f.store, Threads: proc.Threads{}}
	nobody := callers.New(ctx, ctx.Done(), state.Origin{})
	defer nobody.End()
	key, err := id.recall(f.history.Viewer(nobody))
	if err := index.Outcome(nobody, err); err != nil {
		return nil, err
	}
	n := f.nodes.ref(key)
	if n.id != id {
		f.nodes.forget(uint64(n.id), 1)
		return nil, errs.New(errs.Stale, "node ID %d has been replaced", id)
	}
	return n, nil
}
