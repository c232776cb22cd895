package groups

import (
	"context"
	"encoding/binary"
	"fmt"
	"math/rand/v2"
	"time"

	"dfs/internal/fs/fsstore"
	"dfs/internal/fs/lease"
	"dfs/internal/fs/vfs"
	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
)

// walkRun is the state of a run in which tenants walk paths through the real vfs.FileReader, as their
// kernels would. Meanwhile other tenants keep creating files in the same directories. The creations
// recall the leases on the Listings, so the walkers have only the leases on Paths and Permissions.
type walkRun struct {
	// change is the only kind of change in this run that Paths or Permissions is about. With several
	// kinds, the recall for one would hide that another has none.
	change accessChange
	states []walkedState // after each successful operation on the namespace, in the order of execution

	// These count the answers that a walker has given without the lease on the directory's Listing.
	subdirs, owners, acls, capabilities int
}

// A fact is one thing that a walk finds out about an inode.
type fact struct {
	ino   ids.Ino
	entry string // the name of a directory entry, whose value is an inode number
	xattr string // the name of an extended attribute
	// Without entry and xattr, the value is the result of describeAccess.
}

// A walkedState has the value of each fact at a timestamp. What does not exist has the value "".
type walkedState struct {
	at    hlc.Timestamp
	facts map[fact]string
}

// A walker is a tenant with the part of a mount that resolves paths.
type walker struct {
	*tenant
	reads *vfs.FileReader
}

// walkerStore is as much of a vfs.Store as a vfs.FileReader needs for the namespace.
type walkerStore struct {
	*fsstore.Store
	holder *lease.Holder
}

func (s walkerStore) Leases() vfs.Leases       { return s.holder }
func (s walkerStore) WriteBack() vfs.WriteBack { return nil }
func (s walkerStore) Rights() vfs.Rights       { return s.holder.Sharer() }

// wholeNamespace is the item whose floor is the latest change that any walker has completed.
var wholeNamespace = item{sub: ids.Namespace, ino: ids.RootIno}

// The names of the files in each directory. The first is seldom replaced.
const lastingFile, briefFile = "file", "temporary"

var (
	walkedDirs   = []string{"home", "work"}
	walkedXattrs = []string{namespace.ACLAccess, namespace.CapabilityXattr}
)

func newWalkScenario(seed uint64) *scenario {
	s := newLeaseScenario(seed)
	s.thins = false // a current read may take longer than retainedFor
	s.tenancy.walking = &walkRun{change: pick(s.rng, changeOwnerOrMode, changeACL, changeCapabilities, changeSubdirs)}
	return s
}

// start gives a new mount the programs that walk paths, and those that change the tree.
func (g *walkRun) start(t *tenant) {
	store := walkerStore{Store: &fsstore.Store{Router: t.m.router}, holder: t.holder}
	k := &walker{tenant: t, reads: vfs.NewFileReader(store, ids.RootIno, forever)}
	if t.m.id.IsClient() || t.s.rng.IntN(3) == 0 {
		t.repeat(20*time.Millisecond, func(w *worker) { k.walk(w) })
		t.repeat(100*time.Millisecond, k.keepOpen)
	}
	if !t.m.id.IsClient() || t.s.rng.IntN(3) == 0 {
		t.repeat(pick(t.s.rng, 100*time.Millisecond, 500*time.Millisecond), k.changeFiles)
		t.repeat(pick(t.s.rng, 500*time.Millisecond, 2*time.Second), k.changeAccess)
	}
}

// walk goes down from the root to a random directory, and looks up a file there. file is nil if there is none.
func (k *walker) walk(w *worker) (dir, file *vfs.File) {
	dir = &vfs.File{Ino: ids.RootIno}
	dir.NoteInode(&namespace.Inode{Mode: namespace.Directory.Mode()})
	for depth := pick(w.rng, 0, 0, 1, 2); ; depth-- {
		k.checkPermissions(w, dir)
		k.checkXattr(w, dir, namespace.ACLAccess)
		if depth == 0 {
			break
		}
		subdir := k.resolve(w, dir, pick(w.rng, walkedDirs...))
		if subdir == nil {
			break
		}
		dir = subdir
	}
	return dir, k.resolve(w, dir, pick(w.rng, lastingFile, lastingFile, briefFile))
}

// keepOpen opens a file and its directory, and uses them for a while. That takes no request, so it goes
// on while the mount hears nothing.
func (k *walker) keepOpen(w *worker) {
	dir, file := k.walk(w)
	for n := w.rng.IntN(50); n > 0 && file != nil; n-- {
		k.checkXattr(w, dir, namespace.ACLAccess)
		k.checkXattr(w, file, namespace.CapabilityXattr)
		w.sleep(20 * time.Millisecond)
	}
}

