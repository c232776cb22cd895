package guard

import (
	"slices"

	"dfs/internal/fs/contents"
	"dfs/internal/leaf/footprint"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
	"dfs/namespace/locks"
	"dfs/namespace/retain"
	"dfs/shards/gateway"
	"dfs/shards/group"
)

// Redact implements gateway.Guard. A confined client hears of names only within its root, and
// otherwise just which of the inodes that it has read have changed (GD5).
func (g *Guard) Redact(c gateway.Change) []byte {
	switch {
	case !g.confined:
		return c.Op
	case c.Sub == ids.Namespace:
		return g.redactNamespace(c)
	}
	return redactData(c)
}

func (g *Guard) redactNamespace(c gateway.Change) []byte {
	op, _ := namespace.Decode(c.Op)
	switch op := op.(type) {
	case nil:
		return nil
	case namespace.Batch:
		return g.redactBatch(c, op)
	case namespace.Announce:
		return c.Op
	case locks.LockNote:
		if op.To == g.cfg.Client {
			return c.Op
		}
		return locks.NoOp()
	case locks.SetLock, locks.Unlock, locks.CancelLock, locks.ReleaseNode, namespace.Waive,
		namespace.Reap, retain.SetPins, namespace.Tmpfile:
		return locks.NoOp() // it makes the waiters for locks look again
	case namespace.Lease, namespace.Intend, namespace.Return, namespace.EndHolding, namespace.Acquire, namespace.Share:
		return namespace.Return{Holder: g.holder()}.Encode() // it makes the client look for recalls
	}
	tracked := func(ino ids.Ino) bool { return c.Tracked(namespace.InodeKey(ino)) }
	f := op.Footprint()
	switch dirs := f.Dirs(); {
	case len(dirs) > 0:
		v := (&check{Guard: g, steps: maxRedactSteps}).newView(c.Rows, false)
		if len(slices.DeleteFunc(dirs, v.contains)) == 0 {
			return c.Op
		}
	case len(f.Accessed) > 0:
		var shown namespace.Touch
		for _, ino := range f.Accessed {
			if tracked(ino) {
				shown.Inodes = append(shown.Inodes, namespace.Access{Ino: ino})
			}
		}
		return shown.Encode()
	case len(f.Attrs) == 1 && tracked(f.Attrs[0]):
		if namespace.ChangesFlags(c.Op) {
			return namespace.SetFlags{Ino: f.Attrs[0]}.Encode()
		}
		if namespace.GrantsCapabilities(c.Op) {
			return namespace.SetXattr{Ino: f.Attrs[0], Name: namespace.CapabilityXattr}.Encode()
		}
		return namespace.SetAttr{Ino: f.Attrs[0]}.Encode()
	}
	return nil
}

// redactBatch redacts each step. It leaves out those that change only attributes which the client has not read.
func (g *Guard) redactBatch(c gateway.Change, batch namespace.Batch) []byte {
	shown := namespace.Batch{Holder: batch.Holder, Format: batch.Format}
	for _, step := range batch.Steps {
		c.Op = step.Op
		if op := g.redactNamespace(c); op != nil {
			shown.Steps = append(shown.Steps, namespace.Step{Op: op, Called: step.Called})
		} else if op, err := namespace.Decode(step.Op); err != nil || op.Footprint().Dirs() != nil {
			return nil
		}
	}
	return shown.Encode()
}

// maxRedactSteps is lower than maxSteps, because Redact may run on the event loop of a replica.
const maxRedactSteps = 256

func redactData(c gateway.Change) []byte {
	var f footprint.Set
	op, err := contents.Decode(c.Op)
	if err == nil {
		f = op.Footprint()
	}
	var touch contents.Touch // it tells no more than that attributes have changed
	for ino := range f.Changed() {
		if c.Tracked(contents.AttrKey(ino)) {
			touch.Files = append(touch.Files, contents.Access{Ino: ino})
		}
	}
	switch _, truncates := op.(contents.Truncate); {
	case touch.Files == nil:
		return contents.Closed{}.Encode() // changes nothing
	case truncates:
		return contents.Truncate{Ino: f.Written}.Encode()
	case f.Written != 0:
		return contents.Write{Ino: f.Written}.Encode()
	}
	return touch.Encode()
}

// Readable implements gateway.Guard. A confined client gets only the inodes of the directories that
// it reaches (GD5). Whether it reaches a file would take more steps, and for a data shard a read of
// another group. The client has to ask for such a row.
func (g *Guard) Readable(c gateway.Change, rows []group.Row) []group.Row {
	v := (&check{Guard: g, steps: maxRedactSteps}).newView(c.Rows, false)
	return slices.DeleteFunc(rows, func(row group.Row) bool {
		if !g.confined {
			return classOf(c.Sub, row.Key) == private
		}
		return c.Sub != ids.Namespace || !namespace.IsInodeKey(row.Key) || !v.contains(ids.Ino(keyNumber(row.Key)))
	})
}
