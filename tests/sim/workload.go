package sim

import (
	"math/rand/v2"
	"time"

	"dfs/internal/fs/contents"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/retention"
	"dfs/namespace"
	"dfs/namespace/retain"
)

// workload generates random operations. So that enough of them succeed, it uses few names, and
// inodes that earlier calls returned or that will be allocated next.
type workload struct {
	inos    ids.Ino // highest inode number seen
	dirs    []ids.Ino
	files   []ids.Ino
	moments []hlc.Timestamp // of the completed calls
	sizes   []int           // choices for the maximum write size in bytes
	thins   bool            // retention discards history
	forgets bool            // history is discarded as early as possible
	trims   bool            // single inodes are thinned too
	scopes  bool            // subdirectories get snapshots

	lastRead hlc.Timestamp // of the latest historical read
	pinned   hlc.Timestamp // of the latest pin

	onlyInSnapshots int // files that were compared at a timestamp that only their snapshot retains
}

func newWorkload(ringBytes int) *workload {
	p := &workload{inos: ids.RootIno, dirs: []ids.Ino{ids.RootIno}}
	for _, size := range []int{200, 200, 5000, 12000} {
		p.sizes = append(p.sizes, min(size, ringBytes/4-1024))
	}
	if ringBytes >= 2<<20 {
		// Make catch-up span several messages.
		p.sizes = append(p.sizes, 100<<10)
	}
	return p
}

// created records the result of a Create.
func (p *workload) created(ino ids.Ino, t namespace.Type) {
	p.inos = max(p.inos, ino)
	switch t {
	case namespace.Directory:
		p.dirs = append(p.dirs, ino)
	case namespace.Regular:
		p.files = append(p.files, ino)
	}
}

func pick[T any](rng *rand.Rand, from ...T) T { return from[rng.IntN(len(from))] }

func (p *workload) dir(rng *rand.Rand) ids.Ino {
	if rng.IntN(2) == 0 {
		return ids.RootIno
	}
	return pick(rng, p.dirs...)
}

func (p *workload) file(rng *rand.Rand) ids.Ino {
	if len(p.files) == 0 || rng.IntN(20) == 0 {
		return p.any(rng)
	}
	// Concentrate on a few files, so that they accumulate history.
	return p.files[rng.IntN(min(len(p.files), 6))]
}

func (p *workload) any(rng *rand.Rand) ids.Ino { return 1 + ids.Ino(rng.Uint64N(uint64(p.inos)+1)) }

func (p *workload) name(rng *rand.Rand) string {
	return pick(rng, "a", "b", "c", "d", "e", "f", "g", "h", "notes", "data")
}

// operation returns a random operation. own is the caller's private inode, which may be dropped.
func (p *workload) operation(rng *rand.Rand, own ids.Ino) (sub ids.Subgroup, op, data []byte) {
	if p.thins && rng.IntN(10) == 0 {
		return ids.Namespace, p.retentionOp(rng).Encode(), nil
	}
	if rng.IntN(2) == 0 {
		return ids.Namespace, p.namespaceOp(rng).Encode(), nil
	}
	if rng.IntN(12) == 0 {
		return p.privateOp(rng, own)
	}
	ino := p.file(rng)
	o := p.dataOp(rng, ino)
	switch o.(type) {
	case contents.Write, contents.Append:
		data = p.data(rng)
	}
	return ids.ShardOf(ino, dataShards), o.Encode(), data
}

func (p *workload) data(rng *rand.Rand) []byte {
	b := make([]byte, 1+rng.IntN(pick(rng, p.sizes...)))
	x := rng.Uint64()
	for i := range b {
		b[i] = byte(x >> (i % 57))
	}
	return b
}

// privateOp returns an append to or a drop of the caller's private file, or a purge.
func (p *workload) privateOp(rng *rand.Rand, own ids.Ino) (sub ids.Subgroup, op, data []byte) {
	sub = ids.ShardOf(own, dataShards)
	switch rng.IntN(4) {
	case 0:
		return sub, contents.Prune{}.Encode(), nil
	case 1:
		return sub, contents.Drop{Inos: []ids.Ino{own}}.Encode(), nil
	}
	return sub, contents.Append{Ino: own}.Encode(), p.data(rng)
}

