package router

import (
	"slices"

	"dfs/internal/leaf/ids"
)

// Checkpoint notes the operations of the foreground lane whose Submit has returned, except for
// optional operations. It returns a function that reports whether each of those operations is
// durable or has failed. The function returns false once the router has stopped.
//
// Unlike Sync, Checkpoint sends no request: a group confirms an operation unasked within about a
// quarter of a second. Neither Checkpoint nor the function blocks. Calls of the function must not
// overlap.
func (r *Router) Checkpoint() (isDurable func() bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	c := &checkpoint{router: r}
	for _, call := range slices.Backward(r.Foreground().queue) {
		if !call.optional {
			c.last = call
			break
		}
	}
	return c.isDurable
}

// A checkpoint first waits for the results of the operations, and then until their versions are durable.
type checkpoint struct {
	router *Router
	last   *Call // of the foreground lane, or nil

	answered bool
	wrote    []position // set with answered
}

// A position is a version of a group.
type position struct {
	conn    *conn
	version ids.Version
}

func (c *checkpoint) isDurable() bool {
	r := c.router
	r.mu.Lock()
	defer r.unlock()
	if r.Err() != nil {
		return false
	}
	if !c.answered {
		if slices.Contains(r.Foreground().queue, c.last) {
			return false
		}
		c.answered = true
		for _, g := range r.Foreground().groups {
			c.wrote = append(c.wrote, position{g.conn, g.wrote})
		}
	}
	return !slices.ContainsFunc(c.wrote, func(p position) bool { return p.version > p.conn.durableLocked() })
}

// durableLocked returns the highest version that is known to be durable.
func (c *conn) durableLocked() ids.Version {
	if replica := c.local.Load(); replica != nil {
		return max(c.durable, replica.Engine.Progress().Durable)
	}
	return c.durable
}
