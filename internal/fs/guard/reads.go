package guard

import (
	"bytes"
	"encoding/binary"

	"dfs/internal/fs/contents"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/retention"
	"dfs/namespace"
	"dfs/namespace/retain"
	"dfs/shards/gateway"
	"dfs/shards/group"
)

// A class says which rows of a table a confined client may read. Other clients may read all rows of
// a table that is not private.
type class byte

const (
	private     class = iota
	shared            // all rows
	pointwise         // rows whose keys it knows
	perInode          // those of reachable inodes
	perSnapshot       // those of reachable directories, and of the whole filesystem
	perLink           // those in reachable directories
	perLock           // those of the files that it may lock
	perQuota          // those of the quotas that apply to its tree
	perHolder         // its own pins, waiver time, namespace.Holding and namespace.Sharing
)

// The tables by the first byte of their keys; see packages namespace and contents.
var (
	namespaceTables = [256]class{
		'i': perInode, 'd': perInode, 'x': perInode, 'v': perInode, 'l': perLink, 'y': perLock, 'q': perQuota,
		'n': perHolder, 'G': perHolder, 'M': perHolder, 'I': perHolder, 'J': pointwise, 'H': pointwise,
		'u': pointwise, 'e': pointwise, 'f': pointwise, 'p': perSnapshot,
		'b': shared, 'g': shared, 'h': shared, 'k': shared, 'm': shared, 'o': shared, 'r': shared,
		's': shared, 't': shared,
	}
	dataTables = [256]class{'a': perInode, 'c': perInode, 'e': perInode, 'q': perQuota, 'L': shared, 's': shared}
)

func classOf(sub ids.Subgroup, key []byte) class {
	switch {
	case len(key) == 0, sub == ids.Namespace && retain.IsScopeStepKey(key):
		return private
	case sub == ids.Namespace:
		return namespaceTables[key[0]]
	}
	return dataTables[key[0]]
}

// numberedPrefix is the length of a table's byte followed by an inode number or a quota.
const numberedPrefix = 9

// keyNumber returns the inode number or the quota in a key, or 0 if it is too short.
func keyNumber(key []byte) uint64 {
	if len(key) < numberedPrefix {
		return 0
	}
	return binary.BigEndian.Uint64(key[1:])
}

// staysWithin reports whether all keys that q reads share their first n bytes.
func staysWithin(q gateway.Request, n int) bool {
	if len(q.Key) < n {
		return false
	}
	if q.Access == gateway.AccessGet || q.Access == gateway.AccessHistory {
		return true
	}
	next := bytes.Clone(q.Key[:n])
	for next[len(next)-1] == 0xff { // the first byte is a letter
		next = next[:len(next)-1]
	}
	next[len(next)-1]++
	next = append(next, make([]byte, n-len(next))...) // no key is shorter than n
	return bytes.Compare(q.Key, q.End) < 0 && bytes.Compare(q.End, next) <= 0
}

type rowFilter = func(group.Row) (bool, error)

// read checks a read of rows (GD5).
func (c *check) read(q gateway.Request) (rowFilter, error) {
	class := classOf(q.Sub, q.Key)
	number := keyNumber(q.Key)
	switch {
	case class == private || !staysWithin(q, 1):
		return nil, errForbidden
	case !c.confined || class == shared:
		return nil, nil
	case class == perInode && staysWithin(q, numberedPrefix):
		return c.readInode(q, ids.Ino(number))
	case class == perSnapshot:
		return c.readSnapshots(q)
	case class == perLink:
		return c.readLinks(q, ids.Ino(number))
	case q.Access != gateway.AccessGet:
	case class == pointwise:
		return nil, nil
	case class == perHolder:
		holder, _ := retain.PinHolder(q.Key)
		if holder == c.cfg.Client || bytes.Equal(q.Key, namespace.HoldingKey(c.cfg.Client)) ||
			bytes.Equal(q.Key, namespace.SharingKey(c.cfg.Client)) || bytes.Equal(q.Key, namespace.WaiverKey(c.cfg.Client)) {
			return nil, nil
		}
	case class == perLock:
		return nil, c.requireLockable(ids.Ino(number))
	case class == perQuota:
		return nil, c.requireQuota(ids.Quota(number))
	}
	return nil, errForbidden
}

// readInode checks a read of an inode's rows by a confined client.
func (c *check) readInode(q gateway.Request, ino ids.Ino) (rowFilter, error) {
	if c.isLastPermission(q, ino) {
		return nil, nil
	}
	if q.Access == gateway.AccessGet || q.Access == gateway.AccessScan {
		return nil, c.requireAt(ino, q.At)
	}
	if err := c.require(ino); err == nil || !c.fresh {
		return nil, err
	}
	retained := c.retainedFor(ino)
	return func(row group.Row) (bool, error) {
		if q.Access == gateway.AccessHistoryKeys {
			row.Since = c.firstVersion(q.Sub, row.Key)
		}
		err := c.requirePast(ino, retained.First(row.Since))
		if errs.KindOf(err) == errs.Stale && c.steps > 0 {
			return false, nil
		}
		return err == nil, err
	}, nil
}

