package namespace

import (
	"cmp"
	"slices"
	"strings"

	"dfs/internal/index"
	"dfs/internal/leaf/codec"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
)

// Limits on the number of snapshots. Those of the root directory count only for the first. For the other
// directories, protected snapshots and the rest are counted separately, so that users cannot use up
// the snapshots of an administrator.
const (
	MaxSnapshots       = 1024 // of one directory
	MaxUserSnapshots   = 256  // taken by one user other than root
	MaxClientSnapshots = 1024 // taken by the clients that are confined to one directory, as whichever users
	MaxAllSnapshots    = 8192 // of all directories together
)

// MaxSnapshotPath is the most bytes in the path of a directory when its snapshot is taken. It bounds the
// size of the scope, which has a copy of the path.
const MaxSnapshotPath = 4096

// Snapshot retains the tree of a directory at the timestamp of the operation, under a name, until
// RemoveSnapshot. In this and the next two operations, a Dir of 0 is encoded as the root. Result: none.
// Errors: Exists, Invalid, NameTooLong, NotDirectory, NotFound, OverQuota, TooManyLinks.
type Snapshot struct {
	Dir  ids.Ino
	Name string
	Attr SnapshotAttr
}

// RenameSnapshot gives a snapshot a name that is unused in its directory. Result: none. Errors: Exists,
// Invalid, NameTooLong, NotFound, NotPermitted.
type RenameSnapshot struct {
	Dir              ids.Ino
	OldName, NewName string
	Confined         bool // as in RemoveSnapshot
}

// RemoveSnapshot deletes a snapshot. Result: none. Errors: NotFound, NotPermitted.
type RemoveSnapshot struct {
	Dir  ids.Ino
	Name string
	// Confined makes the operation fail for a protected snapshot. The gateway of a confined client sets it.
	// The gateway cannot check by itself, because the name may change hands while the operation is in flight.
	Confined bool
}

// SnapshotAttr is the st_mode, including the type bits, and the owner of @snapshots/NAME. If it is zero,
// they are those of the snapshot's directory.
type SnapshotAttr struct {
	Mode, UID, GID uint32
	ClientRoot     ids.Ino // if a confined client took the snapshot, its root; set by the gateway
}

// Protected reports whether root took the snapshot, other than through a confined client. Neither the owner of
// a subdirectory nor a confined client can then remove or rename it, so it outlasts ransomware with their rights.
func (a SnapshotAttr) Protected() bool { return a.UID == 0 && a.ClientRoot == 0 }

// SnapshotInfo describes a snapshot.
type SnapshotInfo struct {
	Dir  ids.Ino
	Name string
	At   hlc.Timestamp
	Attr SnapshotAttr
}

// Encode implements Op.
func (o Snapshot) Encode() []byte { return o.Attr.append(snapshotOp(codeSnapshot, o.Dir, o.Name)) }

// Encode implements Op.
func (o RenameSnapshot) Encode() []byte {
	return appendConfined(codec.AppendBytes(snapshotOp(codeRenameSnapshot, o.Dir, o.OldName), o.NewName), o.Confined)
}

// Encode implements Op.
func (o RemoveSnapshot) Encode() []byte {
	return appendConfined(snapshotOp(codeRemoveSnapshot, o.Dir, o.Name), o.Confined)
}

// appendConfined encodes the optional last field of RenameSnapshot and RemoveSnapshot.
func appendConfined(b []byte, confined bool) []byte {
	if !confined {
		return b
	}
	return codec.AppendBool(b, true)
}

func (d *decoder) confined() bool {
	if d.Len() == 0 {
		return false
	}
	d.Require(d.Bool())
	return true
}

func snapshotOp(c code, dir ids.Ino, name string) []byte {
	return codec.AppendBytes(codec.AppendUvarints([]byte{byte(c)}, uint64(cmp.Or(dir, ids.RootIno))), name)
}

func (d *decoder) snapshotDir() ids.Ino {
	dir := d.ino()
	d.Require(dir != 0)
	return dir
}

// Snapshots returns the snapshots of a directory, in the byte order of their names.
func Snapshots(r index.Reader, dir ids.Ino) []SnapshotInfo {
	if !HasSnapshots(r, dir) { // unlike the scan, this is cached on clients
		return nil
	}
	from, to := inoRange(tableSnapshot, dir)
	return scanSnapshots(r, from, to)
}

