package namespace

import (
	"iter"
	"slices"

	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
)

// Enclosing yields the quotas that apply to an inode whose Inode.Quota is id, innermost first. It yields no
// remnant, and ends early if a read fails.
func Enclosing(r index.Reader, id ids.Quota) iter.Seq2[ids.Quota, Quota] {
	return func(yield func(ids.Quota, Quota) bool) {
		// A mount's cached rows may be from different states, and their Outer fields may then form
		// a cycle.
		var seen []ids.Quota
		for at := id; !slices.Contains(seen, at); {
			q, ok := GetQuota(r, at)
			if !ok || !q.Remnant && !yield(at, q) {
				return
			}
			seen = append(seen, at)
			at = q.Outer
		}
	}
}

// Innermost returns the first quota of Enclosing, or 0.
func Innermost(r index.Reader, id ids.Quota) ids.Quota {
	for innermost := range Enclosing(r, id) {
		return innermost
	}
	return 0
}

// Encloses reports whether Enclosing yields outer for id.
func Encloses(r index.Reader, outer, id ids.Quota) bool {
	for at := range Enclosing(r, id) {
		if at == outer {
			return true
		}
	}
	return false
}

// QuotaTrees maps each quota to a list of that quota and of all its inner quotas and remnants, at
// any depth. The data shards count bytes by Inode.Quota, and do not know which quotas are nested.
// So the bytes of a quota are the sum over its list.
func QuotaTrees(r index.Reader) map[ids.Quota][]ids.Quota {
	var all []ids.Quota
	outer := map[ids.Quota]ids.Quota{}
	Quotas(r, func(id ids.Quota, q Quota) bool {
		all = append(all, id)
		outer[id] = q.Outer
		return true
	})
	trees := map[ids.Quota][]ids.Quota{}
	for _, id := range all {
		at := id
		for depth := 0; at != 0 && depth < len(all); depth++ { // cached rows may form a cycle; see Enclosing
			trees[at] = append(trees[at], id)
			at = outer[at]
		}
	}
	return trees
}

// Entered returns the quotas that would newly enclose the quota id, if its directory moved into a directory
// whose Inode.Quota is to.
func Entered(r index.Reader, id, to ids.Quota) (entered []ids.Quota) {
	for outer := range Enclosing(r, to) {
		if Encloses(r, outer, id) {
			break
		}
		entered = append(entered, outer)
	}
	return entered
}

// admitQuota checks whether n may move into the directory to, if n has a quota of its own. Each
// quota that would newly enclose n needs room for the whole tree of n. admitQuota checks the number
// of files. For the bytes, see RenameAdmitted.
func (c *change) admitQuota(n, to *loadedInode, flags RenameFlags) errs.Kind {
	own := c.ownQuota(n)
	if own == nil {
		return errs.OK
	}
	for a := c.quotaOf(to); !own.isWithin(a); a = a.outer {
		if flags&RenameAdmitted == 0 {
			return errs.CrossDevice
		}
		if a.Files > 0 && a.Used+own.Used > a.Files {
			return errs.OverQuota
		}
	}
	return errs.OK
}

// moveQuota records that n has moved into the directory to, if n has a quota of its own.
func (c *change) moveQuota(n, to *loadedInode) {
	if own := c.ownQuota(n); own != nil {
		own.nestIn(c.quotaOf(to))
	}
}

// isWithin reports whether a is outer, or is inside outer. A nil account stands for the whole
// filesystem.
func (a *account) isWithin(outer *account) bool {
	for ; a != outer; a = a.outer {
		if a == nil {
			return false
		}
	}
	return true
}

// nestIn makes outer, which may be nil, the nearest quota around a. The files and the metadata of a
// stop counting for the old outer quotas, and count for the new outer quotas.
func (a *account) nestIn(outer *account) {
	if outer == a.outer || outer == a {
		return
	}
	// Renames can reverse the nesting of two quotas before Inherit has recorded the first rename.
	// The records then still say that outer is inside a. Move that branch out of a first, or the
	// Outer fields would form a cycle.
	for b := outer; b != nil; b = b.outer {
		if b.outer == a {
			b.nestIn(a.outer)
			break
		}
	}
	files := int64(a.Used)
	metadata := int64(a.Metadata) + a.growth
	if a.outer != nil {
		a.outer.Inner--
		a.outer.addFiles(-files)
		a.outer.grow(-metadata)
	}
	if outer != nil {
		outer.Inner++
		outer.addFiles(files)
		outer.grow(metadata)
	}
	a.outer = outer
	a.Outer = outer.quotaID()
	a.changed = true
}

// inside returns the quotas that match, among those whose Outer was a before the operation.
func (c *change) inside(a *account, match func(*Quota) bool) (found []ids.Quota) {
	// A step must not scan; see batchRun. The empty result does no harm, because a step gets here
	// only in its preview, and is never queued. A step that removes a quota's directory would need
	// the leases on the directory and on its parent. Those two have different quotas, but all
	// directories of a delegation have the same quota.
	if a.Inner == 0 || c.called != 0 {
		return nil
	}
	Quotas(c.r, func(id ids.Quota, q Quota) bool {
		if q.Outer == a.id && match(&q) {
			found = append(found, id)
		}
		return true
	})
	return found
}

// dissolve turns a quota into a Remnant. Its inner quotas move to its outer quota.
func (c *change) dissolve(a *account) {
	for _, id := range c.inside(a, func(*Quota) bool { return true }) {
		c.account(id)
	}
	for _, inner := range c.accounts {
		if inner.outer == a {
			inner.nestIn(a.outer)
		}
	}
	a.Quota = Quota{Used: a.Used, Meter: Meter{Metadata: a.Metadata}, Outer: a.Outer, Remnant: true}
	a.changed = true
}

// dropUnusedRemnants deletes each loaded remnant that has no outer quota, or no inodes left. A
// remnant without inodes stays while its outer quota is Pending. The data shards may still charge
// bytes to the remnant, and without the record those bytes would not count for the outer quota.
func (c *change) dropUnusedRemnants() {
	for _, a := range c.accounts {
		if a.Remnant && (a.outer == nil || a.Metadata == 0 && !a.outer.Pending) {
			a.nestIn(nil)
			a.remove()
		}
	}
}
