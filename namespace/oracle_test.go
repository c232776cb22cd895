package namespace

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/retention"
	"dfs/namespace/retain"
)

// oracle is a naive reference model of the namespace: an in-memory tree that recomputes all counts
// (links, entries, xattrs) on demand. It omits ACLs, which the scripts test.
type oracle struct {
	inodes map[ids.Ino]*modelInode // all existing inodes
	gone   map[ids.Ino]int64       // files deleted but not dropped, with the times at which they became orphans
	next   ids.Ino

	waiverTimes map[ids.NodeID]int64
	now         int64 // of the current operation

	quotas    map[ids.Quota]*Quota // Used is computed on demand
	policy    retention.Policy
	retained  retention.Retained
	snapshots map[string]hlc.Timestamp
}

// modelInode is an inode of the oracle. children and removed apply only to directories.
type modelInode struct {
	ino                       ids.Ino
	mode, uid, gid, rdev      uint32
	a, m, c, b                int64
	target                    string
	parent                    ids.Ino
	children                  map[string]*modelInode
	xattrs                    map[string]string
	removed, linkable, orphan bool
	flags                     FileFlags
	quota                     ids.Quota
	since                     int64 // when it became an orphan
	keptBy                    map[ids.NodeID]bool
}

func newOracle() *oracle {
	return &oracle{inodes: map[ids.Ino]*modelInode{}, gone: map[ids.Ino]int64{}, next: ids.RootIno,
		quotas: map[ids.Quota]*Quota{}, waiverTimes: map[ids.NodeID]int64{},
		policy: retention.Default(), snapshots: map[string]hlc.Timestamp{}}
}

func (o *modelInode) is(t Type) bool { return Type(o.mode>>12) == t }

// names counts the directory entries that refer to o.
func (w *oracle) names(o *modelInode) (n uint32) {
	for _, d := range w.inodes {
		for _, child := range d.children {
			if child == o {
				n++
			}
		}
	}
	return n
}

func (w *oracle) nlink(o *modelInode) uint32 {
	switch {
	case !o.is(Directory):
		return w.names(o)
	case o.removed:
		return 0
	}
	n := uint32(2)
	for _, child := range o.children {
		if child.is(Directory) {
			n++
		}
	}
	return n
}

func (w *oracle) make(mode, uid, gid uint32, now int64) *modelInode {
	o := &modelInode{
		ino: w.next, mode: mode, uid: uid, gid: gid, a: now, m: now, c: now, b: now, xattrs: map[string]string{},
	}
	if o.is(Directory) {
		o.children = map[string]*modelInode{}
	}
	w.inodes[o.ino] = o
	w.next++
	return o
}

// child creates an inode with the attributes that it inherits from dir.
func (w *oracle) child(dir *modelInode, mode, umask, uid, gid uint32, now int64) *modelInode {
	if Type(mode>>12) == Symlink {
		mode, umask = mode|0o777, 0
	}
	o := w.make(mode&^umask, uid, gid, now)
	o.quota = w.quotaOf(dir)
	if dir.mode&ModeSetgid != 0 {
		o.gid = dir.gid
		if o.is(Directory) {
			o.mode |= ModeSetgid
		}
	}
	return o
}

// writableDir returns a directory if entries may be added to it.
func (w *oracle) writableDir(ino ids.Ino) (*modelInode, errs.Kind) {
	switch d := w.inodes[ino]; {
	case d == nil, d.removed:
		return nil, errs.NotFound
	case d.children == nil:
		return nil, errs.NotDirectory
	case d.flags&Immutable != 0:
		return nil, errs.NotPermitted
	default:
		return d, errs.OK
	}
}

// protected reports whether the inode is immutable or append-only.
func (o *modelInode) protected() bool { return o.flags&(Immutable|AppendOnly) != 0 }

func (w *oracle) dropLink(o *modelInode, now int64) {
	o.c = now
	if o.is(Directory) {
		o.removed = true
		if w.isQuotaRoot(o) {
			w.dissolve(o.quota)
		}
	}
	if w.nlink(o) == 0 {
		w.orphan(o)
	}
}

// quotaOf returns the innermost quota of an inode, or 0.
func (w *oracle) quotaOf(o *modelInode) ids.Quota {
	switch q := w.quotas[o.quota]; {
	case q == nil:
		return 0
	case q.Remnant:
		return q.Outer
	}
	return o.quota
}

