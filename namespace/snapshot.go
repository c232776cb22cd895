package namespace

import (
	"strings"

	"dfs/internal/index"
	"dfs/internal/leaf/codec"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
)

// MaxSnapshots is the maximum number of snapshots.
const MaxSnapshots = 1024

// Snapshot retains the timestamp of the operation, under a name, until RemoveSnapshot.
// Result: none. Errors: Exists, Invalid, NameTooLong, TooManyLinks.
type Snapshot struct {
	Name string
	Attr SnapshotAttr
}

// RenameSnapshot gives a snapshot an unused name. Result: none. Errors: Exists, Invalid,
// NameTooLong, NotFound.
type RenameSnapshot struct{ OldName, NewName string }

// RemoveSnapshot deletes a snapshot. The next Thin may expire its timestamp. Result: none.
// Errors: NotFound.
type RemoveSnapshot struct{ Name string }

// SnapshotAttr is the st_mode, including the type bits, and the owner of a snapshot's directory.
// If it is zero, the directory has the attributes of the root.
type SnapshotAttr struct{ Mode, UID, GID uint32 }

// Encode implements Op.
func (o Snapshot) Encode() []byte {
	return o.Attr.append(codec.AppendBytes([]byte{byte(codeSnapshot)}, o.Name))
}

// Encode implements Op.
func (o RenameSnapshot) Encode() []byte {
	return codec.AppendBytes(codec.AppendBytes([]byte{byte(codeRenameSnapshot)}, o.OldName), o.NewName)
}

// Encode implements Op.
func (o RemoveSnapshot) Encode() []byte {
	return codec.AppendBytes([]byte{byte(codeRemoveSnapshot)}, o.Name)
}

// Snapshots calls fn for the snapshots whose names are greater than after, in byte order, until fn
// returns false.
func Snapshots(r index.Reader, after string, fn func(name string, at hlc.Timestamp) bool) {
	from, to := tableRange(tableSnapshot)
	if after != "" {
		from = append(snapshotKey(after), 0)
	}
	r.Scan(from, to, func(k, v []byte) bool {
		at, _ := mustSnapshot(k, v)
		return fn(string(k[1:]), at)
	})
}

// FindSnapshot returns the timestamp of a snapshot. It fails with errs.NotFound.
func FindSnapshot(r index.Reader, name string) (hlc.Timestamp, error) {
	at, _, err := StatSnapshot(r, name)
	return at, err
}

// StatSnapshot returns the timestamp and the attributes of a snapshot. It fails with errs.NotFound.
func StatSnapshot(r index.Reader, name string) (hlc.Timestamp, SnapshotAttr, error) {
	k := snapshotKey(name)
	v, ok := r.Get(k)
	if !ok {
		return 0, SnapshotAttr{}, errs.New(errs.NotFound, "there is no snapshot %q", name)
	}
	at, attr := mustSnapshot(k, v)
	return at, attr, nil
}

func (o Snapshot) apply(c *change) (errs.Kind, []byte) {
	if kind := c.checkNewSnapshotName(o.Name); kind != errs.OK {
		return kind, nil
	}
	count := 0
	Snapshots(c.r, "", func(string, hlc.Timestamp) bool {
		count++
		return true
	})
	if count >= MaxSnapshots {
		return errs.TooManyLinks, nil
	}
	c.put(snapshotKey(o.Name), o.Attr.append(codec.AppendUvarints(nil, uint64(c.now))))
	return errs.OK, nil
}

func (o RenameSnapshot) apply(c *change) (errs.Kind, []byte) {
	v, ok := c.r.Get(snapshotKey(o.OldName))
	if !ok {
		return errs.NotFound, nil
	}
	if kind := c.checkNewSnapshotName(o.NewName); kind != errs.OK {
		return kind, nil
	}
	c.delete(snapshotKey(o.OldName))
	c.put(snapshotKey(o.NewName), v)
	return errs.OK, nil
}

func (o RemoveSnapshot) apply(c *change) (errs.Kind, []byte) {
	key := snapshotKey(o.Name)
	if _, ok := c.r.Get(key); !ok {
		return errs.NotFound, nil
	}
	c.delete(key)
	return errs.OK, nil
}

func (c *change) checkNewSnapshotName(name string) errs.Kind {
	if kind := checkName(name); kind != errs.OK {
		return kind
	}
	if strings.Contains(name, "@") { // FILE@t=NAME must be unambiguous
		return errs.Invalid
	}
	if _, taken := c.r.Get(snapshotKey(name)); taken {
		return errs.Exists
	}
	return errs.OK
}

// append encodes the attributes as the optional last field of an operation or record.
func (a SnapshotAttr) append(b []byte) []byte {
	if a == (SnapshotAttr{}) {
		return b
	}
	return codec.AppendUvarints(b, uint64(a.Mode), uint64(a.UID), uint64(a.GID))
}

func (d *decoder) snapshotAttr() SnapshotAttr {
	if d.Len() == 0 {
		return SnapshotAttr{}
	}
	a := SnapshotAttr{Mode: d.Uint32(), UID: d.Uint32(), GID: d.Uint32()}
	d.Require(a.Mode&^ModePerm == Directory.Mode())
	return a
}

func mustSnapshot(k, v []byte) (hlc.Timestamp, SnapshotAttr) {
	d := decoder{codec.NewDecoder(v)}
	at, attr := hlc.Timestamp(d.Uvarint()), d.snapshotAttr()
	if !d.Done() {
		panicf("T6: snapshot %q has malformed record %x", k[1:], v)
	}
	return at, attr
}

func snapshotKey(name string) []byte { return append([]byte{tableSnapshot}, name...) }

// IsSnapshot reports whether an encoded operation is a Snapshot.
func IsSnapshot(op []byte) bool { return len(op) > 0 && code(op[0]) == codeSnapshot }
