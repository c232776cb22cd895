package namespace

import (
	"math"
	"strings"

	"dfs/internal/index"
	"dfs/internal/leaf/dataformat"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace/internal/table"
	"dfs/namespace/retain"
)

// Apply executes an encoded operation at timestamp now, by the rules of format f. It returns the encoded
// result, which the Decode functions parse. It is deterministic (T1). On any kind other than errs.OK, the
// state is unchanged (T5) and the result is nil, except after errs.Leased; see DecodeConflicts.
func Apply(f dataformat.Format, w index.Writer, now hlc.Timestamp, op []byte) (errs.Kind, []byte) {
	c := newChange(f, w, int64(now))
	kind, result := c.run(op)
	var conflicts []Claim
	// An exclusive lease holds up even an operation that has failed; see delegated. A shared lease
	// holds up only a success, because a failure changes nothing that a holder has cached.
	if MayBeLeased(op) {
		conflicts = c.delegated(op)
	}
	if conflicts == nil && kind == errs.OK && TakesAuthor(op) {
		conflicts = c.leased()
	}
	if conflicts != nil {
		// Any number of nested quotas may be near their limits, and the conflicts must fit into one
		// Intend. The mount learns of the remaining conflicts when it repeats the operation.
		return errs.Leased, appendClaims(nil, conflicts[:min(len(conflicts), maxIntendClaims)])
	} else if kind != errs.OK {
		return kind, nil
	}
	c.commit(w)
	return errs.OK, result
}

// run executes an encoded operation and buffers its writes.
func (c *change) run(op []byte) (errs.Kind, []byte) {
	o, author, err := decode(op)
	if err != nil {
		return errs.Invalid, nil
	}
	c.author = author
	return c.runDecoded(o, op)
}

func (c *change) runDecoded(o Op, op []byte) (errs.Kind, []byte) {
	kind, result := c.dispatch(o)
	if kind == errs.OK {
		kind = c.meter(op)
	}
	return kind, result
}

func (c *change) inodeResult(n *loadedInode) (errs.Kind, []byte) {
	return errs.OK, InodeResult{Ino: n.ino, Inode: n.Inode}.encode()
}

func (o Init) apply(c *change) (errs.Kind, []byte) {
	if root := c.inode(ids.RootIno); root != nil {
		return c.inodeResult(root)
	}
	root := c.add(Inode{
		Mode: Directory.Mode() | 0o755, UID: o.UID, GID: o.GID, Nlink: 2, Parent: ids.RootIno,
	})
	return c.inodeResult(root)
}

// check performs the validation that does not depend on the state.
func (o Create) check() errs.Kind {
	t := Type(o.Mode & ModeType >> typeShift)
	switch {
	case !t.valid() || o.Mode&^(ModeType|ModePerm) != 0:
		return errs.Invalid
	case t != Symlink && o.Target != "":
		return errs.Invalid
	case t == Symlink && o.Target == "":
		return errs.NotFound // POSIX requires ENOENT for an empty path
	case len(o.Target) > MaxTarget:
		return errs.NameTooLong
	case strings.IndexByte(o.Target, 0) >= 0:
		return errs.Invalid
	}
	return table.CheckName(o.Name)
}

func (o Create) apply(c *change) (errs.Kind, []byte) {
	if kind := o.check(); kind != errs.OK {
		return kind, nil
	}
	dir, kind := c.dir(o.Parent)
	if kind != errs.OK {
		return kind, nil
	}
	if ino, t, taken := c.entry(o.Parent, o.Name); taken {
		return o.existing(c, ino, t)
	}
	if c.atFileLimit(dir) {
		return errs.OverQuota, nil
	}
	inode := Inode{Mode: o.Mode, UID: o.UID, GID: o.GID, Nlink: 1, Target: o.Target}
	switch inode.Type() {
	case Directory:
		if dir.Nlink == math.MaxUint32 {
			return errs.TooManyLinks, nil
		}
		inode.Nlink = 2
		inode.Parent = dir.ino
		dir.Nlink++
	case CharDev, BlockDev:
		inode.Rdev = o.Rdev
	case Regular:
		c.skipInodes(o.Shards)
	}
	n := c.inherit(dir, inode, o.Umask)
	c.link(dir, o.Name, n)
	result := CreateResult{Ino: n.ino, Inode: n.Inode}
	if o.Sharer != 0 && n.Type() == Regular && c.called == 0 {
		creator := Holder{Node: c.author.Node, Incarnation: o.Sharer}
		result.Rights, result.Seq = c.grantToCreator(creator, FileRef{Home: n.Home, Ino: n.ino})
	}
	return errs.OK, result.encode()
}

// existing returns the outcome of a Create whose name already exists.
func (o Create) existing(c *change, ino ids.Ino, t Type) (errs.Kind, []byte) {
	switch wanted := Type(o.Mode >> typeShift); {
	case o.Exclusive || wanted != Regular:
		return errs.Exists, nil
	case t == Directory:
		return errs.IsDirectory, nil
	case t != Regular:
		return errs.Exists, nil
	}
	return errs.OK, CreateResult{Ino: ino, Inode: c.mustInode(ino).Inode, Existed: true}.encode()
}

func (o Tmpfile) apply(c *change) (errs.Kind, []byte) {
	if o.Mode&ModeType != 0 && o.Mode&ModeType != Regular.Mode() || o.Mode&^(ModeType|ModePerm) != 0 {
		return errs.Invalid, nil
	}
	dir, kind := c.dir(o.Parent)
	if kind != errs.OK {
		return kind, nil
	}
	c.skipInodes(o.Shards)
	n := c.inherit(dir, Inode{
		Mode: o.Mode | Regular.Mode(), UID: o.UID, GID: o.GID, Linkable: o.Linkable,
	}, o.Umask)
	c.orphan(n.ino, dir.ino)
	return errs.OK, CreateResult{Ino: n.ino, Inode: n.Inode}.encode()
}

