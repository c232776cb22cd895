package contents

import (
	"bytes"
	"flag"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"dfs/internal/index"
	"dfs/internal/leaf/dataformat"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/tests/testenv"
)

var opsFlag = flag.Int("ops", 80, "length of a random program")

// files is the number of inodes that a random program uses, numbered from 1.
const files = 3

// oracle is a reference model that stores each file's bytes and whether each byte is data or a
// hole.
type oracle map[ids.Ino]*content

type content struct {
	data    []byte
	isData  []bool
	set     TimeMask
	a, m, c int64
}

func (w oracle) file(ino ids.Ino) *content {
	if w[ino] == nil {
		w[ino] = &content{}
	}
	return w[ino]
}

// resize truncates the file or extends it with a hole.
func (f *content) resize(size int64) {
	f.data = append(f.data, make([]byte, max(0, size-int64(len(f.data))))...)[:size]
	f.isData = append(f.isData, make([]bool, max(0, size-int64(len(f.isData))))...)[:size]
}

func (f *content) modified(now int64) { f.m, f.c, f.set = now, now, f.set|MtimeSet|CtimeSet }

func (f *content) put(off int64, data []byte, now int64) {
	f.resize(max(int64(len(f.data)), off+int64(len(data))))
	copy(f.data[off:], data)
	for i := range data {
		f.isData[off+int64(i)] = true
	}
	f.modified(now)
}

// zero punches a hole in the part of the range that is within the file.
func (f *content) zero(off, length int64) {
	for i := off; i < min(off+length, int64(len(f.data))); i++ {
		f.data[i], f.isData[i] = 0, false
	}
}

// apply executes an operation, without checking size limits.
func (w oracle) apply(op Op, data []byte, now int64) (kind errs.Kind, body []byte) {
	switch op := op.(type) {
	case Write:
		if len(data) > 0 {
			f := w.file(op.Ino)
			size := len(f.data)
			f.put(op.Off, data, now)
			return errs.OK, growthResult(int64(size), int64(len(f.data)))
		}
	case WriteMany:
		f := w.file(op.Ino)
		size := len(f.data)
		for _, p := range op.Parts {
			f.put(p.Off, data[:p.Len], now)
			data = data[p.Len:]
		}
		return errs.OK, growthResult(int64(size), int64(len(f.data)))
	case Append:
		at := 0
		if w[op.Ino] != nil {
			at = len(w[op.Ino].data)
		}
		if len(data) > 0 {
			w.file(op.Ino).put(int64(at), data, now)
		}
		return errs.OK, encodeSize(int64(at))
	case Truncate:
		w.file(op.Ino).resize(op.Size)
		w.file(op.Ino).modified(now)
		return errs.OK, encodeSize(op.Size)
	case SetTimes:
		w.file(op.Ino).setTimes(op, now)
	case Touch:
		for _, t := range op.Files {
			if f := w[t.Ino]; f != nil && f.set&AtimeSet != 0 && (f.a == t.OldAtime || max(f.a, f.c) < t.At) {
				f.a = t.At
			}
		}
	case Drop:
		for _, ino := range op.Inos {
			delete(w, ino)
		}
	case PunchHole:
		if op.Len == 0 {
			return errs.Invalid, nil
		}
		w.file(op.Ino).zero(op.Off, op.Len)
		w.file(op.Ino).modified(now)
		return errs.OK, encodeSize(op.Len)
	case ZeroRange:
		if op.Len == 0 {
			return errs.Invalid, nil
		}
		f := w.file(op.Ino)
		f.zero(op.Off, op.Len)
		if !op.KeepSize {
			f.resize(max(int64(len(f.data)), op.Off+op.Len))
		}
		f.modified(now)
		return errs.OK, encodeSize(op.Len)
	case Allocate:
		if op.Len == 0 {
			return errs.Invalid, nil
		}
		f := w.file(op.Ino)
		if end := op.Off + op.Len; !op.KeepSize && end > int64(len(f.data)) {
			f.resize(end)
		}
		f.modified(now)
		return errs.OK, encodeSize(op.Len)
	case Clone:
		return w.clone(op, now)
	}
	return errs.OK, nil
}