// retainedFor returns the timestamps at which a confined client may have reached an inode: those that are
// retained everywhere, and those of the snapshots of its directories that contain the inode.
func (c *check) retainedFor(ino ids.Ino) retention.Retained {
	_, retained := retain.Retained(c.now.names)
	var snapshots []hlc.Timestamp
	for _, h := range retain.Holds(c.now.names) {
		// The walk to the root comes last, or the deep directories of others could use up maxSteps.
		if h.At < retained.From && retain.RulesOf(c.now.names).InSnapshot(h, ino) && c.now.contains(h.Dir) {
			snapshots = append(snapshots, h.At)
		}
	}
	return retained.With(snapshots...)
}

// readSnapshots checks a read of snapshots by a confined client. It sees those of the whole filesystem, and
// those of the directories that it reaches.
func (c *check) readSnapshots(q gateway.Request) (rowFilter, error) {
	visible := func(key []byte) error {
		if dir := ids.Ino(keyNumber(key)); dir != ids.RootIno {
			return c.require(dir)
		}
		return nil
	}
	switch {
	case staysWithin(q, numberedPrefix):
		return nil, visible(q.Key)
	case q.Access != gateway.AccessScan || len(q.End) != 1: // as in readLinks, the client may not choose the bounds
		return nil, errForbidden
	case !c.fresh, len(q.Key) > 1 && visible(q.Key) != nil:
		return nil, errUnreachable
	}
	return func(row group.Row) (bool, error) { return visible(row.Key) == nil, nil }, nil
}

// readLinks checks a read of an inode's links by a confined client. It may see a link if it may list
// the directory, so a file with hard links on both sides shows only those inside.
func (c *check) readLinks(q gateway.Request, ino ids.Ino) (rowFilter, error) {
	listable := func(key []byte) error { return c.requireAt(namespace.Owner(key), q.At) }
	if q.Access == gateway.AccessGet && namespace.IsLinkKey(q.Key) {
		return nil, listable(q.Key)
	}
	// Hidden rows count towards the size of a page. If the client could choose the bounds of a scan, it
	// would learn whether a hidden name is between them, and so find the name by bisection.
	from, to := namespace.LinkRange(ino)
	resumes := namespace.IsLinkKey(q.Key)
	if q.Access != gateway.AccessScan || !bytes.Equal(q.End, to) || !resumes && !bytes.Equal(q.Key, from) {
		return nil, errForbidden
	}
	if !c.fresh { // the filter's decisions are final
		return nil, errUnreachable
	}
	err := c.requireAt(ino, q.At)
	if err == nil && resumes {
		err = listable(q.Key)
	}
	return func(row group.Row) (bool, error) {
		err := listable(row.Key)
		if errs.KindOf(err) == errs.Stale && c.steps > 0 {
			return false, nil
		}
		return err == nil, err
	}, err
}

// isLastPermission reports whether q reads the owner, mode or ACL of a deleted inode whose history
// the client has read. The mount guards that history with them, even if they are from a discarded
// timestamp.
func (c *check) isLastPermission(q gateway.Request, ino ids.Ino) bool {
	if q.Sub != ids.Namespace || c.until.get(ino) == 0 {
		return false
	}
	inode := q.Access == gateway.AccessHistory && namespace.IsInodeKey(q.Key)
	acl := q.Access == gateway.AccessGet && bytes.Equal(q.Key, namespace.XattrKey(ino, namespace.ACLAccess))
	if !inode && !acl {
		return false
	}
	_, err := namespace.Stat(c.now.names, ino)
	return err != nil
}

// firstVersion returns the timestamp of the oldest version of a key, or hlc.Latest.
func (c *check) firstVersion(sub ids.Subgroup, key []byte) hlc.Timestamp {
	first := hlc.Latest
	c.cfg.State.History(c.ctx, sub, key, func(since hlc.Timestamp, _ []byte, _ bool) bool {
		first = since
		return c.step()
	})
	return first
}

// requireQuota fails unless a quota applies to the client's root, or is that of a directory below it. A remnant
// goes with the quota around it.
func (c *check) requireQuota(id ids.Quota) error {
	quota, exists := namespace.GetQuota(c.now.names, id)
	if quota.Remnant {
		return c.requireQuota(quota.Outer)
	}
	root, _ := namespace.Stat(c.now.names, c.cfg.Root)
	if root.Quota == id || namespace.Encloses(c.now.names, id, root.Quota) || exists && c.now.contains(quota.Dir) {
		return nil
	}
	return errUnreachable
}

// query checks a read of file contents.
func (c *check) query(q gateway.Request) error {
	request, err := contents.DecodeRequest(q.Key)
	if err != nil {
		return err
	}
	if request.Kind != contents.ForChunks && q.Sub != ids.ShardOf(request.Ino, c.cfg.Shards) {
		return errWrongShard
	}
	return c.requireAt(request.Ino, q.At)
}
