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
// Anything may happen in between. If the operator has put another filesystem into the data directory, the directories
// that the kernel knows would turn into strangers with the same inode numbers. If the operator has changed the mount
// options, the kernel would keep the old options. In both cases Mount makes a new mount.

// An origin says what a mount has served.
type origin struct {
	Identity   string // Config.Identity
	Root       ids.Ino
	Flags      uint64 // mountpoint.Flags
	AllowOther bool
	Caches     bool // Config.Cache is not 0
}

func (c *Config) origin() origin {
	return origin{
		Identity: c.Identity, Root: c.Root,
		Flags: uint64(c.kernelFlags()), AllowOther: c.AllowOther, Caches: c.Cache > 0,
	}
}

// offer leaves the mount to the next Server if this process dies.
func (s *Server) offer() {
	if s.cfg.Keep != nil {
		s.cfg.Keep(s.Spare())
	} else if s.cfg.Identity != "" {
		s.watchdog.Offer(s.Spare().State, OrphanDelay)
	}
}

// takeOverClaimed is TakeOver for the mount of a dead Server.
func takeOverClaimed(cfg Config, claimed watchdog.Claimed) (*Server, error) {
	c, err := decodeUpgradeState(claimed.State)
	if err == nil && cfg.origin() != c.Origin {
		err = errs.New(errs.Stale, "the data directory or the mount options have changed")
	}
	if err != nil {
		unix.Close(claimed.Connection)
		return nil, err
	}
	c.Pruned = claimed.Pruned
	return TakeOver(cfg, Handover{Connection: claimed.Connection, State: c.encode(HandoverFormat)})
}
