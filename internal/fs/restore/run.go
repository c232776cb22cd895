package restore

import (
	"cmp"
	"maps"
	"slices"

	"dfs/internal/fs/contents"
	"dfs/internal/fs/state"
	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
)

const (
	batchNames = 256       // names whose operations are in flight together
	batchBytes = 256 << 20 // contents after which a batch ends, in case they have to be copied
)

// A runner carries out a plan, one batch at a time.
type runner struct {
	*job
	plan *plan
	ops  *pipeline

	touchBase int64   // see touchTime; 0 before its first call
	oldTimes  []int64 // the old mtimes of plan.inodes, in order
}

// A stage is a list of steps of one kind.
type stage struct {
	steps int
	// batch does at least one step, beginning with first, and returns how many.
	batch func(first int) (int, error)
}

// newStage returns the stage in which do is offered up to batchNames steps at a time.
func newStage[T any](steps []T, do func([]T) (int, error)) stage {
	return stage{len(steps), func(first int) (int, error) { return do(steps[first:min(first+batchNames, len(steps))]) }}
}

func (r *runner) stages() []stage {
	var hidden, staged, visible []*item // directories
	for _, it := range r.plan.items {
		switch {
		case !it.isDir() || it.passive || it.omitted != 0:
		case it.hidden && it.staging != "":
			hidden = append(hidden, it)
			staged = append(staged, it)
		case it.hidden:
			hidden = append(hidden, it)
		case it.dirty || it.update:
			visible = append(visible, it)
		}
	}
	return []stage{
		newStage(r.plan.asides, r.rename),
		newStage(r.plan.earlyDirs, r.restoreInodes),
		newStage(r.plan.renames, r.rename),
		newStage(r.plan.removals, r.remove),
		newStage(r.plan.inodes, r.restoreInodes),
		newStage(r.plan.links, r.link),
		newStage(hidden, r.dateDirs),
		newStage(staged, func(dirs []*item) (int, error) { return len(dirs), r.publish(dirs) }),
		newStage(visible, r.dateDirs),
	}
}

// run does all stages, and reports the progress before each batch.
func (r *runner) run() error {
	stages := r.stages()
	r.reply.Total = r.reply.Done
	for _, s := range stages {
		r.reply.Total += s.steps
	}
	for _, s := range stages {
		for first := 0; first < s.steps; {
			if err := r.c.Send(r.reply); err != nil {
				return err
			}
			count, err := s.batch(first)
			err = cmp.Or(r.ops.wait(), err)
			r.flushNames()
			if err != nil {
				return err
			}
			first += count
			r.reply.Done += count
		}
	}
	return nil
}

// submit submits an operation on the namespace whose result does not matter.
func (r *runner) submit(path string, op namespace.Op) {
	r.ops.submit(ids.Namespace, op.Encode(), nil, failure(path))
}

// failure returns the callback for an operation whose result does not matter.
func failure(path string) func(state.Result, error) error {
	return func(_ state.Result, err error) error { return stepError(path, err) }
}

// stepError is pathError for the outcome of an operation. The plan rules out some, unless the tree has changed.
func stepError(path string, err error) error {
	switch state.KindOf(err) {
	case errs.NotFound, errs.Exists, errs.NotEmpty, errs.IsDirectory, errs.NotDirectory, errs.CrossDevice:
		return conflictAt(path)
	}
	return pathError(path, err)
}

// rename does the renames up to the first that depends on another, which could not be verified yet.
func (r *runner) rename(batch []rename) (int, error) {
	type name struct {
		dir  ids.Ino
		name string
	}
	used := map[name]bool{}
	for i, m := range batch {
		from := name{m.from.ino, m.oldName}
		to := name{m.to.ino, m.newName}
		if used[from] || used[to] {
			batch = batch[:i]
			break
		}
		used[from] = true
		used[to] = true
	}
	var occupants []string
	for _, m := range batch {
		if m.occupant != nil {
			occupants = append(occupants, m.occupant.path)
		}
	}
	if err := r.checkUnchanged(occupants); err != nil {
		return 0, err
	}
	err := r.verify(len(batch), func(v *verifier, i int) (string, bool) { return batch[i].file.path, v.rename(batch[i]) })
	if err != nil {
		return 0, err
	}
	for _, m := range batch {
		r.submit(m.file.path, namespace.Rename{
			OldParent: m.from.ino, OldName: m.oldName, NewParent: m.to.ino, NewName: m.newName, Flags: m.flags,
		})
	}
	return len(batch), nil
}