// isQuotaRoot reports whether a directory has its own quota.
func (w *oracle) isQuotaRoot(o *modelInode) bool {
	return w.quotas[o.quota] != nil && w.quotas[o.quota].Dir == o.ino
}

// around returns a quota and those around it.
func (w *oracle) around(id ids.Quota) (all []ids.Quota) {
	for ; w.quotas[id] != nil; id = w.quotas[id].Outer {
		all = append(all, id)
	}
	return all
}

// used counts the linked inodes that are charged to a quota or to one inside it.
func (w *oracle) used(id ids.Quota) (n uint64) {
	for _, o := range w.inodes {
		if slices.Contains(w.around(o.quota), id) && w.nlink(o) > 0 {
			n++
		}
	}
	return n
}

func (w *oracle) atFileLimit(dir *modelInode) bool {
	return slices.ContainsFunc(w.around(dir.quota), func(id ids.Quota) bool {
		return w.quotas[id].Files > 0 && w.used(id) >= w.quotas[id].Files
	})
}

// withinQuotaTree reports whether quotas allow moving o between two directories. from is nil for a
// new link.
func (w *oracle) withinQuotaTree(o, from, to *modelInode) bool {
	into := w.quotaOf(to)
	if w.isQuotaRoot(o) || into == w.quotaOf(o) || from != nil && into == w.quotaOf(from) || from == to {
		return true
	}
	q := w.quotas[into]
	return q != nil && q.Pending && (q.Outer == 0 || slices.Contains(w.around(o.quota), q.Outer))
}

// admit checks the move of o, if it has a quota of its own, into another directory.
func (w *oracle) admit(o, to *modelInode, flags RenameFlags) errs.Kind {
	for _, id := range w.around(w.quotaOf(to)) {
		switch limit := w.quotas[id].Files; {
		case !w.isQuotaRoot(o) || slices.Contains(w.around(o.quota), id):
		case flags&RenameAdmitted == 0:
			return errs.CrossDevice
		case limit > 0 && w.used(id)+w.used(o.quota) > limit:
			return errs.OverQuota
		}
	}
	return errs.OK
}

// nest puts the quota of o, if it has one of its own, into another.
func (w *oracle) nest(o *modelInode, outer ids.Quota) {
	if !w.isQuotaRoot(o) || outer == o.quota {
		return
	}
	for _, id := range w.around(outer) {
		if w.quotas[id].Outer == o.quota {
			w.quotas[id].Outer = w.quotas[o.quota].Outer
		}
	}
	w.quotas[o.quota].Outer = outer
}

// dissolve turns a quota into a remnant.
func (w *oracle) dissolve(id ids.Quota) {
	outer := w.quotas[id].Outer
	for _, q := range w.quotas {
		if q.Outer == id {
			q.Outer = outer
		}
	}
	w.quotas[id] = &Quota{Outer: outer, Remnant: true}
}

// dropRemnants deletes the remnants that are no longer needed.
func (w *oracle) dropRemnants() {
	for id, q := range w.quotas {
		if q.Remnant && (q.Outer == 0 || w.metadata(id) == 0 && !w.quotas[q.Outer].Pending) {
			delete(w.quotas, id)
		}
	}
}

func (w *oracle) quotaOp(op Op) errs.Kind {
	switch op := op.(type) {
	case SetQuota:
		d := w.inodes[op.Dir]
		switch {
		case d == nil || d.removed:
			return errs.NotFound
		case d.children == nil:
			return errs.NotDirectory
		case op.Limits == Limits{} && !w.isQuotaRoot(d):
			return errs.NotFound
		case op.Limits == Limits{}:
			own := d.quota
			if d.ino != ids.RootIno {
				w.nest(d, w.quotaOf(w.inodes[d.parent]))
			}
			d.quota = w.quotas[own].Outer
			w.dissolve(own)
			if above := w.quotas[d.quota]; above != nil && len(d.children) > 0 {
				above.Pending = true
			}
		case w.isQuotaRoot(d):
			w.quotas[d.quota].Limits = op.Limits
		default:
			q := &Quota{Dir: d.ino, Limits: op.Limits, Pending: len(d.children) > 0, Outer: w.quotaOf(d)}
			d.quota = ids.Quota(w.next)
			w.quotas[d.quota] = q
			w.next++
		}
	case Inherit:
		d := w.inodes[op.Dir]
		switch {
		case d == nil:
			return errs.NotFound
		case d.children == nil:
			return errs.NotDirectory
		}
		for _, name := range slices.Sorted(maps.Keys(d.children)) {
			switch child := d.children[name]; {
			case name <= op.After:
			case w.isQuotaRoot(child):
				w.nest(child, w.quotaOf(d))
			default:
				child.quota = w.quotaOf(d)
			}
		}
	case Inherited:
		if w.quotas[op.Quota] == nil {
			return errs.NotFound
		}
		w.quotas[op.Quota].Pending = false
	}
	return errs.OK
}

