package command

import (
	"dfs/internal/api/mountcall"
)

// Time serves mountcall.Time.
func Time(c *Call, req mountcall.TimeRequest) (reply mountcall.TimeReply, err error) {
	if err := c.Admit(); err != nil {
		return reply, err
	}
	if reply.Now, err = c.History.Present(c.Ctx); err != nil {
		return reply, err
	}
	reply.Earliest = c.History.Earliest(c.Ctx)
	if reply.At, err = c.History.ParseTime(c.Ctx, req.Text, reply.Now); err != nil || req.Bound {
		return reply, err
	}
	if req.Round {
		before, _ := c.Store.Retained(c.Ctx).Resolve(reply.At)
		reply.At = max(before, reply.Earliest)
	}
	return reply, c.History.CheckMoment(c.Ctx, reply.At)
}
