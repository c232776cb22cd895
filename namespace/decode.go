package namespace

import (
	"dfs/internal/leaf/codec"
	"dfs/internal/leaf/dataformat"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace/internal/opcode"
	"dfs/namespace/locks"
	"dfs/namespace/retain"
)

// decoder parses the fields of operations, results and records.
type decoder struct{ codec.Decoder }

// Decode parses an encoded operation. It fails with errs.Invalid. The error wraps tagged.ErrUnknown
// if the opcode or a field may be from a later version of dfs. Decode accepts overlong names, so
// that Apply can reject them with a more specific error.
func Decode(b []byte) (Op, error) {
	op, _, err := decode(b)
	return op, err
}

// Validate fails with errs.Invalid unless b is an operation of format f, with all of its steps.
func Validate(f dataformat.Format, b []byte) error {
	op, err := Decode(b)
	if err != nil {
		return err
	}
	if batch, ok := op.(Batch); ok {
		for _, s := range batch.Steps {
			if err := Validate(batch.rules(f), s.Op); err != nil {
				return err
			}
		}
	}
	return f.Allows(op)
}

func decode(b []byte) (_ Op, author ids.Author, err error) {
	d := decoder{codec.NewDecoder(b)}
	op := d.op()
	if d.atAuthor() && TakesAuthor(b) {
		d.Byte()
		author = d.author()
	}
	if op == nil {
		op, err = decodeOther(b)
	} else if !d.Done() {
		err = opcode.ErrMalformed
	}
	if err != nil {
		return nil, ids.Author{}, errs.Wrap(errs.Invalid, err, "malformed namespace operation of %d bytes", len(b))
	}
	return op, author, nil
}

// decodeOther parses a rare operation of this package, or an operation of another package.
func decodeOther(encoded []byte) (Op, error) {
	switch opcode.Of(encoded) {
	case 0:
		return nil, opcode.ErrMalformed
	case opcode.Init:
		return opcode.Decode[Init](encoded, nil)
	case opcode.SetQuota:
		return opcode.Decode[SetQuota](encoded, nil)
	case opcode.Inherit:
		return opcode.Decode[Inherit](encoded, nil)
	case opcode.Inherited:
		return opcode.Decode[Inherited](encoded, nil)
	case opcode.SetExcluded:
		return opcode.Decode[SetExcluded](encoded, nil)
	case opcode.EndHolding:
		return opcode.Decode(encoded, EndHolding.inRange)
	case opcode.SetLock, opcode.Unlock, opcode.TestLock, opcode.CancelLock, opcode.ReleaseNode, opcode.LockNote:
		return locks.Decode(encoded)
	}
	return retain.Decode(encoded)
}

// op decodes a frequent operation on files or leases, and returns nil for any other opcode. It
// relies on the calls in a composite literal running left to right.
func (d *decoder) op() Op {
	switch c := opcode.Code(d.Byte()); c {
	case opcode.Create:
		return Create{Shards: d.shardSet(), Parent: d.ino(), Name: d.name(), Mode: d.Uint32(),
			Umask: d.Uint32(), UID: d.Uint32(), GID: d.Uint32(), Rdev: d.Uint32(), Target: d.name(),
			Exclusive: d.Bool(), Sharer: d.Uint32()}
	case opcode.Tmpfile:
		return Tmpfile{Shards: d.shardSet(), Parent: d.ino(), Mode: d.Uint32(),
			Umask: d.Uint32(), UID: d.Uint32(), GID: d.Uint32(), Linkable: d.Bool()}
	case opcode.Link:
		return Link{Ino: d.ino(), Parent: d.ino(), Name: d.name()}
	case opcode.Unlink:
		return Unlink{Parent: d.ino(), Name: d.name()}
	case opcode.Rmdir:
		return Rmdir{Parent: d.ino(), Name: d.name()}
	case opcode.Rename:
		return Rename{OldParent: d.ino(), OldName: d.name(), NewParent: d.ino(), NewName: d.name(),
			Flags: RenameFlags(d.Uint32()), UID: d.Uint32(), GID: d.Uint32()}
	case opcode.SetAttr:
		return SetAttr{Ino: d.ino(), Valid: AttrMask(d.Uint32()), Mode: d.Uint32(), UID: d.Uint32(), GID: d.Uint32(),
			Atime: d.Varint(), Mtime: d.Varint(), Ctime: d.Varint()}
	case opcode.SetXattr:
		return SetXattr{Ino: d.ino(), Name: d.name(), Value: d.Bytes(d.Len()), Flags: XattrFlags(d.Uint32())}
	case opcode.RemoveXattr:
		return RemoveXattr{Ino: d.ino(), Name: d.name()}
	case opcode.Touch:
		return Touch{Inodes: codec.List(d.Count(MaxBatch), d.access)}
	case opcode.Announce:
		return Announce{Orphans: d.Uvarint()}
	case opcode.Waive:
		return Waive{Node: d.node(), Before: d.timestamp(), Keep: d.inos(), Free: d.inos()}
	case opcode.Reap:
		return Reap{Members: d.nodes(), Absent: d.nodes(), Inos: d.inos()}
	case opcode.Dropped:
		return Dropped{Inos: d.inos()}
	case opcode.SetFlags:
		return SetFlags{Ino: d.ino(), Flags: FileFlags(d.Byte())}
	case opcode.Lease, opcode.Intend, opcode.Return, opcode.Acquire, opcode.Batch, opcode.Share:
		return d.leaseOp(c)
	}
	return nil
}

func (d *decoder) name() string { return d.String(d.Len()) }

func (d *decoder) ino() ids.Ino { return ids.Ino(d.Uvarint()) }

func (d *decoder) node() ids.NodeID { return ids.NodeID(d.Uint32()) }

func (d *decoder) inos() []ids.Ino { return codec.List(d.Count(MaxBatch), d.ino) }

func (d *decoder) nodes() []ids.NodeID { return codec.List(d.Count(MaxMembers), d.node) }

func (d *decoder) access() Access {
	a := Access{Ino: d.ino(), OldAtime: d.Varint()}
	a.At = a.OldAtime + d.Varint()
	return a
}

func (d *decoder) timestamp() hlc.Timestamp {
	t := hlc.Timestamp(d.Uvarint())
	d.Require(t >= 0)
	return t
}