func (f *content) setTimes(op SetTimes, now int64) {
	for _, s := range []struct {
		t     Time
		field *int64
		bit   TimeMask
	}{{op.Atime, &f.a, AtimeSet}, {op.Mtime, &f.m, MtimeSet}} {
		if s.t.Kind != TimeOmit {
			f.set |= s.bit
			*s.field = now
			if s.t.Kind == TimeAt {
				*s.field = s.t.At
			}
		}
	}
	if !op.KeepCtime {
		f.c, f.set = now, f.set|CtimeSet
	}
}

func (w oracle) clone(op Clone, now int64) (errs.Kind, []byte) {
	if op.Src == op.Dst && op.Len > 0 && max(op.SrcOff, op.DstOff) < min(op.SrcOff, op.DstOff)+op.Len {
		return errs.Invalid, nil
	}
	src := w[op.Src]
	if src == nil || op.SrcOff >= int64(len(src.data)) || op.Len == 0 {
		return errs.OK, encodeSize(0)
	}
	end := min(op.SrcOff+op.Len, int64(len(src.data)))
	data, isData := slices.Clone(src.data[op.SrcOff:end]), slices.Clone(src.isData[op.SrcOff:end])
	dst := w.file(op.Dst)
	dst.put(op.DstOff, data, now)
	copy(dst.isData[op.DstOff:], isData)
	return errs.OK, encodeSize(end - op.SrcOff)
}

// dump formats all files, with a dot for each byte of a hole.
func (w oracle) dump() string {
	var b strings.Builder
	for ino := ids.Ino(1); ino <= files; ino++ {
		f := w[ino]
		if f == nil {
			fmt.Fprintf(&b, "%d: no record\n", ino)
			continue
		}
		a := Attr{Size: int64(len(f.data)), Set: f.set, Atime: f.a, Mtime: f.m, Ctime: f.c}
		text := bytes.Clone(f.data)
		for i, isData := range f.isData {
			if isData {
				a.Bytes++
			} else {
				text[i] = '.'
			}
		}
		fmt.Fprintf(&b, "%d: %s\n%s\n", ino, describe(a), text)
	}
	return b.String()
}

// dump formats the real state in the same way as oracle.dump.
func (h *harness) dump(r index.Reader) string {
	var b strings.Builder
	for ino := ids.Ino(1); ino <= files; ino++ {
		a, ok := Stat(r, ino)
		if !ok {
			fmt.Fprintf(&b, "%d: no record\n", ino)
			continue
		}
		text := h.read(r, ino, 0, MaxSize)
		Map(r, ino, 0, MaxSize, func(p Piece) bool {
			if p.Hole {
				copy(text[p.FileOff:], bytes.Repeat([]byte{'.'}, int(p.Len)))
			}
			return true
		})
		a.Extents, a.Generation = 0, 0
		fmt.Fprintf(&b, "%d: %s\n%s\n", ino, describe(a), text)
	}
	return b.String()
}

// generator produces random operations on a few small files.
type generator struct{ rng *rand.Rand }

func (p generator) ino() ids.Ino     { return 1 + ids.Ino(p.rng.IntN(files)) }
func (p generator) upTo(n int) int64 { return int64(p.rng.IntN(n + 1)) }
func (p generator) coin() bool       { return p.rng.IntN(2) == 0 }
func (p generator) data(n int) []byte {
	return bytes.Repeat([]byte{byte('a' + p.rng.IntN(26))}, p.rng.IntN(n))
}

func (p generator) time() Time { return Time{TimeKind(p.rng.IntN(3)), p.rng.Int64() - p.rng.Int64()} }

