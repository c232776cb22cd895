package guard

import (
	"slices"

	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace/retain"
)

// A file that is open in the past stays readable after its moment has expired. By then the directories that
// put it within a confined client's reach may have been collected. So the guard checks the inodes of a pin when
// the client sets it, and from then on the pin itself shows any gateway that the client may read them.

// setPins returns the operation without the inodes that the client may not read at the pinned moments.
func (c *check) setPins(op retain.SetPins) ([]byte, error) {
	if err := c.requireOwner(op.Node, c.cfg.Incarnation); err != nil || !c.confined {
		return nil, err
	}
	for i, p := range op.Pins {
		if !slices.ContainsFunc(p.Inos, func(ino ids.Ino) bool { return !c.pinLists(ino, p.At) }) {
			continue
		}
		if !c.fresh {
			return nil, errUnreachable
		}
		names, err := c.cfg.State.ReadAt(c.ctx, ids.Namespace, p.At)
		if kind := errs.KindOf(err); kind == errs.Future || kind == errs.BeforeBeginning {
			return nil, errForbidden
		} else if err != nil {
			return nil, unavailable(err)
		}
		then := c.newView(names, false)
		past := p.At <= index.TimestampOf(c.now.names)
		op.Pins[i].Inos = slices.DeleteFunc(p.Inos, func(ino ids.Ino) bool {
			return !(c.pinLists(ino, p.At) || past && c.now.reaches(ino) || then.reaches(ino) && c.intact(p.At))
		})
		if c.steps <= 0 { // the list may lack open files; this keeps what is pinned, and grants no access
			op.Pins[i].All = true
			op.Pins[i].Inos = nil
		}
	}
	return op.Encode(), nil
}

// pinLists reports whether the client's pin on t names an inode. A pin on all inodes names none.
func (c *check) pinLists(ino ids.Ino, t hlc.Timestamp) bool {
	return retain.PinLists(c.now.names, c.cfg.Client, t, ino)
}

// intact reports whether what the check has read at t is valid. A read at a discarded timestamp mixes rows of
// different times.
func (c *check) intact(t hlc.Timestamp) bool {
	names := c.cfg.State.Applied(c.ctx, ids.Namespace)
	return retain.RulesOf(names).WithPinsOf(c.cfg.Client).Preserves(t) && c.ctx.ReadErr() == nil
}
