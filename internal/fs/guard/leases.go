package guard

import (
	"cmp"
	"slices"
	"time"

	"dfs/internal/fs/contents"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
	"dfs/shards/gateway"
)

// requireHolder fails unless a holder of leases is this mount of the client.
func (c *check) requireHolder(h namespace.Holder) error {
	if h != c.holder() {
		return errForbidden
	}
	return nil
}

func (g *Guard) holder() namespace.Holder {
	return namespace.Holder{Node: g.cfg.Client, Incarnation: g.cfg.Incarnation}
}

// lease checks a Lease, and returns its replacement. A confined client can delay only the writers of its own tree (GD8).
func (c *check) lease(op namespace.Lease) (_ []byte, err error) {
	if c.cfg.NoLeases || op.Holder != c.holder() {
		return nil, errForbidden
	}
	op.Claims, err = keepReachable(c, op.Claims, func(claim namespace.Claim) ids.Ino { return claim.Dir })
	return op.Encode(), err
}

// intend checks an Intend, and returns its replacement.
func (c *check) intend(op namespace.Intend) ([]byte, error) {
	if err := c.requireHolder(op.Holder); err != nil {
		return nil, err
	}
	for _, claim := range op.Claims {
		if c.cfg.ReadOnly && claim.Parts&namespace.AllParts != 0 { // GD3; a reader recalls only exclusive leases
			return nil, errReadOnly
		}
		if !c.now.reaches(claim.Dir) && !c.reachesFileOf(claim) && !c.isOwnQuota(claim) {
			return nil, errUnreachable
		}
	}
	for i, b := range op.Waited {
		op.Waited[i].Overdue = c.mayRevoke(b)
	}
	return op.Encode(), nil
}

// reachesFileOf reports whether a claim is for a file that the client can reach, and whose home it names.
func (c *check) reachesFileOf(claim namespace.Claim) bool {
	inode, err := namespace.Stat(c.now.names, claim.For)
	return err == nil && inode.Home == claim.Dir && claim.Parts&(namespace.Paths|namespace.ExclusiveBelow) == 0 &&
		c.now.reaches(claim.For)
}

// isOwnQuota reports whether a claim is for the exclusive leases under a quota of the client's root.
func (c *check) isOwnQuota(claim namespace.Claim) bool {
	root, _ := namespace.Stat(c.now.names, c.cfg.Root)
	for _, quota := range namespace.Enclosing(c.now.names, root.Quota) {
		if claim.Dir == quota.Dir {
			return claim.Parts == namespace.ExclusiveBelow
		}
	}
	return false
}

// acquire checks an Acquire, and returns its replacement. The namespace grants nothing outside of the root, and ends the
// leases on a tree before that moves (GD9).
func (c *check) acquire(op namespace.Acquire) ([]byte, error) {
	if !c.cfg.WriteBack || op.Holder != c.holder() {
		return nil, errForbidden
	}
	if c.cfg.GroupDown() { // the client could keep the leases by saying that its queue waits for that group
		return nil, errs.New(errs.Busy, "clients get no exclusive leases while a group is down")
	}
	op.Root = c.cfg.Root
	return op.Encode(), nil
}

func (c *check) delegation() namespace.Delegation {
	return namespace.GetDelegation(c.cfg.State.Applied(c.ctx, ids.Namespace), c.cfg.Client) // it is unversioned
}

// batch keeps a Batch out of the log unless the client has a delegation, and returns its replacement or nil. The
// namespace checks the steps against the delegation.
func (c *check) batch(op namespace.Batch) ([]byte, error) {
	if err := c.requireHolder(op.Holder); err != nil {
		return nil, err
	}
	if !c.delegation().IsActive() {
		return nil, errs.New(errs.Stale, "the client has no exclusive lease")
	}
	earliest := c.cfg.Now().Add(-namespace.MaxCallAge).UnixNano()
	if !slices.ContainsFunc(op.Steps, func(s namespace.Step) bool { return s.Called < earliest }) {
		return nil, nil
	}
	for i := range op.Steps {
		op.Steps[i].Called = max(op.Steps[i].Called, earliest)
	}
	return op.Encode(), nil
}