func (p generator) op() (Op, []byte) {
	const size = 700
	ino, off, length, keep := p.ino(), p.upTo(size), p.upTo(100), p.coin()
	quota := ids.Quota(p.upTo(2))
	switch p.rng.IntN(20) {
	case 0, 1, 2, 3:
		return Write{Ino: ino, Off: off, Quota: quota}, p.data(60)
	case 4: // aligned blocks, to exercise exact overwrites
		return Write{Ino: ino, Off: off / 16 * 16}, bytes.Repeat([]byte{'='}, 16)
	case 5, 6:
		return Append{Ino: ino, Quota: quota}, p.data(30)
	case 7:
		return Truncate{ino, off, 0}, nil
	case 8:
		return Truncate{ino, 0, 0}, nil
	case 9:
		return SetTimes{ino, p.time(), p.time(), keep}, nil
	case 10:
		if p.rng.IntN(4) > 0 {
			return PunchHole{ino, off, length}, nil
		}
		return Drop{[]ids.Ino{ino, p.ino()}}, nil
	case 11:
		return PunchHole{ino, off, length}, nil
	case 12:
		return ZeroRange{ino, off, length, keep}, nil
	case 13:
		return Allocate{ino, off, length, keep}, nil
	case 14:
		return Clone{Src: ino, SrcOff: off, Dst: p.ino(), DstOff: p.upTo(size), Len: p.upTo(300), Quota: quota}, nil
	case 15: // operations are 10 apart
		return Touch{[]Access{{ino, 10 * p.upTo(*opsFlag), off}, {p.ino(), 10 * p.upTo(*opsFlag), -off}}}, nil
	case 18, 19:
		return p.writeMany(ino, quota)
	case 16:
		return Charge{quota, []ids.Ino{ino, p.ino()}}, nil
	default:
		return Prune{}, nil
	}
}

// writeMany returns a WriteMany whose parts may overlap.
func (p generator) writeMany(ino ids.Ino, quota ids.Quota) (Op, []byte) {
	op, data := WriteMany{Ino: ino, Quota: quota}, []byte(nil)
	for range 1 + p.rng.IntN(4) {
		part := append(p.data(20), 'm')
		op.Parts = append(op.Parts, Part{Off: p.upTo(700), Len: int64(len(part))})
		data = append(data, part...)
	}
	return op, data
}

// TestRandomPrograms runs random operations against the oracle. After each one it compares the
// result, contents, sizes and times, checks O2, O3 and O6, and checks that a failure changed
// nothing (O5). At the end it rereads historical states (O4). A second replica that has different
// LSNs and commits in batches must produce the same results and digests (O1).
func TestRandomPrograms(t *testing.T) {
	seeds := 8
	if testing.Short() {
		seeds = 4
	}
	for seed := range testenv.Seeds(t, 0, seeds) {
		t.Run(fmt.Sprintf("seed=%d", seed), func(t *testing.T) { newRun(t, seed).run() })
	}
}

// run is the state of one random program.
type run struct {
	*harness
	w       oracle
	p       generator
	trace   strings.Builder // operations so far, for failure messages
	history map[hlc.Timestamp]string
	digest  uint64 // digest after the previous operation
	replica *harness
	tx      *index.Tx // the replica's open transaction

	delayed []rewrite
}

func newRun(t *testing.T, seed uint64) *run {
	r := &run{harness: newHarness(t), w: oracle{}, p: generator{rand.New(rand.NewPCG(seed, 2))}, replica: newHarness(t)}
	r.replica.next, r.replica.step = 1<<40, 128
	r.history = map[hlc.Timestamp]string{0: r.w.dump()}
	r.digest = Digest(r.r())
	return r
}

func (r *run) run() {
	for range *opsFlag {
		op, data := r.p.op()
		r.applyAndCompare(op, data)
		r.defragmentSometimes()
		if r.p.rng.IntN(40) == 0 { // enough extents for a new generation
			for i := range int64(maxInlineDelete) {
				r.applyAndCompare(Write{Ino: 1, Off: 10 * i}, []byte("burst"))
			}
		}
		if r.p.rng.IntN(7) == 0 {
			r.commit()
			if b := Digest(r.replica.x.At(shard, r.now)); b != r.digest {
				r.t.Fatalf("O1: %sdigests %x and %x", &r.trace, r.digest, b)
			}
		}
	}
	r.commit()
	r.replica.now = r.now
	for _, at := range slices.Sorted(maps.Keys(r.history)) {
		want := r.history[at]
		if r.p.rng.IntN(3) > 0 {
			continue
		}
		readAt := at + hlc.Timestamp(r.p.rng.IntN(10)) // operations are 10 apart
		if got := r.dump(r.at(readAt)); got != want {
			r.t.Fatalf("O4: %sas of %d:\n%s\nwant:\n%s", &r.trace, readAt, got, want)
		}
		if got := r.replica.dump(r.replica.at(readAt)); got != want {
			r.t.Fatalf("O4: %sreplica as of %d:\n%s\nwant:\n%s", &r.trace, readAt, got, want)
		}
	}
}