// below reports whether d is top or one of its descendants.
func (w *oracle) below(d, top *modelInode) bool {
	for ; d != top; d = w.inodes[d.parent] {
		if d.ino == ids.RootIno {
			return false
		}
	}
	return true
}

func badName(s string) bool { return s == "" || s == "." || s == ".." || strings.Contains(s, "/") }

// apply executes an operation, without checking size limits.
func (w *oracle) apply(op Op, now int64) errs.Kind {
	w.now = now
	defer w.dropRemnants()
	switch op := op.(type) {
	case Init:
		if w.inodes[ids.RootIno] == nil {
			w.make(0o40755, op.UID, op.GID, now).parent = ids.RootIno
		}
	case Create:
		return w.create(op, now)
	case Tmpfile:
		dir, kind := w.writableDir(op.Parent)
		if kind == errs.OK {
			o := w.child(dir, op.Mode|0o100000, op.Umask, op.UID, op.GID, now)
			o.linkable = op.Linkable
			w.orphan(o)
		}
		return kind
	case Link:
		return w.link(op, now)
	case Unlink:
		return w.remove(op.Parent, op.Name, false, now)
	case Rmdir:
		return w.remove(op.Parent, op.Name, true, now)
	case Rename:
		return w.rename(op, now)
	case SetAttr:
		return w.setAttr(op, now)
	case SetXattr, RemoveXattr:
		return w.xattr(op, now)
	case SetFlags:
		o := w.inodes[op.Ino]
		if o == nil {
			return errs.NotFound
		} else if !o.is(Regular) && !o.is(Directory) {
			return errs.NotSupported
		}
		o.flags, o.c = op.Flags, now
	case Touch:
		for _, a := range op.Inodes {
			if o := w.inodes[a.Ino]; o != nil && (o.a == a.OldAtime || max(o.a, o.c) < a.At) {
				o.a = a.At
			}
		}
	case Waive:
		w.waive(op)
	case Reap:
		w.reap(op)
	case Dropped:
		for _, ino := range op.Inos {
			delete(w.gone, ino)
		}
	case SetQuota, Inherit, Inherited:
		return w.quotaOp(op)
	case retain.SetPolicy, retain.Thin, retain.Snapshot, retain.RenameSnapshot, retain.RemoveSnapshot:
		return w.retentionOp(op, hlc.Timestamp(now))
	}
	return errs.OK
}

func (w *oracle) retentionOp(op Op, now hlc.Timestamp) errs.Kind {
	switch op := op.(type) {
	case retain.SetPolicy:
		if op.Policy.All <= 0 {
			return errs.Invalid
		}
		w.policy = op.Policy
	case retain.Thin:
		if root := w.inodes[ids.RootIno]; root != nil {
			w.retained.From = max(w.retained.From, hlc.Timestamp(root.b))
		}
		w.retained = w.policy.Next(w.retained, slices.Collect(maps.Values(w.snapshots)), min(now, op.Now))
	case retain.Snapshot:
		if badName(op.Name) {
			return errs.Invalid
		} else if _, taken := w.snapshots[op.Name]; taken {
			return errs.Exists
		}
		w.snapshots[op.Name] = now
	case retain.RenameSnapshot:
		at, ok := w.snapshots[op.OldName]
		if !ok {
			return errs.NotFound
		}
		if kind := w.retentionOp(retain.Snapshot{Name: op.NewName}, at); kind != errs.OK {
			return kind
		}
		delete(w.snapshots, op.OldName)
	case retain.RemoveSnapshot:
		if _, ok := w.snapshots[op.Name]; !ok {
			return errs.NotFound
		}
		delete(w.snapshots, op.Name)
	}
	return errs.OK
}