// inherit allocates an inode that is being created in dir. The inode inherits dir's quota, the
// group and setgid bit of a setgid directory (the BSD rule), and the default ACL, which overrides
// the umask.
func (c *change) inherit(dir *loadedInode, inode Inode, umask uint32) *loadedInode {
	inode.Quota = c.quotaOf(dir).quotaID()
	if !inode.IsDir() {
		inode.Home = dir.ino
	}
	if dir.Mode&ModeSetgid != 0 {
		inode.GID = dir.GID
		if inode.IsDir() {
			inode.Mode |= ModeSetgid
		}
	}
	if inode.Type() == Symlink {
		inode.Mode |= 0o777
		return c.add(inode)
	}
	defaultACL, ok := c.acl(dir, ACLDefault)
	if !ok {
		inode.Mode &^= umask & ModePerm
		return c.add(inode)
	}
	access, minimal := defaultACL.create(&inode.Mode)
	n := c.add(inode)
	if !minimal {
		c.setXattr(n, ACLAccess, access.encode(), false)
	}
	if n.IsDir() {
		c.setXattr(n, ACLDefault, defaultACL.encode(), false)
	}
	return n
}

// link adds an entry for n.
func (c *change) link(dir *loadedInode, name string, n *loadedInode) {
	c.putEntry(dir, name, n)
	dir.Entries++
	c.touchDir(dir)
}

// unlink removes dir's entry for n, and reports whether n became an orphan.
func (c *change) unlink(dir *loadedInode, name string, n *loadedInode) (orphan bool) {
	c.deleteEntry(dir, name, n)
	dir.Entries--
	c.touchDir(dir)
	return c.dropLink(dir, n)
}

// dropLink updates link counts and quotas after n has lost an entry in dir, and reports whether n
// became an orphan.
func (c *change) dropLink(dir, n *loadedInode) (orphan bool) {
	c.touch(n)
	if n.IsDir() {
		n.Nlink = 0
		dir.Nlink--
		retain.ForgetSnapshots(tx{c}, n.ino) // n has no snapshots (T9), but may have a record of earlier ones
	} else {
		n.Nlink--
	}
	if n.Nlink > 0 {
		return false
	}
	c.orphan(n.ino, dir.ino)
	if own := c.ownQuota(n); own != nil {
		c.dissolve(own)
	}
	c.account(n.Quota).addFiles(-1)
	return true
}

func (o Link) apply(c *change) (errs.Kind, []byte) {
	if kind := table.CheckName(o.Name); kind != errs.OK {
		return kind, nil
	}
	dir, kind := c.dir(o.Parent)
	if kind != errs.OK {
		return kind, nil
	}
	n := c.inode(o.Ino)
	switch {
	case n == nil:
		return errs.NotFound, nil
	case n.IsDir(), n.protected():
		return errs.NotPermitted, nil
	case n.Nlink == 0 && !n.Linkable:
		return errs.NotFound, nil // lost a race with the last unlink
	case n.Nlink >= MaxLinks:
		return errs.TooManyLinks, nil
	}
	if _, _, taken := c.entry(o.Parent, o.Name); taken {
		return errs.Exists, nil
	}
	if !c.withinQuotaTree(n, nil, dir) {
		return errs.CrossDevice, nil
	}
	if n.Nlink == 0 {
		if c.atFileLimit(dir) {
			return errs.OverQuota, nil
		}
		c.delete(orphanKey(n.ino))
		c.account(n.Quota).addFiles(1)
	}
	n.Nlink++
	n.Linkable = false
	n.Relinked = true
	c.touch(n)
	c.link(dir, o.Name, n)
	return c.inodeResult(n)
}

// loadForRemoval loads a directory and the inode of one of its entries, and checks that the entry
// may be removed.
func (c *change) loadForRemoval(parent ids.Ino, name string) (dir, n *loadedInode, kind errs.Kind) {
	if kind := table.CheckName(name); kind != errs.OK {
		return nil, nil, kind
	}
	dir, kind = c.dir(parent)
	if kind != errs.OK {
		return nil, nil, kind
	}
	ino, _, ok := c.entry(parent, name)
	if !ok {
		return nil, nil, errs.NotFound
	}
	n = c.mustInode(ino)
	if dir.Flags&AppendOnly != 0 || n.protected() {
		return nil, nil, errs.NotPermitted
	}
	return dir, n, errs.OK
}

func (o Unlink) apply(c *change) (errs.Kind, []byte) {
	dir, n, kind := c.loadForRemoval(o.Parent, o.Name)
	switch {
	case kind != errs.OK:
		return kind, nil
	case n.IsDir():
		return errs.IsDirectory, nil
	}
	orphan := c.unlink(dir, o.Name, n)
	return errs.OK, UnlinkResult{Ino: n.ino, Type: n.Type(), Orphan: orphan}.encode()
}

func (o Rmdir) apply(c *change) (errs.Kind, []byte) {
	dir, n, kind := c.loadForRemoval(o.Parent, o.Name)
	switch {
	case kind != errs.OK:
		return kind, nil
	case !n.IsDir():
		return errs.NotDirectory, nil
	// Snapshots count like entries. They are found through their directory, and must not lose it
	// (T9).
	case n.Entries > 0 || retain.HasSnapshots(c.r, n.ino):
		return errs.NotEmpty, nil
	}
	orphan := c.unlink(dir, o.Name, n)
	return errs.OK, UnlinkResult{Ino: n.ino, Type: Directory, Orphan: orphan}.encode()
}