func (r *runner) remove(batch []*entry) (int, error) {
	err := r.verify(len(batch), func(v *verifier, i int) (string, bool) {
		e := batch[i]
		return e.path, v.directory(e.dir.ino, e.dir) && v.disposable(e.dir.ino, e.name, e)
	})
	if err != nil {
		return 0, err
	}
	for _, e := range batch {
		r.ops.remove(e.path, e.dir.ino, e.name, e.IsDir())
	}
	return len(batch), nil
}

// nextInodes returns the items that can be restored together.
func (r *runner) nextInodes(items []*item) []*item {
	bytes := int64(0)
	replaced := 0
	for i, it := range items {
		if bytes > batchBytes || replaced == r.plan.maxReplaced || it.parent.ino == 0 {
			return items[:i]
		}
		if it.write {
			bytes += it.old.contents.Bytes
		}
		if it.replaces != nil {
			replaced++
		}
	}
	return items
}

// restoreInodes creates or changes the next inodes.
func (r *runner) restoreInodes(items []*item) (int, error) {
	batch := r.nextInodes(items)
	if err := r.plan.checkBytes(r.c.Ctx, r.fs, batch); err != nil {
		return 0, err
	}
	locked, err := r.lock(overwritten(batch))
	if err == nil {
		err = r.verifyInodes(batch)
	}
	if err == nil {
		err = r.fill(batch)
	}
	if err == nil {
		err = r.lockStagedDirs(batch)
	}
	if err == nil {
		err = r.publish(slices.DeleteFunc(slices.Clone(batch), (*item).isDir))
	}
	if err == nil {
		err = r.locks.Unlock(r.c.Ctx, locked)
	}
	return len(batch), err
}

func (r *runner) verifyInodes(batch []*item) error {
	return r.verify(len(batch), func(v *verifier, i int) (string, bool) { return batch[i].path, v.inode(batch[i]) })
}

// fill gives items their inodes, attributes and contents. A file has its owner and permissions before it has
// contents, and is a privileged program only afterwards.
func (r *runner) fill(batch []*item) error {
	has := make([]attrs, len(batch))
	for i, it := range batch {
		if it.cur != nil {
			has[i] = attributesOf(it.cur.inodeState)
		} else {
			r.create(it, &has[i])
		}
	}
	if err := r.ops.wait(); err != nil {
		return err
	}
	var written []*item
	for i, it := range batch {
		if it.write {
			written = append(written, it)
			r.setAttributes(it, &has[i], it.want.withoutPrivileges())
		}
	}
	if err := cmp.Or(r.ops.wait(), r.restoreContents(written)); err != nil {
		return err
	}
	for i, it := range batch {
		r.setAttributes(it, &has[i], it.want)
	}
	for _, it := range batch { // apart from the attributes, because each change of group costs a sync
		if !it.isDir() {
			r.setTimes(it)
		}
	}
	return r.ops.wait()
}

func (r *runner) link(batch []*item) (int, error) {
	err := r.verify(len(batch), func(v *verifier, i int) (string, bool) {
		it := batch[i]
		return it.path, v.inode(it) && v.permitted(it.linkTo.ino, it.linkTo.cur)
	})
	if err != nil {
		return 0, err
	}
	for _, it := range batch {
		it.ino = it.linkTo.ino
		r.submit(it.path, namespace.Link{Ino: it.ino, Parent: it.parent.ino, Name: cmp.Or(it.staging, it.name)})
	}
	if err := r.ops.wait(); err != nil {
		return 0, err
	}
	return len(batch), r.publish(batch)
}