func (w *oracle) create(op Create, now int64) errs.Kind {
	if badName(op.Name) {
		return errs.Invalid
	}
	dir, kind := w.writableDir(op.Parent)
	if kind != errs.OK {
		return kind
	}
	if old := dir.children[op.Name]; old != nil {
		switch {
		case op.Exclusive || Type(op.Mode>>12) != Regular:
			return errs.Exists
		case old.is(Regular):
			return errs.OK
		case old.is(Directory):
			return errs.IsDirectory
		}
		return errs.Exists
	}
	if w.atFileLimit(dir) {
		return errs.OverQuota
	}
	o := w.child(dir, op.Mode, op.Umask, op.UID, op.GID, now)
	o.target, o.parent = op.Target, dir.ino
	if o.is(CharDev) || o.is(BlockDev) {
		o.rdev = op.Rdev
	}
	dir.children[op.Name] = o
	dir.m, dir.c = now, now
	return errs.OK
}

func (w *oracle) link(op Link, now int64) errs.Kind {
	if badName(op.Name) {
		return errs.Invalid
	}
	dir, kind := w.writableDir(op.Parent)
	if kind != errs.OK {
		return kind
	}
	switch o := w.inodes[op.Ino]; {
	case o == nil:
		return errs.NotFound
	case o.is(Directory), o.protected():
		return errs.NotPermitted
	case o.orphan && !o.linkable:
		return errs.NotFound
	case dir.children[op.Name] != nil:
		return errs.Exists
	case !w.withinQuotaTree(o, nil, dir):
		return errs.CrossDevice
	case o.orphan && w.atFileLimit(dir):
		return errs.OverQuota
	default:
		dir.children[op.Name] = o
		o.orphan, o.linkable = false, false
		o.c, dir.m, dir.c = now, now, now
	}
	return errs.OK
}

func (w *oracle) remove(parent ids.Ino, name string, rmdir bool, now int64) errs.Kind {
	if badName(name) {
		return errs.Invalid
	}
	dir, kind := w.writableDir(parent)
	if kind != errs.OK {
		return kind
	}
	switch o := dir.children[name]; {
	case o == nil:
		return errs.NotFound
	case dir.flags&AppendOnly != 0, o.protected():
		return errs.NotPermitted
	case rmdir && !o.is(Directory):
		return errs.NotDirectory
	case !rmdir && o.is(Directory):
		return errs.IsDirectory
	case len(o.children) > 0:
		return errs.NotEmpty
	default:
		delete(dir.children, name)
		dir.m, dir.c = now, now
		w.dropLink(o, now)
	}
	return errs.OK
}

func (w *oracle) rename(op Rename, now int64) errs.Kind {
	exchange := op.Flags&RenameExchange != 0
	if exchange && op.Flags&^RenameAdmitted != RenameExchange || badName(op.OldName) {
		return errs.Invalid
	}
	from, kind := w.writableDir(op.OldParent)
	if kind != errs.OK {
		return kind
	}
	o := from.children[op.OldName]
	if o == nil {
		return errs.NotFound
	}
	if from.flags&AppendOnly != 0 || o.protected() {
		return errs.NotPermitted
	}
	if badName(op.NewName) {
		return errs.Invalid
	}
	to, kind := w.writableDir(op.NewParent)
	if kind != errs.OK {
		return kind
	}
	old := to.children[op.NewName]
	switch {
	case old != nil && (to.flags&AppendOnly != 0 || old.protected()):
		return errs.NotPermitted
	case exchange && old == nil:
		return errs.NotFound
	case op.Flags&RenameNoReplace != 0 && old != nil:
		return errs.Exists
	case o.is(Directory) && w.below(to, o), exchange && old.is(Directory) && w.below(from, old):
		return errs.Invalid
	case old == o:
		return errs.OK
	case !w.withinQuotaTree(o, from, to), exchange && !w.withinQuotaTree(old, to, from):
		return errs.CrossDevice
	case from != to && w.admit(o, to, op.Flags) != errs.OK:
		return w.admit(o, to, op.Flags)
	case from != to && exchange && w.admit(old, from, op.Flags) != errs.OK:
		return w.admit(old, from, op.Flags)
	case exchange:
	case op.Flags&RenameWhiteout != 0 && w.atFileLimit(from):
		return errs.OverQuota
	case old == nil:
	case o.is(Directory) && !old.is(Directory):
		return errs.NotDirectory
	case !o.is(Directory) && old.is(Directory):
		return errs.IsDirectory
	case len(old.children) > 0:
		return errs.NotEmpty
	}
	delete(from.children, op.OldName)
	to.children[op.NewName] = o
	if o.is(Directory) {
		o.parent = to.ino
	}
	o.c, from.m, from.c, to.m, to.c = now, now, now, now, now
	switch {
	case exchange:
		from.children[op.OldName] = old
		old.c = now
		if old.is(Directory) {
			old.parent = from.ino
		}
	case old != nil:
		w.dropLink(old, now)
	}
	if op.Flags&RenameWhiteout != 0 {
		whiteout := w.make(0o20000, op.UID, op.GID, now)
		whiteout.quota = w.quotaOf(from)
		from.children[op.OldName] = whiteout
	}
	if from != to {
		w.nest(o, w.quotaOf(to))
		if exchange {
			w.nest(old, w.quotaOf(from))
		}
	}
	return errs.OK
}

