package router

import (
	"dfs/internal/leaf/errs"
)

// checkLandmark returns nil if the group has the landmark of a verbOpen (RT11). Otherwise it
// returns the refusal. The kind is errs.Lost if the operator has accepted a loss since the time of
// the landmark, which explains why the landmark is missing. Without such an explanation, the kind
// is errs.RolledBack.
func (s *session) checkLandmark(q *request) *response {
	if !s.replica.Engine.Lacks(q.landmark) {
		return nil
	}
	if q.landmark.Time < max(s.replica.Rewound(), s.router.cfg.GivenUp()) {
		return &response{kind: errs.Lost}
	}
	return failure(errs.New(errs.RolledBack, "group %d lacks %v, which this mount has seen on all replicas",
		s.replica.ID, q.landmark))
}

// onLandmarkMissingLocked handles a refusal by checkLandmark.
//
// A rollback always stops the router. A loss that the operator has accepted stops only a mount that
// may depend on the lost changes: the router has had a session with the group, or the mount has
// survived a restart and may have seen the changes through an earlier router. A new mount has
// merely loaded the landmark from Config.Seen. Its router forgets the landmark, and opens another
// session.
func (c *conn) onLandmarkMissingLocked(p *response) {
	r := c.router
	hadSession := c.rewound != nil
	// The gateway compares times from different clocks, and may take a rewind for a rollback. A new
	// value of group.Replica.Rewound proves a rewind whatever the clocks say.
	rewound := hadSession && p.at > *c.rewound
	if p.kind == errs.RolledBack && !rewound {
		r.fenceLocked(p.err())
		return
	}
	r.cfg.Seen.Forget(c.group)
	if hadSession || r.mount.Load() != r.cfg.Incarnation {
		r.fenceLocked(errs.New(errs.Fenced, "group %d has continued from a replica that was out of date", c.group))
		return
	}
	c.endLocked()
}