// publish gives their final names to those items that have a temporary one.
func (r *runner) publish(items []*item) error {
	items = slices.DeleteFunc(slices.Clone(items), func(it *item) bool { return it.staging == "" })
	if len(items) == 0 {
		return nil
	}
	r.fs.FlushCloses(r.c.Ctx)
	flags := make([]namespace.RenameFlags, len(items))
	err := r.verify(len(items), func(v *verifier, i int) (string, bool) {
		it := items[i]
		if v.lookup(it.parent.ino, it.name) == 0 {
			flags[i] = namespace.RenameNoReplace
		}
		return it.path, v.staged(it)
	})
	if err != nil {
		return err
	}
	for i, it := range items {
		dir := it.parent.ino
		op := namespace.Rename{OldParent: dir, OldName: it.staging, NewParent: dir, NewName: it.name, Flags: flags[i]}
		r.ops.submit(ids.Namespace, op.Encode(), nil, func(_ state.Result, err error) error {
			if err == nil || state.KindOf(err) == errs.Interrupted { // which may yet take effect
				it.staging = ""
			}
			return stepError(it.path, err)
		})
	}
	return r.ops.wait()
}

// dateDirs sets the times of directories whose entries are final.
func (r *runner) dateDirs(batch []*item) (int, error) {
	if err := r.verifyInodes(batch); err != nil {
		return 0, err
	}
	for _, it := range batch {
		r.setTimes(it)
	}
	return len(batch), nil
}

// abandon removes what still has a temporary name. It gives up if the mount pauses or an operation is slow.
// The next restore to this target then removes the rest.
func (r *runner) abandon() {
	roots := map[*item]*item{} // from an item to the one at or above it that has a temporary name
	var created []*item
	for _, it := range r.plan.items {
		if root := roots[it.parent]; it.ino != 0 && (root != nil || it.staging != "") {
			roots[it] = cmp.Or(root, it)
			created = append(created, it)
		}
	}
	slices.Reverse(created)
	defer r.flushNames()
	for batch := range slices.Chunk(created, batchNames) {
		ctx, cancel := r.store.Scheduler().WithTimeout(r.ctx, linger)
		ops := &pipeline{rs: r.Restorer, ctx: index.NewScope(ctx), applied: r.applied}
		now, err := r.reads.Latest(ops.ctx, ids.Namespace)
		for i := 0; i < len(batch) && err == nil; i++ {
			it := batch[i]
			root := roots[batch[i]]
			if ino, _, _ := namespace.Lookup(now, root.parent.ino, root.staging); ino == root.ino {
				ops.remove(it.path, it.parent.ino, cmp.Or(it.staging, it.name), it.isDir())
			}
		}
		err = cmp.Or(err, ops.wait())
		cancel()
		if err != nil || r.paused() {
			return
		}
	}
}

// create submits the creation of an item's inode, which stores its attributes in has.
func (r *runner) create(it *item, has *attrs) {
	op := namespace.Create{
		Parent: it.parent.ino, Name: cmp.Or(it.staging, it.name), Mode: it.want.mode &^ setIDBits,
		UID: it.want.uid, GID: it.want.gid, Rdev: it.old.Rdev, Target: it.old.Target, Exclusive: true,
	}
	if it.old.Type() == namespace.Regular {
		op.Shards = r.fs.Placer.ShardsNear(it.old.ino)
	}
	parent := it.parent.want
	otherGroup := parent.mode&namespace.ModeSetgid != 0 && parent.gid != op.GID
	if it.early || otherGroup || it.want.xattrs[namespace.ACLAccess] != "" || parent.xattrs[namespace.ACLDefault] != "" {
		op.Mode &^= 0o077 // until setAttributes, these bits would apply to other users
	}
	r.ops.submit(ids.Namespace, op.Encode(), nil, func(res state.Result, err error) error {
		if err != nil {
			return stepError(it.path, err)
		}
		created, err := namespace.DecodeCreateResult(res.Body)
		it.ino = created.Ino
		*has = attributesOf(&inodeState{Inode: created.Inode})
		if created.Inode.XattrBytes > 0 { // inherited, with values that differ from any wanted one
			has.xattrs = map[string]string{namespace.ACLAccess: "", namespace.ACLDefault: ""}
		}
		return err
	})
}