// lacksListing reports whether the mount has no lease that covers all of a directory.
func (k *walker) lacksListing(dir ids.Ino) bool {
	return k.holder.Remaining(namespace.Claim{Dir: dir, Parts: namespace.Listing}) == 0
}

// resolve answers a LOOKUP. It returns nil if the name does not exist.
func (k *walker) resolve(w *worker, dir *vfs.File, entry string) *vfs.File {
	ctx := index.NewScope(context.Background())
	want := k.floors[wholeNamespace]
	began := k.s.now()
	ino, inode, err := k.reads.ResolveName(ctx, dir.Ino, entry)
	w.check(ctx.ReadErr(), "a lookup")
	if err != nil && errs.KindOf(err) != errs.NotFound {
		w.check(err, "ResolveName")
	}
	if err != nil {
		k.checkFact(want, fact{ino: dir.Ino, entry: entry}, "")
		return nil
	}
	k.checkFact(want, fact{ino: dir.Ino, entry: entry}, fmt.Sprint(ino))
	k.checkFact(want, fact{ino: ino}, describeAccess(inode))
	if _, local := w.router.Locate(ids.Namespace); !local && k.s.now() == began && k.lacksListing(dir.Ino) {
		k.walking.subdirs++
	}
	file := &vfs.File{Ino: ino}
	file.NoteInode(&inode)
	return file
}

// checkPermissions answers the GETATTR of a permission check.
func (k *walker) checkPermissions(w *worker, dir *vfs.File) {
	ctx := index.NewScope(context.Background())
	want := k.floors[wholeNamespace]
	inode, ok := k.reads.DirPermissions(ctx, dir.LeaseDir(), dir.Ino, func() bool { return true })
	if ok {
		k.walking.owners++
	} else {
		r, err := k.reads.InodeState(ctx, dir)
		w.check(err, "InodeState")
		inode, _ = namespace.Stat(r, dir.Ino)
	}
	w.check(ctx.ReadErr(), "a permission check")
	k.checkFact(want, fact{ino: dir.Ino}, describeAccess(inode))
}

// checkXattr answers a GETXATTR, if the lease on Permissions allows that.
func (k *walker) checkXattr(w *worker, f *vfs.File, xattr string) {
	ctx := index.NewScope(context.Background())
	want := k.floors[wholeNamespace]
	r := k.reads.XattrState(ctx, f.LeaseDir(), f.Ino, xattr)
	if r == nil {
		return
	}
	if k.lacksListing(f.LeaseDir()) && xattr == namespace.ACLAccess {
		k.walking.acls++
	} else if k.lacksListing(f.LeaseDir()) {
		k.walking.capabilities++
	}
	var value []byte
	if inode, _ := namespace.Stat(r, f.Ino); inode.XattrBytes != 0 {
		value, _ = namespace.GetXattr(r, f.Ino, xattr)
	}
	w.check(ctx.ReadErr(), "a read of an extended attribute")
	k.checkFact(want, fact{ino: f.Ino, xattr: xattr}, string(value))
}

// checkFact fails unless a fact has had a value in some state that is at least as late as want.
func (k *walker) checkFact(want floor, f fact, value string) {
	if want.ctime == 0 || want.crashes != len(k.s.crashes) {
		return
	}
	for _, state := range k.walking.states {
		if state.at >= want.ctime && state.facts[f] == value {
			return
		}
	}
	fail("GS42: %s finds %q for %+v, which no state from %d on has", name(k.m.id), value, f, want.ctime)
}

// describeAccess returns the mode, the owner and the group of an inode, or "" for the zero Inode.
func describeAccess(inode namespace.Inode) string {
	if inode.Mode == 0 {
		return ""
	}
	return fmt.Sprintf("mode %o, owner %d, group %d", inode.Mode, inode.UID, inode.GID)
}

// record adds the state after a successful operation on the namespace.
func (g *walkRun) record(r index.Reader, at hlc.Timestamp) {
	facts := map[fact]string{}
	for ino, last := ids.RootIno, namespace.LastInode(r); ino <= last; ino++ {
		inode, err := namespace.Stat(r, ino)
		if err != nil {
			continue
		}
		facts[fact{ino: ino}] = describeAccess(inode)
		if inode.XattrBytes != 0 {
			for _, xattr := range walkedXattrs {
				value, _ := namespace.GetXattr(r, ino, xattr)
				facts[fact{ino: ino, xattr: xattr}] = string(value)
			}
		}
		if inode.IsDir() {
			namespace.List(r, ino, "", func(entry string, child ids.Ino, _ namespace.Type) bool {
				facts[fact{ino: ino, entry: entry}] = fmt.Sprint(child)
				return true
			})
		}
	}
	g.states = append(g.states, walkedState{at, facts})
}

