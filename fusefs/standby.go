package fusefs

import (
	"golang.org/x/sys/unix"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/internal/linux/watchdog"
)

// If a Server dies and no keeper restarts it, its watchdog stands by with the connection. The next Mount on the same
// mount point claims the connection, and takes the mount over as an orphan; see orphan.go.
//
// Anything may happen in between. If the operator has created another filesystem in the data directory, the directories
// that the kernel knows would turn into strangers with the same inode numbers. If the operator has put back an older copy
// of the data directory, an incarnation would be repeated, and with it the epoch that tells old open files from new ones.
// And the kernel would keep mount options that the configuration no longer has. In each case Mount makes a new mount.

// An origin says what a mount has served.
type origin struct {
	Identity    string // Config.Identity
	Incarnation uint32
	Root        ids.Ino
	Flags       uint64 // mountpoint.Flags
	AllowOther  bool
	Caches      bool // Config.Cache is not 0
}

func (c *Config) origin() origin {
	return origin{
		Identity: c.Identity, Incarnation: c.Store.Incarnation(), Root: c.Root,
		Flags: uint64(c.kernelFlags()), AllowOther: c.AllowOther, Caches: c.Cache > 0,
	}
}

// succeeds reports whether o may take over the mount of a dead Server.
func (o origin) succeeds(dead origin) bool {
	later := o.Incarnation > dead.Incarnation
	dead.Incarnation = o.Incarnation
	return later && o == dead
}

// offer leaves the mount to the next Server if this process dies.
func (s *Server) offer() {
	if !s.cfg.Kept && s.cfg.Identity != "" {
		s.watchdog.Offer(s.Spare().State, OrphanDelay)
	}
}

// takeOverClaimed is TakeOver for the mount of a dead Server.
func takeOverClaimed(cfg Config, claimed watchdog.Claimed) (*Server, error) {
	c, err := decodeUpgradeState(claimed.State)
	if err == nil && !cfg.origin().succeeds(c.Origin) {
		err = errs.New(errs.Stale, "the data directory or the mount options have changed")
	}
	if err != nil {
		unix.Close(claimed.Connection)
		return nil, err
	}
	c.Pruned = claimed.Pruned
	return TakeOver(cfg, Handover{Connection: claimed.Connection, State: c.encode()})
}
