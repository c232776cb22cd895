package fusefs

import (
	"dfs/internal/api/control"
	"dfs/internal/api/mountcall"
	"dfs/internal/leaf/errs"
)

func init() { handleCall(mountcall.Overview, (*filesystem).callOverview) }

func (f *filesystem) callOverview(c *call, _ struct{}) (*control.Overview, error) {
	if f.cfg.Overview == nil {
		return nil, errs.New(errs.NotSupported, "this mount does not know its cluster")
	}
	return f.cfg.Overview(c.ctx)
}