func (p *workload) namespaceOp(rng *rand.Rand) namespace.Op {
	parent, name := p.dir(rng), p.name(rng)
	switch rng.IntN(16) {
	case 0, 1, 2, 3:
		return namespace.Create{
			Parent: parent, Name: name, Mode: pick[uint32](rng, 0o100644, 0o100600, 0o100755), UID: 7,
			Exclusive: rng.IntN(2) == 0,
		}
	case 4, 5:
		return namespace.Create{Parent: parent, Name: name, Mode: 0o40755, GID: 3, Exclusive: true}
	case 6:
		return namespace.Create{Parent: parent, Name: name, Mode: 0o120777, Target: "over/there"}
	case 7, 8:
		return namespace.Rename{OldParent: parent, OldName: name, NewParent: p.dir(rng), NewName: p.name(rng),
			Flags: pick[namespace.RenameFlags](rng, 0, 0, 0, 1, 2)}
	case 9:
		return namespace.Link{Ino: p.file(rng), Parent: parent, Name: name}
	case 10, 11:
		return namespace.Unlink{Parent: parent, Name: name}
	case 12:
		return namespace.Rmdir{Parent: parent, Name: name}
	case 13:
		return namespace.SetXattr{Ino: p.any(rng), Name: pick(rng, "user.a", "user.b"), Value: p.data(rng)[:1]}
	case 14:
		if rng.IntN(2) == 0 {
			return namespace.Reap{Inos: []ids.Ino{p.any(rng), p.any(rng)}}
		}
		return namespace.RemoveXattr{Ino: p.any(rng), Name: pick(rng, "user.a", "user.b")}
	}
	return namespace.SetAttr{
		Ino: p.any(rng), Valid: namespace.AttrMode | namespace.AttrUID, Mode: rng.Uint32N(0o10000), UID: rng.Uint32N(9),
	}
}

// retentionOp returns a random retention or snapshot operation, with periods short enough to expire
// during a run.
func (p *workload) retentionOp(rng *rand.Rand) namespace.Op {
	if p.forgets {
		return pick[namespace.Op](rng, retain.SetPolicy{Policy: retention.Policy{All: 20 * time.Millisecond}},
			retain.Thin{Now: hlc.Latest})
	}
	switch rng.IntN(9) {
	case 8:
		pin := retention.Pin{At: p.lastRead, All: true}
		if rng.IntN(3) == 0 {
			pin = retention.Pin{At: p.pinned} // a release
		}
		if pin.At > 0 {
			p.pinned = pin.At
			return retain.SetPins{Node: pinHolder, Pins: retention.Pins{pin}}
		}
	case 0:
		return retain.SetPolicy{Policy: retention.Policy{
			All: pick(rng, 20*time.Millisecond, 300*time.Millisecond, 2*time.Second, retention.Forever),
			Thin: []retention.Tier{
				{Every: 50 * time.Millisecond, For: time.Second}, {Every: time.Second, For: 10 * time.Second},
			},
		}}
	case 1, 2:
		return retain.Snapshot{Name: p.name(rng)}
	case 3:
		name := p.name(rng)
		return pick[namespace.Op](rng,
			retain.RemoveSnapshot{Name: name}, retain.RenameSnapshot{OldName: name, NewName: p.name(rng)})
	}
	return retain.Thin{Now: hlc.Latest}
}

func (p *workload) dataOp(rng *rand.Rand, ino ids.Ino) contents.Op {
	off, length := rng.Int64N(20000), 1+rng.Int64N(9000)
	switch rng.IntN(16) {
	case 0, 1, 2, 3, 4, 5:
		return contents.Write{Ino: ino, Off: off}
	case 6, 7, 8, 9:
		return contents.Append{Ino: ino}
	case 10:
		return contents.Truncate{Ino: ino, Size: pick(rng, 0, off)}
	case 11:
		return contents.PunchHole{Ino: ino, Off: off, Len: length}
	case 12:
		return contents.ZeroRange{Ino: ino, Off: off, Len: length, KeepSize: rng.IntN(2) == 0}
	case 13:
		return contents.SetTimes{
			Ino: ino, Mtime: contents.Time{Kind: contents.TimeNow}, Atime: contents.Time{Kind: contents.TimeAt, At: off},
		}
	case 14:
		return contents.Allocate{Ino: ino, Off: off, Len: length}
	}
	clone := contents.Clone{Src: ino, SrcOff: off / 2, Dst: ino, DstOff: 30000 + off, Len: length}
	if off%3 > 0 && len(p.files) > 0 { // from any shard, and half of these from history
		clone.Src = p.files[int(length)%min(len(p.files), 6)]
		clone.From.Shard = ids.ShardOf(clone.Src, dataShards)
		if off%3 > 1 {
			clone.From.At = p.moments[max(0, len(p.moments)-1-int(length%8*length%64))]
		}
	}
	return clone
}
