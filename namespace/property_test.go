package namespace

import (
	"bytes"
	"flag"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"dfs/internal/index"
	"dfs/internal/leaf/dataformat"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/retention"
	"dfs/namespace/retain"
	"dfs/tests/testenv"
)

var opsFlag = flag.Int("ops", 150, "length of a random program")

// generator produces random operations. It uses few names and mostly allocated inode numbers, so
// that many operations succeed.
type generator struct {
	rng  *rand.Rand
	next func() ids.Ino // returns the next inode number, the upper bound for random picks
}

func (p *generator) ino() ids.Ino { return 1 + ids.Ino(p.rng.Uint64N(uint64(p.next()))) }

// dir picks a directory, favouring the root so that a tree can grow.
func (p *generator) dir() ids.Ino {
	if p.rng.IntN(3) == 0 {
		return ids.RootIno
	}
	return p.ino()
}

func (p *generator) name() string {
	names := []string{"a", "b", "c", "aa", "b", "c", "a", ".", "x/y", "a", "b", "c"}
	return names[p.rng.IntN(len(names))]
}

func (p *generator) pick(values ...uint32) uint32 { return values[p.rng.IntN(len(values))] }

func (p *generator) members() []ids.NodeID {
	return [][]ids.NodeID{{1, 2, 3}, {1, 2}, {2, 3}, {3}, {1, 2, 3}, nil}[p.rng.IntN(6)]
}

// timestamp picks the timestamp of an operation. Operations are 10 apart.
func (p *generator) timestamp() int64 { return 10 * p.rng.Int64N(int64(*opsFlag)) }

func (p *generator) inos() (list []ids.Ino) {
	for range p.rng.IntN(6) {
		list = append(list, p.ino())
	}
	return list
}

func (p *generator) op() Op {
	node := ids.NodeID(1 + p.rng.IntN(3))
	xattrs := []string{"user.a", "user.b", CapabilityXattr}
	xattr := xattrs[p.rng.IntN(len(xattrs))]
	coin := p.rng.IntN(2) == 0
	switch p.rng.IntN(29) {
	case 0, 1, 2, 3, 4:
		return Create{Parent: p.dir(), Name: p.name(), Exclusive: coin, UID: p.pick(0, 5), GID: p.pick(0, 6),
			Umask: p.pick(0, 0o22),
			Mode:  p.pick(0o40000, 0o40000, 0o100000, 0o20000, 0o10000) | p.pick(0o755, 0o2775, 0o4711, 0o666), Rdev: 9}
	case 5:
		return Create{Parent: p.dir(), Name: p.name(), Mode: 0o120777, Target: "t", Umask: 0o22}
	case 6:
		return Tmpfile{Parent: p.dir(), Mode: 0o600, Linkable: coin}
	case 7:
		return Link{Ino: p.ino(), Parent: p.dir(), Name: p.name()}
	case 8, 9:
		return Unlink{Parent: p.dir(), Name: p.name()}
	case 10:
		return Rmdir{Parent: p.dir(), Name: p.name()}
	case 11, 12, 13, 14:
		return Rename{OldParent: p.dir(), OldName: p.name(), NewParent: p.dir(), NewName: p.name(),
			Flags: RenameFlags(p.pick(0, 0, 0, 1, 2, 2, 3, 4, 5, 6) | p.pick(0, uint32(RenameAdmitted))), UID: 1}
	case 15:
		return SetAttr{Ino: p.ino(), Valid: AttrMask(p.rng.Uint32()) & attrAll,
			Mode: p.pick(0o777, 0o6755, 0o40600, 0o2666),
			UID:  p.pick(0, 5), GID: p.pick(0, 6), Atime: p.rng.Int64(), Mtime: -p.rng.Int64(), Ctime: 5}
	case 16:
		return SetXattr{
			Ino: p.ino(), Name: xattr, Value: []byte{byte(p.pick(0, 1, 255))},
			Flags: XattrFlags(p.pick(0, 0, 0, 1, 2, 3)),
		}
	case 17:
		if p.rng.IntN(3) == 0 {
			return SetFlags{p.ino(), FileFlags(p.pick(0, 0, 0, 0x10, 0x20, 0xc0))}
		}
		if coin {
			return Touch{[]Access{{p.ino(), p.timestamp(), p.timestamp()}, {p.ino(), p.timestamp(), -p.rng.Int64()}}}
		}
		return RemoveXattr{Ino: p.ino(), Name: xattr}
	case 18:
		if coin {
			return Dropped{p.inos()}
		}
		return Announce{}
	case 19, 20, 21, 22:
		return p.retentionOp(coin)
	case 23, 24:
		return SetQuota{
			Dir: p.ino(), Limits: Limits{Bytes: uint64(p.pick(0, 0, 9)), Files: uint64(p.pick(0, 0, 2, 5, 50))},
		}
	case 25:
		if p.rng.IntN(4) == 0 {
			return Inherited{ids.Quota(p.ino())}
		}
		return Inherit{Dir: p.ino(), After: []string{"", "", "", "a"}[p.rng.IntN(4)]}
	default:
		if coin {
			return Reap{Members: p.members(), Absent: p.members(), Inos: append(p.inos(), p.inos()...)}
		}
		return Waive{Node: node, Before: hlc.Timestamp(p.timestamp()), Keep: p.inos(), Free: p.inos()}
	}
}