// defragmentSometimes reads a run for a later Defragment, or applies one that it has read before. To
// the oracle that does nothing, whether or not it succeeds (O7).
func (r *run) defragmentSometimes() {
	if r.p.coin() {
		if w, ok := r.readRun(r.p.ino(), r.p.upTo(700), 2+r.p.rng.IntN(6)); ok {
			r.delayed = append(r.delayed, w)
		}
	} else if len(r.delayed) > 0 {
		w := r.delayed[0]
		r.delayed = r.delayed[1:]
		r.applyAndCompare(w.op, w.data)
	}
}

// applyAndCompare executes an operation on both replicas and the oracle, and compares them.
func (r *run) applyAndCompare(op Op, data []byte) {
	fmt.Fprintf(&r.trace, "%d %T%+v %q\n", r.now+10, op, op, data)
	kind, body := r.do(op, data)
	want, wantBody := r.w.apply(op, data, int64(r.now))
	switch op.(type) {
	case Prune, Defragment: // the oracle has no extents
		want, wantBody = kind, body
	}
	if kind != want || !bytes.Equal(body, wantBody) {
		r.t.Fatalf("%s%v %x, want %v %x", &r.trace, kind, body, want, wantBody)
	}
	before := r.digest
	r.digest = Digest(r.r())
	if kind != errs.OK && r.digest != before {
		r.t.Fatalf("O5: %sfailed and changed the state", &r.trace)
	}
	if r.tx == nil {
		r.tx = r.replica.x.Begin()
	}
	k, b := Apply(dataformat.Current, r.tx.Writer(shard, r.now), r.now, op.Encode(), r.replica.appendToLog(data))
	if k != kind || !bytes.Equal(b, body) {
		r.t.Fatalf("O1: %s%v %x at one replica, %v %x at another", &r.trace, kind, body, k, b)
	}
	r.history[r.now] = r.w.dump()
	if got := r.dump(r.r()); got != r.history[r.now] {
		r.t.Fatalf("%sstate:\n%s\nwant:\n%s", &r.trace, got, r.history[r.now])
	}
	r.check()
	r.checkSeeks()
}

// checkSeeks compares SeekData and SeekHole with the oracle at a random offset.
func (r *run) checkSeeks() {
	ino, off := r.p.ino(), r.p.upTo(800)
	var isData []bool
	if f := r.w[ino]; f != nil {
		isData = f.isData
	}
	first := func(data bool) (int64, bool) {
		if off >= int64(len(isData)) {
			return 0, false
		}
		if i := slices.Index(isData[off:], data); i >= 0 {
			return off + int64(i), true
		}
		return int64(len(isData)), !data // the end of the file counts as a hole
	}
	wantData, hasData := first(true)
	wantHole, hasHole := first(false)
	if at, ok := SeekData(r.r(), ino, off); ok != hasData || ok && at != wantData {
		r.t.Fatalf("%sSeekData of %d from %d: %d %v, want %d %v", &r.trace, ino, off, at, ok, wantData, hasData)
	}
	if at, ok := SeekHole(r.r(), ino, off); ok != hasHole || at != wantHole {
		r.t.Fatalf("%sSeekHole of %d from %d: %d %v, want %d %v", &r.trace, ino, off, at, ok, wantHole, hasHole)
	}
}

func (r *run) commit() {
	if r.tx != nil {
		if err := r.tx.Commit(); err != nil {
			r.t.Fatal(err)
		}
		r.tx = nil
	}
}