// changeFiles changes the entries of a directory in a way that recalls neither Paths nor Permissions.
func (k *walker) changeFiles(w *worker) {
	found, _ := k.walk(w)
	dir := found.Ino
	create := func(entry string, mode uint32) namespace.Op {
		return namespace.Create{Parent: dir, Name: entry, Mode: mode, Exclusive: true}
	}
	op := pick[namespace.Op](w.rng,
		create(pick(w.rng, walkedDirs...), 0o40755),
		create(lastingFile, 0o100644),
		create(briefFile, 0o100644),
		namespace.Unlink{Parent: dir, Name: briefFile},
	)
	if w.rng.IntN(16) == 0 {
		op = namespace.Rename{OldParent: dir, OldName: briefFile, NewParent: dir, NewName: lastingFile}
	}
	k.apply(w, wholeNamespace, op.Encode(), nil, nil)
}

// changeAccess makes the run's kind of change in a random directory.
func (k *walker) changeAccess(w *worker) {
	dir, _ := k.walk(w)
	state := w.router.Applied(index.NewScope(context.Background()), ids.Namespace)
	k.apply(w, wholeNamespace, k.walking.change(w.rng, state, dir.Ino).Encode(), nil, nil)
}

// An accessChange returns an operation on a directory in a state, or on one of its entries.
type accessChange func(rng *rand.Rand, state index.Reader, dir ids.Ino) namespace.Op

func changeOwnerOrMode(rng *rand.Rand, _ index.Reader, dir ids.Ino) namespace.Op {
	return pick(rng,
		namespace.SetAttr{Ino: dir, Valid: namespace.AttrUID, UID: rng.Uint32N(1 << 16)},
		namespace.SetAttr{Ino: dir, Valid: namespace.AttrGID, GID: rng.Uint32N(1 << 16)},
		namespace.SetAttr{Ino: dir, Valid: namespace.AttrMode, Mode: 0o700 | rng.Uint32N(0o100)},
	)
}

func changeACL(rng *rand.Rand, state index.Reader, dir ids.Ino) namespace.Op {
	return toggleXattr(state, dir, namespace.ACLAccess, randomACL(rng))
}

func changeCapabilities(rng *rand.Rand, state index.Reader, dir ids.Ino) namespace.Op {
	file, _, _ := namespace.Lookup(state, dir, lastingFile)
	return toggleXattr(state, file, namespace.CapabilityXattr, binary.LittleEndian.AppendUint32(nil, rng.Uint32()))
}

func changeSubdirs(rng *rand.Rand, _ index.Reader, dir ids.Ino) namespace.Op {
	if rng.IntN(3) == 0 {
		return namespace.Rmdir{Parent: dir, Name: pick(rng, walkedDirs...)}
	}
	flags := pick(rng, 0, namespace.RenameExchange)
	return namespace.Rename{OldParent: dir, OldName: walkedDirs[0], NewParent: dir, NewName: walkedDirs[1], Flags: flags}
}

// toggleXattr returns the operation that removes an extended attribute if it exists, and otherwise sets it.
func toggleXattr(state index.Reader, ino ids.Ino, xattr string, value []byte) namespace.Op {
	if _, err := namespace.GetXattr(state, ino, xattr); err == nil {
		return namespace.RemoveXattr{Ino: ino, Name: xattr}
	}
	return namespace.SetXattr{Ino: ino, Name: xattr, Value: value}
}

// randomACL returns an access ACL for the mode 0755 that names one more user. The format is that of
// <linux/posix_acl_xattr.h>.
func randomACL(rng *rand.Rand) []byte {
	const version, noID = 2, 1<<32 - 1
	const owner, user, group, mask, other = 0x01, 0x02, 0x04, 0x10, 0x20
	acl := binary.LittleEndian.AppendUint32(nil, version)
	add := func(tag, permissions uint16, id uint32) {
		acl = binary.LittleEndian.AppendUint16(acl, tag)
		acl = binary.LittleEndian.AppendUint16(acl, permissions)
		acl = binary.LittleEndian.AppendUint32(acl, id)
	}
	add(owner, 7, noID)
	add(user, 5, rng.Uint32N(1<<16))
	add(group, 5, noID)
	add(mask, 5, noID)
	add(other, 5, noID)
	return acl
}