// setAttributes submits the operations that change an inode's attributes, apart from its times, and
// updates has.
func (r *runner) setAttributes(it *item, has *attrs, want attrs) {
	if has.equalBesidesTimes(want) {
		return
	}
	for _, name := range slices.Sorted(maps.Keys(has.xattrs)) {
		if _, ok := want.xattrs[name]; !ok {
			op := namespace.RemoveXattr{Ino: it.ino, Name: name}
			r.ops.submit(ids.Namespace, op.Encode(), nil, func(_ state.Result, err error) error {
				if state.KindOf(err) == errs.NoAttribute {
					return nil
				}
				return stepError(it.path, err)
			})
		}
	}
	set := namespace.SetAttr{Ino: it.ino, Mode: want.mode, UID: want.uid, GID: want.gid}
	if has.uid != want.uid || has.gid != want.gid {
		set.Valid = namespace.AttrUID | namespace.AttrGID
	}
	if (set.Valid != 0 || has.mode != want.mode) && it.old.Type() != namespace.Symlink {
		set.Valid |= namespace.AttrMode
	}
	chown := set
	chown.Valid &^= namespace.AttrMode
	if chown.Valid != 0 { // first, because it clears capabilities
		r.submit(it.path, chown)
	}
	for _, name := range slices.Sorted(maps.Keys(want.xattrs)) {
		if value, ok := has.xattrs[name]; !ok || value != want.xattrs[name] || chown.Valid != 0 {
			op := namespace.SetXattr{Ino: it.ino, Name: name, Value: []byte(want.xattrs[name])}
			r.submit(it.path, op)
		}
	}
	set.Valid &= namespace.AttrMode
	if set.Valid != 0 { // last, because it would widen an inherited ACL
		r.submit(it.path, set)
	}
	if has.flags != want.flags {
		r.submit(it.path, namespace.SetFlags{Ino: it.ino, Flags: want.flags})
	}
	*has = want
}

func (r *runner) setTimes(it *item) {
	switch a := it.want; {
	case a.keepTimes:
	case it.old.Type() == namespace.Regular:
		op := contents.SetTimes{
			Ino: it.ino, Atime: contents.Time{Kind: contents.TimeAt, At: a.atime},
			Mtime: contents.Time{Kind: contents.TimeAt, At: a.mtime},
		}
		if a.touch {
			op.Mtime.At = r.touchTime(it)
		}
		encoded := op.Encode()
		if it.cur != nil && !it.write { // or dfs log would take it for a part of the file's last version
			encoded = contents.Begin(encoded)
		}
		r.ops.submit(r.store.DataShard(it.ino), encoded, nil, failure(it.path))
	default:
		op := namespace.SetAttr{
			Ino: it.ino, Valid: namespace.AttrAtime | namespace.AttrMtime, Atime: a.atime, Mtime: a.mtime,
		}
		r.submit(it.path, op)
	}
}

// touchTime returns the present time for a file, plus a few nanoseconds that keep the touched files in their old
// order. If a source was newer than its output, make(1) must still find it so.
func (r *runner) touchTime(it *item) int64 {
	if r.touchBase == 0 {
		for _, other := range r.plan.inodes {
			r.oldTimes = append(r.oldTimes, other.old.Mtime)
		}
		slices.Sort(r.oldTimes)
		r.touchBase = int64(r.store.Physical())
	}
	rank, _ := slices.BinarySearch(r.oldTimes, it.old.Mtime)
	return r.touchBase + int64(rank)
}
