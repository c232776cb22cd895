package restore

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"time"

	"dfs/internal/fs/contents"
	"dfs/internal/fs/history"
	"dfs/internal/fs/vfs"
	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
)

const (
	batchNames = 256       // names whose operations are in flight together
	batchBytes = 256 << 20 // contents after which a batch ends, in case they have to be copied
	chunkSize  = 128 << 10 // bytes in one read or write of contents that cannot be shared
	// maxCloneAttempts bounds how often a copy is sent because its check of retention came too
	// early.
	maxCloneAttempts = 3
	linger           = 2 * time.Second // how long an interrupted restore waits for its operations
)

// A runner carries out a plan, one batch at a time.
type runner struct {
	plan
	rs   *Restorer
	user user
	// top is the top of the tree if that is new. It has the name staging until it is complete.
	top     *item
	staging string

	removed, changed, linked, dated int   // how much of the plan's lists is done
	copied                          int64 // bytes that could not be shared
}

// A pipeline submits operations without waiting for each.
type pipeline struct {
	rs      *Restorer
	ctx     index.Scope
	pending []pendingOp
	err     error // the first failure, after which nothing more is submitted
}

type pendingOp struct {
	sub  ids.Subgroup
	op   []byte
	call vfs.Call
	then func(vfs.Result, error) error
}

// submit submits an operation. wait passes its outcome to then, which returns any failure.
func (p *pipeline) submit(sub ids.Subgroup, op []byte, then func(vfs.Result, error) error, data ...[]byte) {
	if p.err != nil {
		return
	}
	call, err := p.rs.fs.Submit(p.ctx, sub, op, data...)
	if err != nil {
		p.err = cmp.Or(then(vfs.Result{}, err), err)
		return
	}
	p.pending = append(p.pending, pendingOp{sub, op, call, then})
}

// wait waits for the submitted operations, and returns the first failure.
func (p *pipeline) wait() error {
	pending := p.pending
	p.pending = nil
	ctx, cancel := lingering(p.ctx, p.rs.ctx)
	defer cancel()
	for _, o := range pending {
		res, err := o.call.Wait(ctx)
		if vfs.KindOf(err) == errs.Interrupted {
			p.rs.fs.Tasks.Start(func() {
				if res, err := o.call.Wait(p.rs.ctx); err == nil {
					p.rs.fs.Bypassed(o.sub, res.Timestamp, o.op)
				}
			})
		} else if err == nil && res.Kind != errs.OK {
			err = res.Kind
		} else if err == nil {
			p.rs.fs.Bypassed(o.sub, res.Timestamp, o.op)
		}
		p.err = cmp.Or(p.err, o.then(res, err))
	}
	return p.err
}

// lingering returns a context that ends linger after ctx does, or with mount. An interrupted
// restore uses it to learn what it has created.
func lingering(ctx, mount context.Context) (context.Context, context.CancelFunc) {
	longer, cancel := context.WithCancel(mount)
	stop := context.AfterFunc(ctx, func() { time.AfterFunc(linger, cancel) })
	return longer, func() { stop(); cancel() }
}

// failure returns the callback for an operation whose result does not matter.
func (it *item) failure() func(vfs.Result, error) error {
	return func(_ vfs.Result, err error) error { return pathError(it, err) }
}

// progress returns how many steps of the plan are done, and their total.
func (r *runner) progress() (done, total int) {
	return r.removed + r.changed + r.linked + r.dated, len(r.removals) + len(r.items) + len(r.links) + len(r.dirs)
}

// step does the next batch, and reports whether the restore is complete and durable.
func (r *runner) step(ctx index.Scope) (done bool, err error) {
	if err := r.recheck(ctx); err != nil {
		return false, err
	}
	p := &pipeline{rs: r.rs, ctx: ctx}
	switch {
	case r.removed < len(r.removals):
		r.removeNames(p, nextBatch(r.removals, &r.removed))
	case r.changed < len(r.items):
		return false, r.restoreInodes(p)
	case r.linked < len(r.links):
		for _, it := range nextBatch(r.links, &r.linked) {
			op := namespace.Link{Ino: it.linkTo.ino, Parent: it.parent.ino, Name: it.name}
			p.submit(ids.Namespace, op.Encode(), it.failure())
		}
	case r.dated < len(r.dirs):
		for _, it := range nextBatch(r.dirs, &r.dated) {
			if !it.kept() || it.dirty || it.cur.Mtime != it.want.mtime {
				r.setTimes(p, it)
			}
		}
	default:
		return true, r.finish(ctx, p)
	}
	return false, p.wait()
}