// retentionOp picks a retention or snapshot operation, with periods short enough to elapse in the
// test.
func (p *generator) retentionOp(coin bool) Op {
	switch p.rng.IntN(6) {
	case 0:
		return retain.SetPolicy{Policy: retention.Policy{All: time.Duration(p.pick(0, 30, 100)),
			Thin: []retention.Tier{{Every: 20, For: 200}, {Every: 100, For: 900}}}}
	case 1, 2:
		if coin {
			return retain.RemoveSnapshot{Dir: ids.RootIno, Name: p.name()}
		}
		return retain.Snapshot{Dir: ids.RootIno, Name: p.name()}
	case 3:
		return retain.RenameSnapshot{Dir: ids.RootIno, OldName: p.name(), NewName: p.name()}
	}
	return retain.Thin{Now: hlc.Timestamp(p.rng.IntN(3000))}
}

// TestRandomPrograms runs random operations against the oracle. After each one it compares the
// error kind (T10) and the state (T19), checks T2, T3, T6 and T11, and checks that a failure changed
// nothing (T5). At the end it rereads historical states (T4). A second replica that commits in
// batches must produce the same results and digests (T1).
func TestRandomPrograms(t *testing.T) {
	seeds := 14
	if testing.Short() {
		seeds = 8
	}
	for seed := range testenv.Seeds(t, 0, seeds) {
		t.Run(fmt.Sprintf("seed=%d", seed), func(t *testing.T) { runProgram(t, seed) })
	}
}

func runProgram(t *testing.T, seed uint64) {
	h, w := newHarness(t), newOracle()
	replica := &replica{x: index.New(index.NewMem(), index.Config{})}
	p := &generator{rng: rand.New(rand.NewPCG(seed, 1)), next: func() ids.Ino { return w.next }}
	var trace strings.Builder
	history := map[hlc.Timestamp]string{0: w.dump()}
	before := Digest(h.r())
	for i := range *opsFlag {
		op := p.op()
		if i == 0 {
			op = Init{UID: 3}
		}
		fmt.Fprintf(&trace, "%d %T%+v\n", h.now+10, op, op)
		kind, body := h.do(op)
		if want := w.apply(op, int64(h.now)); kind != want {
			t.Fatalf("%s%v, want %v", &trace, kind, want)
		}
		digest := Digest(h.r())
		if kind != errs.OK && (digest != before || body != nil) {
			t.Fatalf("T5: %sfailed and changed the state", &trace)
		}
		before = digest
		replica.apply(t, h.now, op, kind, body)
		history[h.now] = w.dump()
		if got := dump(h.r()); got != history[h.now] {
			t.Fatalf("%sstate:\n%s\nwant:\n%s", &trace, got, history[h.now])
		}
		h.check()
		if p.rng.IntN(7) == 0 {
			replica.commit(t)
			if b := Digest(replica.x.At(ids.Namespace, h.now)); b != digest {
				t.Fatalf("T1: %sdigests %x and %x", &trace, digest, b)
			}
		}
	}
	replica.commit(t)
	for _, at := range slices.Sorted(maps.Keys(history)) {
		want := history[at]
		if p.rng.IntN(2) == 0 {
			continue
		}
		readAt := at + hlc.Timestamp(p.rng.IntN(10)) // operations are 10 apart
		if got := dump(h.at(readAt)); got != want {
			t.Fatalf("T4: %sas of %d:\n%s\nwant:\n%s", &trace, readAt, got, want)
		}
		if a, b := Digest(h.at(at)), Digest(replica.x.At(ids.Namespace, at)); a != b {
			t.Fatalf("T1: %sdigests as of %d: %x and %x", &trace, at, a, b)
		}
	}
}

// replica applies many operations in one transaction.
type replica struct {
	x  *index.Index
	tx *index.Tx
}

func (r *replica) apply(t *testing.T, now hlc.Timestamp, op Op, kind errs.Kind, body []byte) {
	if r.tx == nil {
		r.tx = r.x.Begin()
	}
	k, b := Apply(dataformat.Current, r.tx.Writer(ids.Namespace, now), now, op.Encode())
	if k != kind || !bytes.Equal(b, body) {
		t.Fatalf("T1: %+v: %v %x at one replica, %v %x at another", op, kind, body, k, b)
	}
}

func (r *replica) commit(t *testing.T) {
	if r.tx != nil {
		if err := r.tx.Commit(); err != nil {
			t.Fatal(err)
		}
		r.tx = nil
	}
}
