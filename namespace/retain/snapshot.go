package retain

import (
	"cmp"
	"strings"

	"dfs/internal/index"
	"dfs/internal/leaf/codec"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace/internal/opcode"
	"dfs/namespace/internal/table"
)

// Limits on the number of snapshots. Snapshots of the root directory are subject only to
// MaxSnapshots. For the other directories, protected and unprotected snapshots are counted
// separately, so that users cannot use up the snapshots of an administrator.
const (
	MaxSnapshots       = 1024 // of one directory
	MaxUserSnapshots   = 256  // taken by one user other than root
	MaxClientSnapshots = 1024 // taken by all clients that are confined to one directory, under any user IDs
	MaxAllSnapshots    = 8192 // of all directories together
)

// MaxSnapshotPath is the most bytes in the path of a directory when its snapshot is taken. It bounds the
// size of the scope, which has a copy of the path.
const MaxSnapshotPath = 4096

// Snapshot retains the tree of a directory at the timestamp of the operation, under a name, until
// RemoveSnapshot. In this and the next two operations, a Dir of 0 is encoded as the root. Result: none.
// Errors: Exists, Invalid, NameTooLong, NotDirectory, NotFound, OverQuota, TooManyLinks.
type Snapshot struct {
	Dir  ids.Ino      `cbor:"1,keyasint,omitempty"`
	Name string       `cbor:"2,keyasint,omitempty"`
	Attr SnapshotAttr `cbor:"3,keyasint,omitzero"`
}

// RenameSnapshot gives a snapshot a name that is unused in its directory. Result: none. Errors: Exists,
// Invalid, NameTooLong, NotFound, NotPermitted.
type RenameSnapshot struct {
	Dir      ids.Ino `cbor:"1,keyasint,omitempty"`
	OldName  string  `cbor:"2,keyasint,omitempty"`
	NewName  string  `cbor:"3,keyasint,omitempty"`
	Confined bool    `cbor:"4,keyasint,omitempty"` // as in RemoveSnapshot
}

// RemoveSnapshot deletes a snapshot. Result: none. Errors: NotFound, NotPermitted.
type RemoveSnapshot struct {
	Dir  ids.Ino `cbor:"1,keyasint,omitempty"`
	Name string  `cbor:"2,keyasint,omitempty"`
	// Confined makes the operation fail for a protected snapshot. The gateway of a confined client
	// sets Confined. A check at the gateway would not be enough: while the operation is in flight,
	// root could replace the client's snapshot with a protected snapshot of the same name.
	Confined bool `cbor:"3,keyasint,omitempty"`
}

// SnapshotAttr is the st_mode, including the type bits, and the owner of @snapshots/NAME. The zero
// value stands for the mode and the owner of the snapshot's directory.
type SnapshotAttr struct {
	Mode uint32 `cbor:"1,keyasint,omitempty"`
	UID  uint32 `cbor:"2,keyasint,omitempty"`
	GID  uint32 `cbor:"3,keyasint,omitempty"`
	// ClientRoot is the root directory of the confined client that took the snapshot, or 0. The
	// gateway sets it.
	ClientRoot ids.Ino `cbor:"4,keyasint,omitempty"`
}

// Protected reports whether the user root took the snapshot, other than through a confined client,
// which can claim any user ID. Neither the owner of a subdirectory nor an ordinary confined client
// can remove or rename a protected snapshot. So ransomware that runs with their rights cannot
// destroy the snapshot.
func (a SnapshotAttr) Protected() bool { return a.UID == 0 && a.ClientRoot == 0 }

// isDirectory reports whether Mode is S_IFDIR with any permission bits.
func (a SnapshotAttr) isDirectory() bool { return a.Mode&^0o7777 == 0o040000 }

// SnapshotInfo describes a snapshot.
type SnapshotInfo struct {
	Dir  ids.Ino
	Name string
	At   hlc.Timestamp
	Attr SnapshotAttr
}

// Encode implements Op.
func (o Snapshot) Encode() []byte {
	o.Dir = cmp.Or(o.Dir, ids.RootIno)
	return opcode.Encode(opcode.Snapshot, o)
}

func (o Snapshot) inRange() bool {
	return o.Dir != 0 && (o.Attr == SnapshotAttr{} || o.Attr.isDirectory())
}