// nextBatch returns the batch of all that begins at *done, and advances that.
func nextBatch[T any](all []T, done *int) []T {
	batch := all[*done:min(*done+batchNames, len(all))]
	*done += len(batch)
	return batch
}

func (r *runner) removeNames(p *pipeline, batch []removal) {
	for _, e := range batch {
		op := namespace.Unlink{Parent: e.parent, Name: e.name}.Encode()
		if e.typ == namespace.Directory {
			op = namespace.Rmdir{Parent: e.parent, Name: e.name}.Encode()
		}
		p.submit(ids.Namespace, op, func(_ vfs.Result, err error) error {
			if err == nil || vfs.KindOf(err) == errs.NotFound {
				return nil
			}
			return errs.Wrap(vfs.KindOf(err), err, "remove %q", e.path)
		})
	}
}

// restoreInodes creates or changes the next inodes. A file has its owner and permissions before it
// has contents, and is a privileged program only afterwards.
func (r *runner) restoreInodes(p *pipeline) error {
	var batch, written []*item
	var bytes int64
	for _, it := range r.items[r.changed:] {
		if len(batch) == batchNames || bytes > batchBytes || it.parent.ino == 0 {
			break
		}
		if batch = append(batch, it); it.write {
			written, bytes = append(written, it), bytes+it.old.contents.Bytes
		}
	}
	if err := r.checkQuotas(p.ctx, written); err != nil {
		return err
	}
	has := make([]attrs, len(batch))
	for i, it := range batch {
		if it.kept() {
			has[i] = attributesOf(it.cur)
		} else {
			r.create(p, it, &has[i])
		}
	}
	if err := p.wait(); err != nil {
		return err
	}
	for i, it := range batch {
		if it.write {
			r.setAttributes(p, it, &has[i], it.want.withoutPrivileges())
		}
	}
	if err := cmp.Or(p.wait(), r.restoreContents(p, written)); err != nil {
		return err
	}
	for i, it := range batch {
		r.setAttributes(p, it, &has[i], it.want)
	}
	for _, it := range batch { // apart from the attributes, because each change of group costs a sync
		if !it.old.IsDir() {
			r.setTimes(p, it)
		}
	}
	r.changed += len(batch)
	return p.wait()
}

// create submits the creation of an item's inode, which stores its attributes in has.
func (r *runner) create(p *pipeline, it *item, has *attrs) {
	op := namespace.Create{
		Parent: it.parent.ino, Name: it.name, Mode: it.want.mode &^ setIDBits, UID: it.want.uid, GID: it.want.gid,
		Rdev: it.old.Rdev, Target: it.old.Target, Exclusive: true,
	}
	if it == r.top {
		op.Name = r.staging
	}
	if it.old.Type() == namespace.Regular {
		op.Shards = r.rs.fs.ShardsNear(it.old.ino)
	}
	parent := it.parent.want
	otherGroup := parent.mode&namespace.ModeSetgid != 0 && parent.gid != op.GID
	if otherGroup || it.want.xattrs[vfs.ACLAccess] != "" || parent.xattrs[vfs.ACLDefault] != "" {
		op.Mode &^= 0o077 // until setAttributes, these bits would apply to other users
	}
	p.submit(ids.Namespace, op.Encode(), func(res vfs.Result, err error) error {
		if err != nil {
			return pathError(it, err)
		}
		created, err := namespace.DecodeCreateResult(res.Body)
		it.ino, *has = created.Ino, attributesOf(&inodeState{Inode: created.Inode})
		if created.Inode.XattrBytes > 0 { // inherited, with values that differ from any wanted one
			has.xattrs = map[string]string{vfs.ACLAccess: "", vfs.ACLDefault: ""}
		}
		return err
	})
}

