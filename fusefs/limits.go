package fusefs

import (
	"github.com/hanwen/go-fuse/v2/fuse"

	"dfs/fusefs/internal/conn"
	"dfs/fusefs/internal/proc"
	"dfs/internal/linux/kernel"
)

// The versions of FUSE that have added features without a flag in INIT.
const (
	baselineMinor    = 37
	expireNamesMinor = 38
)

// Limits returns the features that the mount needs for a guarantee, and has to do without.
func (s *Server) Limits() []kernel.Feature { return s.limits }

// noteLimits sets and logs s.limits. Call it after INIT.
func (s *Server) noteLimits() {
	_, handshake := s.conn.Identity()
	_, isBlock := s.mount.BlockDevice()
	s.limits = s.cfg.limits(abilities{
		init: handshake.Offer(), isBlock: isBlock, prunes: s.conn.Prune(nil), seesExits: proc.SeesExits(),
		canAbort: s.watchdog.CanAbort(),
	})
	for _, feature := range s.limits {
		s.cfg.Logger.Warn(feature.Limit, "mount", s.cfg.MountPoint, "lacks", feature.Name)
	}
}

// abilities is what a mount has found out about its kernel.
type abilities struct {
	init      fuse.InitIn
	isBlock   bool // the mount has a loop device, so it gets SYNCFS
	prunes    bool
	seesExits bool
	canAbort  bool
}

// limits returns the missing features that matter to a mount with this configuration.
func (c *Config) limits(a abilities) (missing []kernel.Feature) {
	need := func(feature kernel.Feature, matters, present bool) {
		if matters && !present {
			missing = append(missing, feature)
		}
	}
	offered := func(flag uint64) bool { return a.init.Flags64()&flag != 0 }
	writable := !c.ReadOnly
	need(kernel.Baseline, true, a.init.Minor >= baselineMinor)
	need(kernel.ExpireNames, c.Cache > 0 && !c.Standalone, a.init.Minor >= expireNamesMinor)
	need(kernel.MapAppends, writable, offered(fuse.CAP_DIRECT_IO_ALLOW_MMAP))
	need(kernel.Resend, c.Watchdog && c.outlivesProcess(), offered(fuse.CAP_HAS_RESEND))
	need(kernel.Abort, c.Watchdog, a.canAbort || offered(fuse.CAP_HAS_RESEND))
	need(kernel.ExitStatus, writable, a.seesExits)
	need(kernel.Prune, c.MaxInodes > 0, a.prunes)
	need(kernel.Sync, writable, a.isBlock || offered(conn.CapSyncfs))
	return missing
}

// outlivesProcess reports whether the next Server is to continue the mount if this process dies.
func (c *Config) outlivesProcess() bool { return c.Keep != nil || c.Identity != "" }
