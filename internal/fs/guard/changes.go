package guard

import (
	"dfs/internal/fs/contents"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
	"dfs/shards/router"
)

// Redact implements router.Guard. A confined client hears of names only within its root, and
// otherwise just which of the inodes that it has read have changed (GD5).
func (g *Guard) Redact(c router.Change) []byte {
	switch {
	case !g.confined:
		return c.Op
	case c.Sub == ids.Namespace:
		return g.redactNamespace(c)
	}
	return redactData(c)
}

func (g *Guard) redactNamespace(c router.Change) []byte {
	op, _ := namespace.Decode(c.Op)
	tracked := func(ino ids.Ino) bool { return c.Tracked(namespace.InodeKey(ino)) }
	switch op := op.(type) {
	case namespace.SetLock, namespace.Unlock, namespace.CancelLock, namespace.ReleaseNode, namespace.Release,
		namespace.SetPins:
		return namespace.NoOp() // it makes the waiters for locks look again
	case namespace.SetFlags:
		if tracked(op.Ino) {
			return namespace.SetFlags{Ino: op.Ino}.Encode()
		}
	case namespace.SetAttr, namespace.SetXattr, namespace.RemoveXattr:
		if ino := operands(op)[0]; tracked(ino) {
			return namespace.SetAttr{Ino: ino}.Encode()
		}
	case namespace.Touch:
		var shown namespace.Touch
		for _, a := range op.Inodes {
			if tracked(a.Ino) {
				shown.Inodes = append(shown.Inodes, namespace.Access{Ino: a.Ino})
			}
		}
		return shown.Encode()
	case namespace.Create, namespace.Tmpfile, namespace.Link, namespace.Unlink, namespace.Rmdir, namespace.Rename:
		v, dirs := (&check{Guard: g, steps: maxRedactSteps}).newView(c.Rows, false), operands(op)
		_, isRename := op.(namespace.Rename)
		if v.contains(dirs[0]) && (!isRename || v.contains(dirs[1])) {
			return c.Op
		}
	}
	return nil
}

// maxRedactSteps is lower than maxSteps, because Redact may run on the event loop of a replica.
const maxRedactSteps = 256

func redactData(c router.Change) []byte {
	op, _ := contents.Decode(c.Op)
	ino := contents.WrittenInode(op)
	shown := contents.Op(contents.Write{Ino: ino})
	switch op := op.(type) {
	case contents.Touch:
		var touch contents.Touch
		for _, a := range op.Files {
			if c.Tracked(contents.AttrKey(a.Ino)) {
				touch.Files = append(touch.Files, contents.Access{Ino: a.Ino})
			}
		}
		return touch.Encode()
	case contents.Truncate:
		shown = contents.Truncate{Ino: ino}
	case contents.SetTimes:
		ino, shown = op.Ino, contents.SetTimes{Ino: op.Ino}
	}
	if ino == 0 || !c.Tracked(contents.AttrKey(ino)) {
		shown = contents.Closed{} // changes nothing
	}
	return shown.Encode()
}
