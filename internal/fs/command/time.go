package command

import (
	"time"
	_ "time/tzdata" // browsers use names such as Asia/Calcutta, which Debian does not install

	"dfs/internal/api/mountcall"
	"dfs/internal/leaf/errs"
)

// Time serves mountcall.Time.
func Time(c *Call, req mountcall.TimeRequest) (reply mountcall.TimeReply, err error) {
	if err := c.Admit(); err != nil {
		return reply, err
	}
	var zone *time.Location
	if req.Zone != "" {
		if zone, err = time.LoadLocation(req.Zone); err != nil {
			return reply, errs.New(errs.Invalid, "the time zone %q is unknown", req.Zone)
		}
	}
	if reply.Now, err = c.History.Present(c.Ctx); err != nil {
		return reply, err
	}
	reply.Earliest = c.History.Earliest(c.Ctx)
	if reply.At, err = c.History.ParseTime(c.Ctx, req.Text, zone, reply.Now); err != nil || req.Bound {
		return reply, err
	}
	if req.Round {
		before, _ := c.Store.Retained(c.Ctx).Resolve(reply.At)
		reply.At = max(before, reply.Earliest)
	}
	return reply, c.History.CheckMoment(c.Ctx, reply.At)
}