// ListedSnapshots returns the entries of dir/@snapshots in a mount of the directory root, by name. The root
// of a mount also lists the snapshots of the whole filesystem that contain it, unless its own hide them.
func ListedSnapshots(r index.Reader, root, dir ids.Ino) []SnapshotInfo {
	all := Snapshots(r, dir)
	if dir != root || root == ids.RootIno {
		return all
	}
	inode, err := Stat(r, root)
	for _, s := range Snapshots(r, ids.RootIno) {
		if err == nil && inode.Btime <= int64(s.At) {
			all = append(all, s)
		}
	}
	slices.SortStableFunc(all, func(a, b SnapshotInfo) int { return strings.Compare(a.Name, b.Name) })
	return slices.CompactFunc(all, func(a, b SnapshotInfo) bool { return a.Name == b.Name })
}

// AllSnapshots returns the snapshots of all directories, by directory and name.
func AllSnapshots(r index.Reader) []SnapshotInfo {
	from, to := tableRange(tableSnapshot)
	return scanSnapshots(r, from, to)
}

func scanSnapshots(r index.Reader, from, to []byte) (all []SnapshotInfo) {
	r.Scan(from, to, func(k, v []byte) bool {
		if keyName(k) != "" {
			all = append(all, mustSnapshot(k, v))
		}
		return true
	})
	return all
}

// FindSnapshot returns a snapshot of a directory. It fails with errs.NotFound.
func FindSnapshot(r index.Reader, dir ids.Ino, name string) (SnapshotInfo, error) {
	if name != "" {
		k := snapshotKey(dir, name)
		if v, ok := r.Get(k); ok {
			return mustSnapshot(k, v), nil
		}
	}
	return SnapshotInfo{}, absent(r, errs.New(errs.NotFound, "there is no snapshot %q", name))
}

// HasSnapshots reports whether a directory has snapshots. It can then be neither removed nor replaced.
func HasSnapshots(r index.Reader, dir ids.Ino) bool {
	count, _ := SnapshotSummary(r, dir)
	return count > 0
}

// SnapshotSummary returns the number of a directory's snapshots, and when one was last made, renamed or
// removed, or 0.
func SnapshotSummary(r index.Reader, dir ids.Ino) (count int, changed hlc.Timestamp) {
	v, _ := r.Get(snapshotKey(dir, ""))
	d := codec.NewDecoder(v)
	return int(d.Uvarint()), hlc.Timestamp(d.Uvarint())
}

// touchSnapshots updates the SnapshotSummary of a directory.
func (c *change) touchSnapshots(dir ids.Ino, added int) {
	count, _ := SnapshotSummary(c.r, dir)
	c.put(snapshotKey(dir, ""), codec.AppendUvarints(nil, uint64(count+added), uint64(c.now)))
}

// forgetSnapshots deletes the SnapshotSummary of a directory that is being removed.
func (c *change) forgetSnapshots(dir ids.Ino) {
	if _, changed := SnapshotSummary(c.r, dir); changed != 0 {
		c.delete(snapshotKey(dir, ""))
	}
}

func (o Snapshot) apply(c *change) (errs.Kind, []byte) {
	c.trees = append(c.trees, o.Dir) // it must have every call that has returned
	if kind := c.checkNewSnapshotName(o.Dir, o.Name); kind != errs.OK {
		return kind, nil
	}
	if kind := o.admit(c); kind != errs.OK {
		return kind, nil
	}
	c.putSnapshot(SnapshotInfo{Dir: o.Dir, Name: o.Name, At: hlc.Timestamp(c.now), Attr: o.Attr})
	return errs.OK, nil
}

func (c *change) putSnapshot(s SnapshotInfo) {
	c.put(snapshotKey(s.Dir, s.Name), s.Attr.append(codec.AppendUvarints(nil, uint64(s.At))))
	c.putHold(Hold{At: s.At, Dir: s.Dir})
	c.touchSnapshots(s.Dir, 1)
}

// admit checks the directory of a new snapshot, and the limits.
func (o Snapshot) admit(c *change) errs.Kind {
	if o.Dir == ids.RootIno {
		if count, _ := SnapshotSummary(c.r, o.Dir); count >= MaxSnapshots {
			return errs.TooManyLinks
		}
		return errs.OK
	}
	switch dir := c.inode(o.Dir); {
	case dir == nil || dir.Nlink == 0:
		return errs.NotFound
	case !dir.IsDir():
		return errs.NotDirectory
	case !pathFits(c.r, o.Dir):
		return errs.NameTooLong
	case Refused(c.r, &dir.Inode):
		return errs.OverQuota
	case !o.withinLimits(c.r):
		return errs.TooManyLinks
	}
	return errs.OK
}

