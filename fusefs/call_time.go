package fusefs

import (
	"dfs/internal/api/mountcall"
	"dfs/internal/fs/vfs"
	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
)

func init() { handleCall(mountcall.Time, (*filesystem).callTime) }

func (f *filesystem) callTime(c *call, req mountcall.TimeRequest) (reply mountcall.TimeReply, err error) {
	if err := c.admit(); err != nil {
		return reply, err
	}
	if reply.Now, err = f.present(c); err != nil {
		return reply, err
	}
	reply.Earliest = f.earliest()
	if reply.At, err = f.parseTime(c, req.Text, reply.Now); err != nil || req.Bound {
		return reply, err
	}
	if req.Round {
		before, _ := f.store.Retained().Resolve(reply.At)
		reply.At = max(before, reply.Earliest)
	}
	return reply, f.checkMoment(c, reply.At)
}

// admit fails with errs.AccessDenied unless Config.History lets the caller use history.
func (c *call) admit() error {
	if c.auth.admit() != nil {
		return hint.Add(errs.New(errs.AccessDenied, "history is not available to this user on this mount"),
			"see the setting history in the configuration of the mount")
	}
	return nil
}

// present returns a timestamp that follows every completed operation on the namespace.
func (f *filesystem) present(c *call) (hlc.Timestamp, error) {
	r, err := f.reads.Latest(c.ctx, ids.Namespace)
	if err != nil {
		return 0, err
	}
	now := f.store.Physical()
	if at := index.TimestampOf(r); at != hlc.Latest {
		now = max(now, at)
	}
	return now, nil
}

// earliest returns the first retained timestamp at which the root of the mount existed.
func (f *filesystem) earliest() hlc.Timestamp {
	root, _ := namespace.Stat(f.store.Applied(ids.Namespace), f.nodes.root)
	return f.store.Retained().First(hlc.Timestamp(root.Btime))
}

// parseTime returns the timestamp that follows "@t=" in a name, whether or not it is retained.
func (f *filesystem) parseTime(c *call, text string, now hlc.Timestamp) (hlc.Timestamp, error) {
	if at, err := f.history.snapshotTime(c.ctx, text); text != "" && vfs.KindOf(err) != errs.NotFound {
		return at, err
	}
	if text == "" || text == "now" {
		return now, nil
	}
	spec, err := parseSpec(text, f.cfg.Zone)
	if p, _, _ := parseTimeTravelName(timePrefix+text, f.cfg.Zone); p.anchored {
		return p.spec.At, nil
	}
	switch {
	case err != nil:
		return 0, hint.Add(errs.New(errs.Invalid, "%q is neither a snapshot nor a time: it %v", text, err), specForms)
	case spec.Version != 0:
		return f.store.TimeOf(spec.Version)
	}
	return f.history.timestampOf(spec, text)
}

// checkMoment fails with errs.Future, errs.BeforeBeginning or errs.IO unless the mount can show a
// timestamp. Call it again after reading, because garbage collection may have run meanwhile.
func (f *filesystem) checkMoment(c *call, at hlc.Timestamp) error {
	now, err := f.present(c)
	if err != nil {
		return err
	}
	if at > now { // a node with a faster clock may have stamped it
		if _, err := f.reads.AsOf(c.ctx, ids.Namespace, at); vfs.KindOf(err) == errs.Future {
			return hint.Add(errs.New(errs.Future, "%v is in the future", at), "it is now %v", now)
		}
	}
	retained, earliest := f.store.Retained(), f.earliest()
	if at < earliest {
		return hint.Add(errs.New(errs.BeforeBeginning, "%v is not retained: history begins later", at),
			"the nearest retained moment is %v", earliest)
	}
	if retained.Has(at) {
		return f.history.checkNotMissed(at)
	}
	nearest, _ := retained.Resolve(at)
	other := retained.First(at)
	if other-at < at-nearest {
		nearest, other = other, nearest
	}
	return hint.Add(errs.New(errs.BeforeBeginning, "%v is no longer retained", at),
		"the nearest retained moment is %v, and on the other side %v", nearest, other)
}
