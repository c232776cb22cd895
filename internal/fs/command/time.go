package command

import (
	"cmp"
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
	dir, err := c.NearestLiveDir(cmp.Or(req.Path, "."))
	if err != nil {
		return reply, err
	}
	retained := c.Viewer.Focus(dir)
	reply.Earliest = c.History.Earliest(c.Ctx, retained)
	if reply.At, err = c.History.ParseTime(c.Ctx, dir, req.Text, zone, reply.Now); err != nil || req.Bound {
		return reply, err
	}
	if req.Round {
		before, _ := retained.Resolve(reply.At)
		reply.At = max(before, reply.Earliest)
	}
	return reply, c.History.CheckMoment(c.Ctx, reply.At)
}
