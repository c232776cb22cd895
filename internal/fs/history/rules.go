package history

import (
	"slices"
	"sync"
	"sync/atomic"

	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
	"dfs/namespace/retain"
)

// rule is one permission check that a caller must pass to read history.
type rule struct {
	perm namespace.Permission
	want namespace.Right
	// deleted exempts the owner, which can no longer use chmod(2) to regain the right.
	deleted bool
}

// rules is an immutable set. It omits the checks that every user passes, so it is usually empty.
type rules []rule

func (rs rules) with(r rule) rules {
	if r.perm.AllowsAll(r.want) || slices.Contains(rs, r) {
		return rs
	}
	return append(slices.Clip(rs), r)
}

// ruleTable derives the rules for historical inodes (HI2). They cover the permissions at the
// timestamp and the latest permissions, of the inode and of all its ancestors. Rules do not depend
// on the caller, and are cached until the namespace changes.
type ruleTable struct {
	store   Store
	root    ids.Ino       // Config.Root
	changes atomic.Uint64 // counts applied namespace operations

	mu    sync.Mutex
	cache map[searchKey]searchRules
}

// searchKey is a directory at a timestamp.
type searchKey struct {
	dir ids.Ino
	at  hlc.Timestamp
	// checked and checkedAbove mean that the walk of the caller's path has checked the historical permissions
	// of the directory, and those of its ancestors.
	checked, checkedAbove bool
}

// searchRules are the rules for looking up names in a directory.
type searchRules struct {
	rules
	dir       ids.Ino
	successor ids.Ino // dir or, if that was deleted, the last directory at its path
	sticky    bool
	changes   uint64
	basis     []namespace.Claim // the leases under which the rules cannot change unnoticed
}

const (
	maxCachedRules = 1 << 14
	// MaxDepth ends walks through rows of expired timestamps, which need not form a tree.
	MaxDepth = 1 << 14
)

// cached returns the result of search, if that is known.
func (t *ruleTable) cached(key searchKey) (_ searchRules, ok bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	s, ok := t.cache[key]
	return s, ok && s.changes == t.changes.Load()
}