// pathFits reports whether the path of a linked directory has at most MaxSnapshotPath bytes.
func pathFits(r index.Reader, dir ids.Ino) bool {
	length := 0
	for dir != ids.RootIno && length <= MaxSnapshotPath {
		parent, _ := Parent(r, dir)
		length += len("/") + len(DirName(r, parent, dir))
		dir = parent
	}
	return length <= MaxSnapshotPath
}

// withinLimits reports whether there is room for a snapshot of a directory other than the root.
func (o Snapshot) withinLimits(r index.Reader) bool {
	var all, ofDir, ofClient, ofUser int
	for _, s := range scanSnapshots(r, snapshotKey(ids.RootIno+1, ""), []byte{tableSnapshot + 1}) {
		if s.Attr.Protected() != o.Attr.Protected() {
			continue
		}
		all++
		if s.Dir == o.Dir {
			ofDir++
		}
		if s.Attr.ClientRoot != o.Attr.ClientRoot { // a client chooses its user IDs, so they count only there
			continue
		}
		if s.Attr.ClientRoot != 0 {
			ofClient++
		}
		if s.Attr.UID != 0 && s.Attr.UID == o.Attr.UID {
			ofUser++
		}
	}
	return all < MaxAllSnapshots && ofDir < MaxSnapshots && ofClient < MaxClientSnapshots && ofUser < MaxUserSnapshots
}

// snapshotToChange returns the snapshot that a RenameSnapshot or RemoveSnapshot names.
func (c *change) snapshotToChange(dir ids.Ino, name string, confined bool) (SnapshotInfo, errs.Kind) {
	s, err := FindSnapshot(c.r, dir, name)
	switch {
	case err != nil:
		return s, errs.NotFound
	case confined && s.Attr.Protected():
		return s, errs.NotPermitted
	}
	return s, errs.OK
}

func (o RenameSnapshot) apply(c *change) (errs.Kind, []byte) {
	s, kind := c.snapshotToChange(o.Dir, o.OldName, o.Confined)
	if kind != errs.OK {
		return kind, nil
	}
	if kind := c.checkNewSnapshotName(o.Dir, o.NewName); kind != errs.OK {
		return kind, nil
	}
	c.delete(snapshotKey(o.Dir, o.OldName))
	c.put(snapshotKey(o.Dir, o.NewName), s.Attr.append(codec.AppendUvarints(nil, uint64(s.At))))
	c.touchSnapshots(o.Dir, 0)
	return errs.OK, nil
}

func (o RemoveSnapshot) apply(c *change) (errs.Kind, []byte) {
	s, kind := c.snapshotToChange(o.Dir, o.Name, o.Confined)
	if kind != errs.OK {
		return kind, nil
	}
	c.delete(snapshotKey(o.Dir, o.Name))
	c.removeHold(Hold{At: s.At, Dir: o.Dir})
	c.touchSnapshots(o.Dir, -1)
	return errs.OK, nil
}

func (c *change) checkNewSnapshotName(dir ids.Ino, name string) errs.Kind {
	if kind := checkName(name); kind != errs.OK {
		return kind
	}
	if strings.Contains(name, "@") { // FILE@t=NAME must be unambiguous
		return errs.Invalid
	}
	if _, taken := c.r.Get(snapshotKey(dir, name)); taken {
		return errs.Exists
	}
	return errs.OK
}

// append encodes the attributes as the optional last field of an operation or record.
func (a SnapshotAttr) append(b []byte) []byte {
	if a == (SnapshotAttr{}) {
		return b
	}
	return codec.AppendUvarints(b, uint64(a.Mode), uint64(a.UID), uint64(a.GID), uint64(a.ClientRoot))
}

func (d *decoder) snapshotAttr() SnapshotAttr {
	if d.Len() == 0 {
		return SnapshotAttr{}
	}
	a := SnapshotAttr{Mode: d.Uint32(), UID: d.Uint32(), GID: d.Uint32(), ClientRoot: d.ino()}
	d.Require(a.Mode&^ModePerm == Directory.Mode())
	return a
}

func mustSnapshot(k, v []byte) SnapshotInfo {
	d := decoder{codec.NewDecoder(v)}
	s := SnapshotInfo{Dir: keyIno(k), Name: keyName(k), At: hlc.Timestamp(d.Uvarint()), Attr: d.snapshotAttr()}
	if !d.Done() {
		panicf("T6: snapshot %q has malformed record %x", s.Name, v)
	}
	return s
}

func snapshotKey(dir ids.Ino, name string) []byte {
	return append(inoKey(tableSnapshot, dir, len(name)), name...)
}

// IsSnapshot reports whether an encoded operation is a Snapshot.
func IsSnapshot(op []byte) bool { return len(op) > 0 && code(op[0]) == codeSnapshot }