// fill checks the contents of a file that has no inode yet (GD9).
func (c *check) fill(q gateway.Request, op contents.Fill) error {
	d := c.delegation()
	switch {
	case q.Sub != ids.ShardOf(op.Ino, c.cfg.Shards):
		return errWrongShard
	case q.Size == 0 && op.Set == 0 && !d.Ranges.Contains(op.Ino) && op.Quota == d.Quota: // an empty file gets its record late
		inode, err := c.file(q.Sub, op.Ino)
		if err == nil && namespace.ExclusiveHolder(c.cfg.State.Applied(c.ctx, ids.Namespace), inode.Home) != c.cfg.Client {
			err = errs.New(errs.Stale, "the client has no exclusive lease on inode %d", op.Ino)
		}
		return err
	case !d.IsActive() || !d.Ranges.Contains(op.Ino) || op.Quota != d.Quota:
		return errs.New(errs.Stale, "the client has not reserved inode %d", op.Ino)
	}
	return c.checkBytes(q, op, d.Quota)
}

// mayRevoke reports whether the client wants to revoke a lease, and its holder has had its time. A revocation costs a
// draining holder its queue, so that time starts again if a group stalls.
func (c *check) mayRevoke(b namespace.Blocker) bool {
	recall := namespace.Blocker{Node: b.Node, At: b.At}
	if c.ageOfRecall(recall) < namespace.RevokeAfter || !b.Overdue {
		return false
	}
	now := hlc.FromTime(c.cfg.Now())
	if namespace.GetDelegates(c.now.names).IsDraining(b.Node, now) && c.stallExcuses(b.At) {
		c.recalls.put(recall, c.instant())
		return false
	}
	return true
}

// stallExcuses reports whether a stalled group excuses a draining holder that was recalled at a time.
func (c *check) stallExcuses(recalled hlc.Timestamp) bool {
	if time.Duration(hlc.FromTime(c.cfg.Now())-recalled) > namespace.MaxStall && !c.cfg.GroupDown() {
		return false
	}
	if c.groupStalls == nil { // one wait is enough for all blockers (GD7)
		ctx, cancel := c.cfg.Scheduler.WithTimeout(c.ctx, namespace.StallTime)
		defer cancel()
		c.groupStalls = new(len(c.cfg.Stalled(ctx)) > 0)
	}
	return *c.groupStalls
}

// ageOfRecall returns for how long the guard has known of a recall. It keeps that time itself, because a client that
// revoked a lease early would make its holder serve stale data (GD8).
func (c *check) ageOfRecall(b namespace.Blocker) time.Duration {
	if seen := c.recalls.get(b); seen.valid {
		return c.since(seen)
	}
	if c.steps > 0 {
		holding := namespace.GetHolding(c.now.names, b.Node)
		c.steps -= 1 + len(holding.Recalls)
		if holding.RecalledAt(b.At) {
			c.recalls.put(b, c.instant())
		}
	}
	return 0
}

// unleasedFile is like file, for one that the client changes. An honest client has recalled the leases on it.
func (c *check) unleasedFile(sub ids.Subgroup, ino ids.Ino) (namespace.Inode, error) {
	inode, err := c.file(sub, ino)
	newest := c.cfg.State.Applied(c.ctx, ids.Namespace) // leases are unversioned
	claim := namespace.ClaimFor(ino, &inode, namespace.Contents)
	self := c.cfg.Client
	if err == nil && (namespace.IsLeased(newest, claim, self) ||
		namespace.GetDelegates(newest).HasOther(self) && cmp.Or(namespace.ExclusiveHolder(newest, claim.Dir), self) != self) {
		err = errs.New(errs.Stale, "another mount has a lease on the file")
	}
	return inode, err
}