func (w *oracle) setAttr(op SetAttr, now int64) errs.Kind {
	o := w.inodes[op.Ino]
	has := func(m AttrMask) bool { return op.Valid&m != 0 }
	switch {
	case o == nil:
		return errs.NotFound
	case o.flags&Immutable != 0 && op.Valid != 0,
		o.protected() && has(^(AttrAtimeNow | AttrMtimeNow | AttrKillPriv | AttrKillSetgid | AttrKillCaps)):
		return errs.NotPermitted
	case has(AttrAtime) && has(AttrAtimeNow), has(AttrMtime) && has(AttrMtimeNow):
		return errs.Invalid
	case o.is(Regular) && has(AttrAtime|AttrAtimeNow|AttrMtime|AttrMtimeNow):
		return errs.Invalid
	case o.is(Symlink) && has(AttrMode):
		return errs.NotSupported
	case op.Valid == 0:
		return errs.OK
	}
	o.c = now
	kill := has(AttrKillPriv) || has(AttrUID|AttrGID) && !has(AttrMode)
	for _, set := range []struct {
		bit AttrMask
		do  func()
	}{
		{AttrUID, func() { o.uid = op.UID }}, {AttrGID, func() { o.gid = op.GID }},
		{AttrMode, func() { o.mode = o.mode&^0o7777 | op.Mode&0o7777 }},
		{AttrAtime, func() { o.a = op.Atime }}, {AttrAtimeNow, func() { o.a = now }},
		{AttrMtime, func() { o.m = op.Mtime }}, {AttrMtimeNow, func() { o.m = now }},
		{AttrCtime, func() { o.c = op.Ctime }},
	} {
		if has(set.bit) {
			set.do()
		}
	}
	if !o.is(Directory) {
		if kill {
			o.mode &^= 0o4000
			if o.mode&0o10 != 0 || has(AttrKillPriv) && has(AttrKillSetgid) {
				o.mode &^= 0o2000
			}
		}
		if has(AttrKillPriv | AttrKillCaps | AttrUID | AttrGID) {
			delete(o.xattrs, "security.capability")
		}
	}
	return errs.OK
}

func (w *oracle) xattr(op Op, now int64) errs.Kind {
	set, isSet := op.(SetXattr)
	remove, _ := op.(RemoveXattr)
	o := w.inodes[set.Ino+remove.Ino]
	if o == nil {
		return errs.NotFound
	}
	_, exists := o.xattrs[set.Name+remove.Name]
	switch {
	case o.protected():
		return errs.NotPermitted
	case isSet && exists && set.Flags&XattrCreate != 0:
		return errs.Exists
	case isSet && !exists && set.Flags&XattrReplace != 0, !isSet && !exists:
		return errs.NoAttribute
	case isSet:
		o.xattrs[set.Name] = string(set.Value)
	default:
		delete(o.xattrs, remove.Name)
	}
	o.c = now
	return errs.OK
}

func (w *oracle) orphan(o *modelInode) {
	o.orphan = true
	o.since = w.now
	o.keptBy = map[ids.NodeID]bool{}
}

func (w *oracle) hasWaived(node ids.NodeID, o *modelInode) bool {
	return o.since < w.waiverTimes[node] && !o.keptBy[node]
}