// search returns the rules for a directory. then is the namespace at key.at.
func (t *ruleTable) search(ctx index.Scope, then index.Reader, key searchKey, depth int) (searchRules, error) {
	changes := t.changes.Load()
	s, ok := t.cached(key)
	if ok {
		return s, nil
	}
	inode, err := namespace.Stat(then, key.dir)
	if err != nil || depth > MaxDepth {
		return s, retain.ErrNotRetained(key.at)
	}
	var parent searchRules
	if key.dir != t.root {
		if key.dir == ids.RootIno {
			return s, namespace.ErrOutsideRoot
		}
		up := searchKey{inode.Parent, key.at, key.checkedAbove, key.checkedAbove}
		if parent, err = t.search(ctx, then, up, depth+1); err != nil {
			return s, err
		}
	}
	s = searchRules{dir: key.dir, sticky: inode.Mode&namespace.ModeSticky != 0, changes: changes}
	seen := &basisScope{Scope: ctx, claims: slices.Clip(parent.basis)}
	s.rules, s.successor, err = t.use(seen, then, parent, inodeUse{
		ino: key.dir, want: namespace.MayExecute, checked: key.checked,
	})
	s.basis = seen.claims
	if err := index.Outcome(ctx, err); err != nil { // after a failed read, rules may be missing
		return s, err
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.cache == nil || len(t.cache) >= maxCachedRules {
		t.cache = map[searchKey]searchRules{}
	}
	t.cache[key] = s
	return s, nil
}

// A basisScope collects the claims on the live inodes that latest reads. Those include every live directory whose
// entries the rules depend on.
type basisScope struct {
	index.Scope
	claims []namespace.Claim
}

// inodeUse is the exercise of a right on a historical inode.
type inodeUse struct {
	ino     ids.Ino
	name    string // in its parent; not needed for a directory
	want    namespace.Right
	checked bool // the kernel checks the historical permission
}

// use returns the rules for u, including those of its parent, and the last inode at its path.
func (t *ruleTable) use(
	ctx index.Scope, then index.Reader, parent searchRules, u inodeUse,
) (_ rules, successor ids.Ino, _ error) {
	old, err := namespace.Stat(then, u.ino)
	if err != nil {
		return nil, 0, errs.Stale
	}
	rs := parent.rules
	perm := namespace.PermissionOf(then, u.ino, &old)
	if !u.checked {
		rs = rs.with(rule{perm: perm, want: u.want})
	}
	require := func(cur latestInode) {
		if cur.found && cur.IsDir() == old.IsDir() && cur.perm != perm {
			rs = rs.with(cur.rule(u.want))
		}
	}
	cur := t.latest(ctx, u.ino)
	require(cur)
	if u.ino == t.root {
		return rs, u.ino, nil
	}
	if cur.Parent != old.Parent {
		rs = t.withAncestors(ctx, rs, cur.Parent)
	}
	if old.IsDir() {
		if !cur.deleted {
			return rs, u.ino, nil
		}
		u.name = namespace.DirName(then, old.Parent, u.ino)
	}
	// Editors and git replace inodes, so the permissions of the replacement count too.
	successor = u.ino
	for _, dir := range slices.Compact([]ids.Ino{parent.dir, parent.successor}) {
		for _, ino := range slices.Backward(t.replacements(ctx, dir, u.name, u.ino)) {
			next := t.latest(ctx, ino)
			if parent.sticky && next.UID != old.UID && next.UID != 0 {
				continue // another user's file, which merely reuses the name
			}
			successor = ino
			require(next)
			if next.Parent != dir {
				rs = t.withAncestors(ctx, rs, next.Parent)
			}
		}
	}
	return rs, successor, nil
}

// withAncestors adds the latest search permission of dir and of the directories above it.
func (t *ruleTable) withAncestors(ctx index.Scope, rs rules, dir ids.Ino) rules {
	for range MaxDepth {
		cur := t.latest(ctx, dir)
		if !cur.found || dir == t.root || dir == ids.RootIno { // every set has the root's rules already
			break
		}
		rs = rs.with(cur.rule(namespace.MayExecute))
		dir = cur.Parent
	}
	return rs
}

// latestInode is the current state of an inode, or its last state if it was deleted.
type latestInode struct {
	namespace.Inode
	perm           namespace.Permission
	found, deleted bool
}

func (cur *latestInode) rule(want namespace.Right) rule { return rule{cur.perm, want, cur.deleted} }

func (t *ruleTable) latest(ctx index.Scope, ino ids.Ino) latestInode {
	r := t.store.Applied(ctx, ids.Namespace)
	inode, err := namespace.Stat(r, ino)
	deleted := err != nil || inode.Nlink == 0
	if s, ok := ctx.(*basisScope); ok && err == nil {
		s.claims = append(s.claims, namespace.ClaimFor(ino, &inode, namespace.Listing))
	}
	if err != nil {
		key := namespace.InodeKey(ino)
		t.store.History(ctx, ids.Namespace, key, func(since hlc.Timestamp, value []byte, tombstone bool) bool {
			if !tombstone {
				r = t.store.Before(ctx, ids.Namespace, since+1)
				inode, err = namespace.DecodeInode(value)
			}
			return tombstone
		})
	}
	return latestInode{inode, namespace.PermissionOf(r, ino, &inode), err == nil, deleted}
}

// replacements returns, newest first, the inodes that had a name after old and were not replaced in
// turn: the last one, and those that still exist under another name.
func (t *ruleTable) replacements(ctx index.Scope, dir ids.Ino, name string, old ids.Ino) (all []ids.Ino) {
	now := t.store.Applied(ctx, ids.Namespace)
	if ino, _, _ := namespace.Lookup(now, dir, name); ino == old {
		return nil
	}
	key := namespace.DirentKey(dir, name)
	t.store.History(ctx, ids.Namespace, key, func(_ hlc.Timestamp, value []byte, tombstone bool) bool {
		ino, _, _ := namespace.DecodeDirent(value)
		if !tombstone && ino != old {
			if inode, _ := namespace.Stat(now, ino); len(all) == 0 || inode.Nlink > 0 {
				all = append(all, ino)
			}
		}
		return ino != old
	})
	return all
}
