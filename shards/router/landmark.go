package router

import (
	"dfs/internal/leaf/errs"
	"dfs/shards/wire"
)

// onLandmarkMissingLocked handles a refusal by checkLandmark.
//
// A rollback always stops the router. A loss that the operator has accepted stops only a mount that
// may depend on the lost changes: the router has had a session with the group, or the mount has
// survived a restart and may have seen the changes through an earlier router. A new mount has
// merely loaded the landmark from Config.Seen. Its router forgets the landmark, and opens another
// session.
func (c *conn) onLandmarkMissingLocked(p *wire.Response) {
	r := c.router
	hadSession := c.rewound != nil
	// The gateway compares times from different clocks, and may take a rewind for a rollback. A new
	// value of group.Replica.Rewound proves a rewind whatever the clocks say.
	rewound := hadSession && p.At > *c.rewound
	if p.Kind == errs.RolledBack && !rewound {
		r.fenceLocked(p.Err())
		return
	}
	r.cfg.Seen.Forget(c.group)
	if hadSession || r.mount.Load() != r.cfg.Incarnation {
		r.fenceLocked(errs.New(errs.Fenced, "group %d has continued from a replica that was out of date", c.group))
		return
	}
	c.endLocked()
}