func (w *oracle) waive(op Waive) {
	for _, ino := range op.Keep {
		if o := w.inodes[ino]; o != nil && o.orphan && !w.hasWaived(op.Node, o) {
			o.keptBy[op.Node] = true
		}
	}
	w.waiverTimes[op.Node] = max(w.waiverTimes[op.Node], int64(op.Before))
	for _, ino := range op.Free {
		if o := w.inodes[ino]; o != nil && o.since < w.waiverTimes[op.Node] && !slices.Contains(op.Keep, ino) {
			delete(o.keptBy, op.Node)
		}
	}
}

// reap ignores op.Absent for the orphans, because the operations of random programs have no author.
func (w *oracle) reap(op Reap) {
	for _, ino := range op.Inos {
		o := w.inodes[ino]
		awaited := func(m ids.NodeID) bool { return !w.hasWaived(m, o) }
		if o == nil || !o.orphan || slices.ContainsFunc(op.Members, awaited) {
			continue
		}
		delete(w.inodes, ino)
		if o.is(Regular) {
			w.gone[ino] = o.since
		}
	}
	maps.DeleteFunc(w.waiverTimes, func(node ids.NodeID, _ int64) bool {
		return !slices.Contains(op.Members, node) && !slices.Contains(op.Absent, node)
	})
}

// inode returns the expected result of Stat.
func (w *oracle) inode(o *modelInode) Inode {
	n := Inode{Mode: o.mode, UID: o.uid, GID: o.gid, Nlink: w.nlink(o), Rdev: o.rdev, Atime: o.a, Mtime: o.m,
		Ctime: o.c, Btime: o.b, Linkable: o.linkable, Entries: uint64(len(o.children)), Target: o.target,
		Flags: o.flags, Quota: o.quota}
	if o.is(Directory) {
		n.Parent = o.parent
	}
	for name := range o.xattrs {
		n.XattrBytes += uint32(len(name) + 1)
	}
	return n
}

// dump formats the model in the same way that the dump function formats the real state.
func (w *oracle) dump() string {
	var b strings.Builder
	seen := map[*modelInode]bool{}
	var visit func(o *modelInode)
	visit = func(o *modelInode) {
		if seen[o] {
			return
		}
		seen[o] = true
		n := w.inode(o)
		fmt.Fprintf(&b, "%d: %s\n", o.ino, describe(&n))
		for _, name := range slices.Sorted(maps.Keys(o.xattrs)) {
			fmt.Fprintf(&b, "  %s = %q <nil>\n", name, o.xattrs[name])
		}
		names := slices.Sorted(maps.Keys(o.children))
		for _, name := range names {
			fmt.Fprintf(&b, "  %s -> %d %d\n", name, o.children[name].ino, o.children[name].mode>>12)
		}
		for _, name := range names {
			visit(o.children[name])
		}
	}
	if root := w.inodes[ids.RootIno]; root != nil {
		visit(root)
	} else {
		fmt.Fprintf(&b, "1: %v\n", errs.NotFound)
	}
	for ino := ids.Ino(1); ino < w.next; ino++ {
		switch o := w.inodes[ino]; {
		case w.gone[ino] != 0:
			fmt.Fprintf(&b, "orphan %d: gone true since %d kept by []\n", ino, w.gone[ino])
		case o != nil && o.orphan:
			fmt.Fprintf(&b, "orphan %d: gone false since %d kept by %v\n", ino, o.since, slices.Sorted(maps.Keys(o.keptBy)))
			visit(o)
		}
	}
	fmt.Fprintf(&b, "count %d\n", len(w.inodes))
	for _, id := range slices.Sorted(maps.Keys(w.quotas)) {
		q := *w.quotas[id]
		q.Used, q.Metadata = w.used(id), w.metadata(id)
		for _, other := range w.quotas {
			if other.Outer == id {
				q.Inner++
			}
		}
		fmt.Fprintf(&b, "quota %d %+v\n", id, q)
	}
	return b.String() + describeRetention(w.policy, w.retained, w.snapshots)
}

// metadata computes a quota's expected Meter.Metadata (T13).
func (w *oracle) metadata(id ids.Quota) (bytes uint64) {
	names := map[*modelInode]int{}
	for _, dir := range w.inodes {
		for _, o := range dir.children {
			names[o]++
		}
	}
	for _, o := range w.inodes {
		if !slices.Contains(w.around(o.quota), id) {
			continue
		}
		bytes += uint64(max(1, names[o])*nameCost + len(o.target))
		for name, value := range o.xattrs {
			bytes += uint64(xattrCost + len(name) + len(value))
		}
	}
	return bytes
}
