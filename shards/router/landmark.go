package router

import (
	"dfs/internal/leaf/errs"
)

// checkLandmark returns nil if the group has the landmark of a verbOpen (RT11). Otherwise the response has the
// kind errs.Lost if the operator has given up changes since that landmark, and else errs.RolledBack.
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

// onLandmarkMissingLocked handles a response of checkLandmark.
//
// A loss that the operator has accepted ends only a mount that may depend on the lost changes. A landmark that
// the router has merely loaded from Config.Seen is no reason, unless the mount has survived that restart.
func (c *conn) onLandmarkMissingLocked(p *response) {
	r := c.router
	hadSession := c.rewound != nil
	rewound := hadSession && p.at > *c.rewound // unlike the gateway's test, this one depends on no clock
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