// Encode implements Op.
func (o RenameSnapshot) Encode() []byte {
	o.Dir = cmp.Or(o.Dir, ids.RootIno)
	return opcode.Encode(opcode.RenameSnapshot, o)
}

func (o RenameSnapshot) inRange() bool { return o.Dir != 0 }

// Encode implements Op.
func (o RemoveSnapshot) Encode() []byte {
	o.Dir = cmp.Or(o.Dir, ids.RootIno)
	return opcode.Encode(opcode.RemoveSnapshot, o)
}

func (o RemoveSnapshot) inRange() bool { return o.Dir != 0 }

// Snapshots returns the snapshots of a directory, in the byte order of their names.
func Snapshots(r index.Reader, dir ids.Ino) []SnapshotInfo {
	if !HasSnapshots(r, dir) { // unlike the scan, this is cached on clients
		return nil
	}
	from, to := table.InoRange(table.Snapshot, dir)
	return scanSnapshots(r, from, to)
}

// AllSnapshots returns the snapshots of all directories, by directory and name.
func AllSnapshots(r index.Reader) []SnapshotInfo {
	from, to := table.Range(table.Snapshot)
	return scanSnapshots(r, from, to)
}

func scanSnapshots(r index.Reader, from, to []byte) (all []SnapshotInfo) {
	r.Scan(from, to, func(k, v []byte) bool {
		if table.KeyName(k) != "" {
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
	return SnapshotInfo{}, cmp.Or(r.Err(), errs.New(errs.NotFound, "there is no snapshot %q", name))
}

// HasSnapshots reports whether a directory has snapshots. Such a directory can be neither removed
// nor replaced, because snapshots are found through their directory (T9).
func HasSnapshots(r index.Reader, dir ids.Ino) bool {
	count, _ := SnapshotSummary(r, dir)
	return count > 0
}

// SnapshotSummary returns the number of a directory's snapshots, and when a snapshot was last made,
// renamed or removed there, or 0.
func SnapshotSummary(r index.Reader, dir ids.Ino) (count int, changed hlc.Timestamp) {
	v, _ := r.Get(SummaryKey(dir))
	d := codec.NewDecoder(v)
	return int(d.Uvarint()), hlc.Timestamp(d.Uvarint())
}

// SummaryKey returns the key of the row that SnapshotSummary reads.
func SummaryKey(dir ids.Ino) []byte { return snapshotKey(dir, "") }

// touchSnapshots updates the SnapshotSummary of a directory.
func touchSnapshots(tx Tx, dir ids.Ino, added int) {
	count, _ := SnapshotSummary(tx.Before(), dir)
	tx.Put(SummaryKey(dir), codec.AppendUvarints(nil, uint64(count+added), uint64(tx.Now())))
}

// ForgetSnapshots deletes the SnapshotSummary of a directory that is being removed.
func ForgetSnapshots(tx Tx, dir ids.Ino) {
	if _, changed := SnapshotSummary(tx.Before(), dir); changed != 0 {
		tx.Delete(SummaryKey(dir))
	}
}

func (o Snapshot) apply(tx Tx) (errs.Kind, []byte) {
	// A mount may have queued changes whose calls have returned. Without this wait, a snapshot
	// taken right after tar has exited could lack the last files.
	tx.AwaitQueues(o.Dir)
	if kind := checkNewSnapshotName(tx, o.Dir, o.Name); kind != errs.OK {
		return kind, nil
	}
	if kind := o.admit(tx); kind != errs.OK {
		return kind, nil
	}
	SnapshotInfo{Dir: o.Dir, Name: o.Name, At: tx.Now(), Attr: o.Attr}.Put(tx)
	return errs.OK, nil
}

// Put stores the rows of a snapshot, without the checks of the operation Snapshot.
func (s SnapshotInfo) Put(tx Tx) {
	tx.Put(snapshotKey(s.Dir, s.Name), s.Attr.append(codec.AppendUvarints(nil, uint64(s.At))))
	putHold(tx, Hold{At: s.At, Dir: s.Dir})
	touchSnapshots(tx, s.Dir, 1)
}

// admit checks the directory of a new snapshot, and the limits.
func (o Snapshot) admit(tx Tx) errs.Kind {
	if o.Dir == ids.RootIno {
		if count, _ := SnapshotSummary(tx.Before(), o.Dir); count >= MaxSnapshots {
			return errs.TooManyLinks
		}
		return errs.OK
	}
	dir := tx.Tree().Inode(o.Dir)
	switch {
	case !dir.Linked:
		return errs.NotFound
	case !dir.IsDir:
		return errs.NotDirectory
	case !tx.Tree().PathFits(o.Dir, MaxSnapshotPath):
		return errs.NameTooLong
	// The producer already exceeds its budget with history that cannot be thinned, and a further
	// snapshot would keep more.
	case GetProducer(tx.Before(), tx.Tree().Producer(o.Dir)).Refused:
		return errs.OverQuota
	case !o.withinLimits(tx.Before()):
		return errs.TooManyLinks
	}
	return errs.OK
}

// withinLimits reports whether there is room for a snapshot of a directory other than the root.
func (o Snapshot) withinLimits(r index.Reader) bool {
	var all, ofDir, ofClient, ofUser int
	for _, s := range scanSnapshots(r, snapshotKey(ids.RootIno+1, ""), []byte{table.Snapshot + 1}) {
		if s.Attr.Protected() != o.Attr.Protected() {
			continue
		}
		all++
		if s.Dir == o.Dir {
			ofDir++
		}
		// A confined client can claim any user ID. So each client root counts its users separately,
		// or else a client could use up the snapshots of a user elsewhere.
		if s.Attr.ClientRoot != o.Attr.ClientRoot {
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
func snapshotToChange(tx Tx, dir ids.Ino, name string, confined bool) (SnapshotInfo, errs.Kind) {
	s, err := FindSnapshot(tx.Before(), dir, name)
	switch {
	case err != nil:
		return s, errs.NotFound
	case confined && s.Attr.Protected():
		return s, errs.NotPermitted
	}
	return s, errs.OK
}

func (o RenameSnapshot) apply(tx Tx) (errs.Kind, []byte) {
	s, kind := snapshotToChange(tx, o.Dir, o.OldName, o.Confined)
	if kind != errs.OK {
		return kind, nil
	}
	if kind := checkNewSnapshotName(tx, o.Dir, o.NewName); kind != errs.OK {
		return kind, nil
	}
	tx.Delete(snapshotKey(o.Dir, o.OldName))
	tx.Put(snapshotKey(o.Dir, o.NewName), s.Attr.append(codec.AppendUvarints(nil, uint64(s.At))))
	touchSnapshots(tx, o.Dir, 0)
	return errs.OK, nil
}

func (o RemoveSnapshot) apply(tx Tx) (errs.Kind, []byte) {
	s, kind := snapshotToChange(tx, o.Dir, o.Name, o.Confined)
	if kind != errs.OK {
		return kind, nil
	}
	tx.Delete(snapshotKey(o.Dir, o.Name))
	removeHold(tx, Hold{At: s.At, Dir: o.Dir})
	touchSnapshots(tx, o.Dir, -1)
	return errs.OK, nil
}

func checkNewSnapshotName(tx Tx, dir ids.Ino, name string) errs.Kind {
	if kind := table.CheckName(name); kind != errs.OK {
		return kind
	}
	if strings.Contains(name, "@") { // FILE@t=NAME must be unambiguous
		return errs.Invalid
	}
	if _, taken := tx.Before().Get(snapshotKey(dir, name)); taken {
		return errs.Exists
	}
	return errs.OK
}

// append encodes the attributes as the optional last field of a record.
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
	d.Require(a.isDirectory())
	return a
}

func mustSnapshot(k, v []byte) SnapshotInfo {
	d := decoder{codec.NewDecoder(v)}
	s := SnapshotInfo{Dir: table.KeyIno(k), Name: table.KeyName(k), At: hlc.Timestamp(d.Uvarint()), Attr: d.snapshotAttr()}
	if !d.Done() {
		panicf("T6: snapshot %q has malformed record %x", s.Name, v)
	}
	return s
}

func snapshotKey(dir ids.Ino, name string) []byte {
	return append(table.InoKey(table.Snapshot, dir, len(name)), name...)
}

// IsSnapshot reports whether an encoded operation is a Snapshot.
func IsSnapshot(op []byte) bool { return opcode.Of(op) == opcode.Snapshot }
