package fusefs

import (
	"context"
	"syscall"
	"time"

	"github.com/hanwen/go-fuse/v2/fuse"
	"golang.org/x/sys/unix"

	"dfs/fusefs/internal/conn"
	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/internal/linux/mountpoint"
	"dfs/namespace"
)

// A mount can be handed over without its state: before it has any (Reserve), after its Server has died
// and another process has kept the connection open (Spare), or after its Store has failed (Abandon). The kernel's
// mount is then the same, so bind mounts and containers keep working.
//
// Such an orphaned mount enters a new epoch (U35). The files that the kernel knows may have pages of lost
// writes, and their programs may believe that they hold locks. So handle numbers and the node IDs of files
// include the epoch: old ones fail with ESTALE, and a lookup gives the kernel a fresh inode. Directories keep
// their IDs, because bind mounts and working directories refer to them.

const (
	maxEpoch   = 1<<(63-inoBits) - 1 // it shares a live node ID with the inode number
	epochShift = 44                  // of the epoch in handle numbers and in counted historical IDs

	// adoptTimeout bounds adopt, whose caller cannot be interrupted.
	adoptTimeout = 10 * time.Second
)

// OrphanDelay is how long a mount must have been without its Server before it is taken over without its state.
// For that long the kernel may use names and attributes under leases that the successor does not know.
const OrphanDelay = namespace.LeaseTerm

// Reserve mounts the filesystem without serving it, for a Store that does not exist yet. Continue with
// Handover.Hold and TakeOver. cfg.Store may be nil.
func Reserve(cfg Config) (Handover, error) {
	cfg = cfg.withDefaults()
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
	return Handover{Connection: fd, State: c.encode()}, nil
}

// Spare returns what a successor needs if this Server dies. The Server still owns the descriptor.
func (s *Server) Spare() Handover {
	fd, handshake := s.conn.Identity()
	return Handover{Connection: fd, State: orphanedState(s.mount, handshake)}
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
	saved, fd, err := s.conn.HandOver()
	if err != nil {
		s.Resume()
		return Handover{}, err
	}
	_ = s.Wait() // it says that queued changes are lost, as the mount has logged
	c := upgradeState{Mount: s.mount, Conn: saved, Blank: true, Orphaned: true}
	return Handover{Connection: fd, State: c.encode()}, nil
}

// Spare is like Server.Spare. h still owns the descriptor.
func (h *Handover) Spare() Handover {
	c, _ := decodeUpgradeState(h.State) // TakeOver reports the error
	return Handover{Connection: h.Connection, State: orphanedState(c.Mount, c.Conn.Handshake)}
}

// Orphan makes TakeOver end the open files and locks of the mount. Call it after Hold.
func (h *Handover) Orphan() { h.State = h.Spare().State }

func orphanedState(m mountpoint.Mount, handshake conn.Handshake) []byte {
	c := upgradeState{Mount: m, Conn: conn.Saved{Handshake: handshake}, Blank: true, Orphaned: true}
	return c.encode()
}

// enterEpoch must be called before any other use of f.
func (f *filesystem) enterEpoch(epoch uint16) {
	first := uint64(epoch) << epochShift
	f.nodes.epoch = epoch
	f.nodes.next = historicalBit | nodeID(first)
	f.handles.first = first
	f.handles.next = first + 1
}

// fileID returns the node ID for a live inode that is not a directory.
func (t *nodeTable) fileID(ino ids.Ino) nodeID { return nodeID(ino) | nodeID(t.epoch)<<inoBits }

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

// adopt returns a node for an unknown ID, if that is a directory which the kernel may know from an earlier
// epoch. Otherwise it fails with errs.Stale.
func (f *filesystem) adopt(id nodeID) (*node, error) {
	stale := errs.New(errs.Stale, "unknown node ID %d", id)
	ino := id.liveIno()
	if f.nodes.epoch == 0 || ino == 0 {
		return nil, stale
	}
	ctx, cancel := context.WithTimeout(f.ctx, adoptTimeout)
	defer cancel()
	scope := index.NewScope(ctx)
	r, err := f.reads.LatestFor(scope, ino)
	if err != nil {
		return nil, errs.New(errs.Unavailable, "look up node ID %d: %v", id, err)
	}
	inode, err := namespace.Stat(r, ino)
	if err != nil || !inode.IsDir() || inode.Nlink == 0 || f.checkInside(r, ino) != nil {
		return nil, stale
	}
	return f.nodes.refID(uint64(id)), nil
}