// setAttributes submits the operations that change an inode's attributes, apart from its times, and
// updates has.
func (r *runner) setAttributes(p *pipeline, it *item, has *attrs, want attrs) {
	if has.equalBesidesTimes(want) {
		return
	}
	for _, name := range slices.Sorted(maps.Keys(has.xattrs)) {
		if _, ok := want.xattrs[name]; !ok {
			op := namespace.RemoveXattr{Ino: it.ino, Name: name}
			p.submit(ids.Namespace, op.Encode(), func(_ vfs.Result, err error) error {
				if vfs.KindOf(err) == errs.NoAttribute {
					return nil
				}
				return pathError(it, err)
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
	if chown.Valid &^= namespace.AttrMode; chown.Valid != 0 { // first, because it clears capabilities
		p.submit(ids.Namespace, chown.Encode(), it.failure())
	}
	for _, name := range slices.Sorted(maps.Keys(want.xattrs)) {
		if value, ok := has.xattrs[name]; !ok || value != want.xattrs[name] || chown.Valid != 0 {
			op := namespace.SetXattr{Ino: it.ino, Name: name, Value: []byte(want.xattrs[name])}
			p.submit(ids.Namespace, op.Encode(), it.failure())
		}
	}
	if set.Valid &= namespace.AttrMode; set.Valid != 0 { // last, because it would widen an inherited ACL
		p.submit(ids.Namespace, set.Encode(), it.failure())
	}
	*has = want
}

func (r *runner) setTimes(p *pipeline, it *item) {
	switch a := it.want; {
	case a.keepTimes:
	case it.old.Type() == namespace.Regular:
		op := contents.SetTimes{
			Ino: it.ino, Atime: contents.Time{Kind: contents.TimeAt, At: a.atime},
			Mtime: contents.Time{Kind: contents.TimeAt, At: a.mtime},
		}
		p.submit(r.rs.store.DataShard(it.ino), op.Encode(), it.failure())
	default:
		op := namespace.SetAttr{
			Ino: it.ino, Valid: namespace.AttrAtime | namespace.AttrMtime, Atime: a.atime, Mtime: a.mtime,
		}
		p.submit(ids.Namespace, op.Encode(), it.failure())
	}
}

// checkQuotas fails with errs.OverQuota unless the contents of items fit, given what the whole
// restore frees. It waits for the space of files that have just been removed.
func (r *runner) checkQuotas(ctx index.Scope, items []*item) error {
	bytes := map[ids.Quota]int64{}
	for _, it := range items {
		if it.write {
			bytes[it.want.quota] += it.old.contents.Bytes
		}
	}
	for id, need := range bytes {
		if err := r.rs.fs.CheckQuota(ctx, id, need-r.needs[id].freedBytes); err != nil {
			return err
		}
	}
	return nil
}

// A contentCopy is the progress of one file's contents.
type contentCopy struct {
	*item
	off      int64 // the contents are in place up to here
	size     int64 // of the live file
	attempts int   // consecutive copies that were refused
	begun    bool
}

func (c *contentCopy) done() bool { return c.off == c.old.contents.Size && c.size == c.off }

// tag makes the first operation on a file start a version.
func (c *contentCopy) tag(op contents.Op) []byte {
	if c.begun {
		return op.Encode()
	}
	c.begun = true
	return contents.Begin(op.Encode())
}

// restoreContents gives files their historical contents. Most need one operation, and the others go
// on in further rounds.
func (r *runner) restoreContents(p *pipeline, items []*item) error {
	var left []*contentCopy
	for _, it := range items {
		c := &contentCopy{item: it}
		if left = append(left, c); it.kept() {
			c.size = contents.MaxSize // a writer may have extended it since the plan
		}
	}
	byGroup := func(a, b *contentCopy) int { return cmp.Compare(r.rs.fs.GroupOf(a.ino), r.rs.fs.GroupOf(b.ino)) }
	slices.SortStableFunc(left, byGroup)
	for len(left) > 0 && p.err == nil {
		var check vfs.RetentionCheck
		for _, c := range left {
			switch size := c.old.contents.Size; {
			case c.off == size:
				r.truncate(p, c, size)
			case c.attempts < maxCloneAttempts:
				r.share(p, c, &check)
			default:
				p.err = cmp.Or(p.wait(), pathError(c.item, r.copyBytes(p, c)))
			}
		}
		_ = p.wait()
		left = slices.DeleteFunc(left, (*contentCopy).done)
	}
	for _, it := range items {
		r.rs.fs.ReportClosed(it.ino)
	}
	return p.err
}

func (r *runner) truncate(p *pipeline, c *contentCopy, size int64) {
	sub := r.rs.store.DataShard(c.ino)
	p.submit(sub, c.tag(contents.Truncate{Ino: c.ino, Size: size}), func(res vfs.Result, err error) error {
		if err == nil {
			c.size, err = contents.DecodeOffset(res.Body)
		}
		return pathError(c.item, err)
	})
}

// share submits a Clone of the rest of a file.
func (r *runner) share(p *pipeline, c *contentCopy, check *vfs.RetentionCheck) {
	first := !c.begun
	finish := func(res vfs.Result, err error) error {
		var length int64
		switch vfs.KindOf(err) {
		case errs.OK:
			if length, err = contents.DecodeLength(res.Body); err == nil && length == 0 {
				err = history.ErrNotRetained(r.at)
			}
			c.off, c.size, c.attempts = c.off+length, max(c.size, c.off+length), 0
		case errs.CrossDevice:
			c.attempts, c.begun, err = maxCloneAttempts, !first, nil
		case errs.Stale:
			c.attempts, c.begun, err = c.attempts+1, !first, nil
		}
		return pathError(c.item, err)
	}
	from, err := r.rs.fs.CloneSource(p.ctx, c.old.ino, r.at, c.ino, check)
	if err != nil {
		p.err = cmp.Or(p.err, finish(vfs.Result{}, err))
		return
	}
	op := contents.Clone{
		Src: c.old.ino, SrcOff: c.off, Dst: c.ino, DstOff: c.off, Len: c.old.contents.Size - c.off,
		Quota: c.want.quota, From: from,
	}
	p.submit(r.rs.store.DataShard(c.ino), c.tag(op), finish)
}

// copyBytes copies a file whose data cannot be shared. It writes nothing that it has not found to
// be retained after reading it.
func (r *runner) copyBytes(p *pipeline, c *contentCopy) error {
	const window = 32 // writes in flight
	source := history.Node{Kind: history.Historical, Ino: c.old.ino, At: r.at}
	retained := func(err error) error {
		err = r.rs.history.CheckRetained(p.ctx, source, err)
		if err == nil && r.rs.reads.IsPurged(p.ctx, source.Ino, source.At) {
			return vfs.ErrPurged
		}
		return err
	}
	ranges, buf := dataRanges(c.old), make([]byte, chunkSize)
	if err := retained(nil); err != nil {
		return err
	}
	for c.size > 0 && p.err == nil {
		r.truncate(p, c, 0)
		_ = p.wait()
	}
	for i, part := range ranges {
		n, err := r.rs.reads.ReadFile(p.ctx, c.old.rows, c.old.ino, part.Off, buf[:part.Len])
		if err = retained(err); err != nil || p.err != nil {
			_ = p.wait()
			return err
		}
		op := contents.Write{Ino: c.ino, Off: part.Off, Quota: c.want.quota}
		p.submit(r.rs.store.DataShard(c.ino), c.tag(op), c.failure(), buf[:n])
		if r.copied += int64(n); i%window == window-1 {
			_ = p.wait()
		}
	}
	c.off, c.size = c.old.contents.Size, contents.MaxSize // the next round sets the size
	return nil
}

// checkStaging fails if a restore on another mount has taken over the temporary name.
func (r *runner) checkStaging(ctx index.Scope) error {
	names, err := r.rs.reads.Latest(ctx, ids.Namespace)
	if err != nil {
		return err
	}
	if ino, _, _ := namespace.Lookup(names, r.top.parent.ino, r.staging); ino != r.top.ino {
		return pathError(r.top, errs.New(errs.Busy, "another restore has the same target"))
	}
	return nil
}

// finish gives a new tree its name, and makes the restore durable.
func (r *runner) finish(ctx index.Scope, p *pipeline) error {
	if top := r.top; top != nil {
		if err := r.checkStaging(ctx); err != nil {
			return err
		}
		r.rs.fs.FlushCloses(ctx)
		op := namespace.Rename{
			OldParent: top.parent.ino, OldName: r.staging, NewParent: top.parent.ino, NewName: top.name,
			Flags: namespace.RenameNoReplace,
		}
		if p.submit(ids.Namespace, op.Encode(), top.failure()); p.wait() != nil {
			return p.err
		}
		r.top = nil
	}
	return r.rs.fs.Sync(ctx)
}

// abandon removes a new tree that has not got its name. It gives up if the mount pauses or an
// operation is slow; the next restore to this target then removes the rest.
func (r *runner) abandon() {
	if r.top == nil || r.top.ino == 0 {
		return
	}
	var created []removal
	for _, it := range slices.Backward(slices.Concat(r.items, r.links[:r.linked])) {
		if it != r.top && (it.ino != 0 || it.linkTo != nil) {
			created = append(created, removal{parent: it.parent.ino, name: it.name, typ: it.old.Type()})
		}
	}
	remove := func(batch []removal) bool {
		ctx, cancel := context.WithTimeout(r.rs.ctx, linger)
		defer cancel()
		p := &pipeline{rs: r.rs, ctx: index.NewScope(ctx)}
		r.removeNames(p, batch)
		return p.wait() == nil && !r.rs.paused()
	}
	for batch := range slices.Chunk(created, batchNames) {
		if !remove(batch) {
			return
		}
	}
	ctx, cancel := context.WithTimeout(r.rs.ctx, linger)
	defer cancel()
	if index.Read(ctx, r.checkStaging) == nil {
		remove([]removal{{parent: r.top.parent.ino, name: r.staging, typ: r.top.old.Type()}})
	}
}
