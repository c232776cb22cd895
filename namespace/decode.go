package namespace

import (
	"dfs/internal/leaf/codec"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
)

// decoder parses the fields of operations, results and records.
type decoder struct{ codec.Decoder }

// Decode parses an encoded operation. It fails with errs.Invalid. It accepts overlong names, so
// that Apply can reject them with a more specific error.
func Decode(b []byte) (Op, error) {
	op, _, err := decode(b)
	return op, err
}

func decode(b []byte) (_ Op, author ids.Author, _ error) {
	d := decoder{codec.NewDecoder(b)}
	op := d.op()
	if d.atAuthor() && TakesAuthor(b) {
		d.Byte()
		author = d.author()
	}
	if op == nil || !d.Done() {
		return nil, ids.Author{}, errs.New(errs.Invalid, "malformed namespace operation of %d bytes", len(b))
	}
	return op, author, nil
}

// op decodes an operation. It relies on the calls in a composite literal running left to right.
func (d *decoder) op() Op {
	switch c := code(d.Byte()); c {
	case codeInit:
		return Init{UID: d.Uint32(), GID: d.Uint32()}
	case codeCreate:
		return Create{Shards: d.shardSet(), Parent: d.ino(), Name: d.name(), Mode: d.Uint32(),
			Umask: d.Uint32(), UID: d.Uint32(), GID: d.Uint32(), Rdev: d.Uint32(), Target: d.name(),
			Exclusive: d.Bool()}
	case codeTmpfile:
		return Tmpfile{Shards: d.shardSet(), Parent: d.ino(), Mode: d.Uint32(),
			Umask: d.Uint32(), UID: d.Uint32(), GID: d.Uint32(), Linkable: d.Bool()}
	case codeLink:
		return Link{Ino: d.ino(), Parent: d.ino(), Name: d.name()}
	case codeUnlink:
		return Unlink{Parent: d.ino(), Name: d.name()}
	case codeRmdir:
		return Rmdir{Parent: d.ino(), Name: d.name()}
	case codeRename:
		return Rename{OldParent: d.ino(), OldName: d.name(), NewParent: d.ino(), NewName: d.name(),
			Flags: RenameFlags(d.Uint32()), UID: d.Uint32(), GID: d.Uint32()}
	case codeSetAttr:
		return SetAttr{Ino: d.ino(), Valid: AttrMask(d.Uint32()), Mode: d.Uint32(), UID: d.Uint32(), GID: d.Uint32(),
			Atime: d.Varint(), Mtime: d.Varint(), Ctime: d.Varint()}
	case codeSetXattr:
		return SetXattr{Ino: d.ino(), Name: d.name(), Value: d.Bytes(d.Len()), Flags: XattrFlags(d.Uint32())}
	case codeRemoveXattr:
		return RemoveXattr{Ino: d.ino(), Name: d.name()}
	case codeTouch:
		return Touch{Inodes: codec.List(d.Count(MaxBatch), d.access)}
	case codeRelease:
		return Release{Node: d.node(), Members: d.nodes(), Inos: d.inos()}
	case codeDropped:
		return Dropped{Inos: d.inos()}
	case codeSetFlags:
		return SetFlags{Ino: d.ino(), Flags: FileFlags(d.Byte())}
	case codeSetBudget:
		return SetBudget{Bytes: d.Uvarint()}
	case codeTrim:
		return d.trim()
	case codePurge, codeReportErasure:
		return d.purgeOp(c)
	case codeSetKeep, codeExpire:
		return d.keepOp(c)
	case codeSetExcluded:
		return SetExcluded{Dir: d.ino(), Excluded: d.Bool()}
	case codeMissed:
		return Missed{hlc.Timestamp(d.Varint()), hlc.Timestamp(d.Varint())}
	case codeRefuse:
		return Refuse{Producer: d.producer(), Refused: d.Bool()}
	case codeSetQuota, codeInherit, codeInherited:
		return d.quotaOp(c)
	case codeLease, codeIntend, codeReturn, codeEndHolding, codeAcquire, codeBatch, codeShare:
		return d.leaseOp(c)
	case codeSetPins:
		return d.setPins()
	case codeSetPolicy, codeThin, codeSnapshot, codeRenameSnapshot, codeRemoveSnapshot, codeSetScope, codeDropScope:
		return d.retentionOp(c)
	default:
		return d.lockOp(c)
	}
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
