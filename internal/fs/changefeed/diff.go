package changefeed

import (
	"slices"

	"dfs/internal/api/mountcall"
	"dfs/internal/fs/contents"
	"dfs/internal/index"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
	"dfs/namespace/retain"
)

// mayChange reports whether changesOf can find a change in an encoded operation.
func mayChange(sub ids.Subgroup, b []byte) bool {
	if sub != ids.Namespace {
		return changesOf(nil, operation{Sub: sub, Op: b}) != nil
	}
	op, err := namespace.Decode(b)
	if err != nil {
		return false
	}
	_, inos := subjects(op)
	return len(inos) > 0
}

// changesOf returns the visible changes made by an operation. For one on the namespace, x must be
// the index of its current owner.
func changesOf(x *index.Index, o operation) []change {
	c := change{Version: o.Version, At: o.At, Node: o.Origin}
	if o.Sub != ids.Namespace {
		op, err := contents.Decode(o.Op)
		if err != nil {
			return nil
		}
		return contentChanges(c, op, contents.Begins(o.Op))
	}
	op, err := namespace.Decode(o.Op)
	if err != nil {
		return nil
	}
	d := namespaceDiff{before: x.At(ids.Namespace, o.At-1), after: x.At(ids.Namespace, o.At), base: c}
	batch, ok := op.(namespace.Batch)
	if !ok {
		return unlessThinned(x, c, op, d.changes(op))
	}
	var all []change
	for _, step := range batch.Steps { // a mount changes no name twice in a batch, so the two states suffice
		if op, err := namespace.Decode(step.Op); err == nil {
			all = append(all, unlessThinned(x, c, op, withFirstWrites(d.changes(op), step))...)
		}
	}
	return all
}

// withFirstWrites adds the writes that preceded the creation of a queued file, when it had no name to report.
func withFirstWrites(found []change, step namespace.Step) []change {
	if len(found) == 0 || found[0].Ino != step.Ino || !step.Written {
		return found
	}
	modified := found[0]
	closed := found[0]
	modified.What = mountcall.WatchModify
	modified.To = nil
	closed.What = mountcall.WatchWrite
	closed.To = nil
	found = append(found, modified)
	if step.Closed {
		found = append(found, closed)
	}
	return found
}

func thinned(x *index.Index, ino ids.Ino, at hlc.Timestamp) bool {
	return !retain.RulesOf(x.At(ids.Namespace, hlc.Latest)).Readable(ino, at, retain.Metadata)
}

// unlessThinned returns the changes found for an operation if the records that they were derived
// from are intact. Otherwise it returns what can be told from the operation alone.
func unlessThinned(x *index.Index, base change, op namespace.Op, found []change) []change {
	what, inos := subjects(op)
	if !slices.ContainsFunc(inos, func(ino ids.Ino) bool { return thinned(x, ino, base.At-1) }) {
		return found
	}
	var out []change
	for _, ino := range inos {
		base.What = what
		base.Ino = ino
		out = append(out, base)
	}
	return out
}

// subjects returns the inodes whose records show the effect of an operation, and what to report
// without those records.
func subjects(op namespace.Op) (what string, inos []ids.Ino) {
	f := op.Footprint()
	if dirs := f.Dirs(); dirs != nil {
		return mountcall.WatchThinned, dirs
	}
	return mountcall.WatchAttrib, f.Attrs
}

// contentChanges returns the changes made by an operation on file contents. A run of writes is
// reported twice: at the first write and at close.
func contentChanges(base change, op contents.Op, begins bool) []change {
	one := func(what string, ino ids.Ino) change {
		c := base
		c.What = what
		c.Ino = ino
		return c
	}
	switch op := op.(type) {
	case contents.Closed:
		var all []change
		seen := map[ids.Ino]bool{} // op.Inos has one entry per close
		for _, ino := range op.Inos {
			if !seen[ino] {
				seen[ino] = true
				all = append(all, one(mountcall.WatchWrite, ino))
			}
		}
		return all
	case contents.SetTimes:
		return []change{one(mountcall.WatchAttrib, op.Ino)}
	case contents.Truncate:
		return []change{one(mountcall.WatchTruncate, op.Ino)}
	}
	var all []change
	if ino := op.Footprint().Written; begins && ino != 0 {
		all = append(all, one(mountcall.WatchModify, ino))
	}
	if write, ok := op.(contents.Write); ok && write.Closes {
		all = append(all, one(mountcall.WatchWrite, write.Ino))
	}
	return all
}

// namespaceDiff compares the namespace before and after one operation.
type namespaceDiff struct {
	before, after index.Reader
	base          change
}

// changes returns the effect of op, or nil if it had none.
func (d *namespaceDiff) changes(op namespace.Op) []change {
	switch op := op.(type) {
	case namespace.Create:
		return d.appeared(mountcall.WatchCreate, op.Parent, op.Name)
	case namespace.Link:
		return d.appeared(mountcall.WatchLink, op.Parent, op.Name)
	case namespace.Unlink:
		return d.disappeared(op.Parent, op.Name)
	case namespace.Rmdir:
		return d.disappeared(op.Parent, op.Name)
	case namespace.Rename:
		out := d.moved(op.OldParent, op.OldName, op.NewParent, op.NewName)
		if op.Flags&namespace.RenameExchange != 0 && out != nil {
			out = append(out, d.moved(op.NewParent, op.NewName, op.OldParent, op.OldName)...)
		}
		return out
	}
	var out []change
	for _, ino := range op.Footprint().Attrs {
		out = append(out, d.altered(ino)...)
	}
	return out
}

func lookup(r index.Reader, parent ids.Ino, name string) (ino ids.Ino, dir bool) {
	ino, t, err := namespace.Lookup(r, parent, name)
	if err != nil {
		return 0, false
	}
	return ino, t == namespace.Directory
}

func (d *namespaceDiff) appeared(what string, parent ids.Ino, name string) []change {
	c := d.base
	was, _ := lookup(d.before, parent, name)
	c.Ino, c.Dir = lookup(d.after, parent, name)
	if c.Ino == 0 || c.Ino == was {
		return nil
	}
	c.What = what
	c.To = &dentry{parent, name}
	return []change{c}
}

func (d *namespaceDiff) disappeared(parent ids.Ino, name string) []change {
	c := d.base
	is, _ := lookup(d.after, parent, name)
	c.Ino, c.Dir = lookup(d.before, parent, name)
	if c.Ino == 0 || is != 0 {
		return nil
	}
	c.What = mountcall.WatchRemove
	c.From = &dentry{parent, name}
	return []change{c}
}

func (d *namespaceDiff) moved(parent ids.Ino, name string, to ids.Ino, as string) []change {
	out := d.appeared(mountcall.WatchRename, to, as)
	if was, _ := lookup(d.before, parent, name); out == nil || out[0].Ino != was {
		return nil
	}
	out[0].From = &dentry{parent, name}
	return out
}

func (d *namespaceDiff) altered(ino ids.Ino) []change {
	was, missing := namespace.Stat(d.before, ino)
	is, gone := namespace.Stat(d.after, ino)
	if missing != nil || gone != nil || was == is {
		return nil
	}
	c := d.base
	c.What = mountcall.WatchAttrib
	c.Ino = ino
	c.Dir = is.IsDir()
	return []change{c}
}
