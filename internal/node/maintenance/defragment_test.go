package maintenance

import (
	"bytes"
	"testing"
	"time"

	"dfs/internal/fs/contents"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
)

const fragments, fragmentSize = 1024, 64

// fragment writes the file in small pieces, and returns its contents.
func (f file) fragment() (data []byte) {
	for i := range fragments {
		piece := bytes.Repeat([]byte{byte(i), byte(i >> 8)}, fragmentSize/2)
		f.writeAt(len(data), piece)
		data = append(data, piece...)
	}
	return data
}

func (f file) pieces() (n int) {
	contents.Map(f.at(hlc.Latest), f.ino, 0, versionSize, func(contents.Piece) bool { n++; return true })
	return n
}

// Defragmentation changes neither the contents nor the attributes, and then comes to rest.
func TestDefragment(t *testing.T) {
	for _, g := range bothGroups {
		simulate(t, func(w *world) {
			f := w.file(ids.RootIno, g)
			data := f.fragment()
			before, _ := contents.Stat(f.at(hlc.Latest), f.ino)
			w.pass(10 * defragmentPeriod)
			after, _ := contents.Stat(f.at(hlc.Latest), f.ino)
			if f.pieces() > 4 || !bytes.Equal(f.read(hlc.Latest), data) || after != before {
				w.Errorf("group %d: %d pieces, other contents, or the attributes %+v", g, f.pieces(), after)
			}
			end := w.nodes[g].log.End()
			if w.pass(10 * defragmentPeriod); w.nodes[g].log.End() != end {
				w.Errorf("group %d still writes", g)
			}
		})
	}
}

// Wrong bytes must not get a new checksum.
func TestDefragmentChecksData(t *testing.T) {
	simulate(t, func(w *world) {
		f := w.file(ids.RootIno, near)
		f.writeAt(0, []byte("abcdef"))
		f.writeAt(3, []byte("ghi"))
		var run contents.Run
		contents.Extents(f.at(hlc.Latest), f.ino, f.ino+1, func(e contents.Extent, _ bool) bool {
			run = append(run, e)
			return true
		})
		if data, err := readRun(w.Context(), w.Replica(near), run); err != nil || string(data) != "abcghi" {
			w.Fatalf("the run has %q, %v", data, err)
		}
		run[0].Off++
		if data, err := readRun(w.Context(), w.Replica(near), run); errs.KindOf(err) != errs.Corrupt {
			w.Errorf("at a wrong offset, the run has %q, %v", data, err)
		}
	})
}

// A clone stays as it is, also after a move.
func TestDefragmentSkipsClones(t *testing.T) {
	simulate(t, func(w *world) {
		source, clone := w.file(ids.RootIno, near), w.file(ids.RootIno, near)
		w.nodes[near].follower.Store(true)
		length := int64(len(source.fragment()))
		for off := int64(0); off < length; off += contents.MaxPieces * fragmentSize {
			w.submit(1, contents.Clone{Src: source.ino, SrcOff: off, Dst: clone.ino, DstOff: off, Len: length}.Encode(), nil)
		}
		w.Move(far, 1)
		w.pass(time.Minute)
		pieces := func(f file) (n int) {
			rows := w.Replica(far).Index.At(1, hlc.Latest)
			contents.Map(rows, f.ino, 0, length, func(contents.Piece) bool { n++; return true })
			return n
		}
		if pieces(source) > 4 || pieces(clone) != fragments {
			w.Errorf("the source has %d pieces, and its clone %d", pieces(source), pieces(clone))
		}
	})
}

// MT4: defragmentation waits while it would do harm, and goes on afterwards.
func TestDefragmentWaits(t *testing.T) {
	const tight = fragments * fragmentSize // the copy alone would take half
	for name, set := range map[string]func(w *world, dir ids.Ino, on bool){
		"not the leader": func(w *world, _ ids.Ino, on bool) { w.nodes[far].follower.Store(on) },
		"a low disk":     func(w *world, _ ids.Ino, on bool) { w.nodes[far].lowOnSpace.Store(on) },
		"the cluster's budget": func(w *world, _ ids.Ino, on bool) {
			w.setBudget(map[bool]uint64{true: tight}[on])
		},
		"a directory's budget": func(w *world, dir ids.Ino, on bool) {
			history := map[bool]uint64{true: tight, false: 1 << 30}[on]
			w.do(namespace.SetQuota{Dir: dir, Limits: namespace.Limits{History: history}})
		},
	} {
		t.Run(name, func(t *testing.T) {
			simulate(t, func(w *world) {
				dir := w.create(ids.RootIno, namespace.Directory)
				f := w.file(dir, far)
				f.fragment()
				set(w, dir, true)
				if w.pass(10 * defragmentPeriod); f.pieces() != fragments {
					w.Errorf("the file has %d pieces", f.pieces())
				}
				set(w, dir, false)
				if w.pass(time.Minute); f.pieces() > 4 {
					w.Errorf("afterwards the file has %d pieces", f.pieces())
				}
			})
		})
	}
}

// A file that is overwritten all the time is not also rewritten all the time, and loses no write.
func TestDefragmentBusyFile(t *testing.T) {
	simulate(t, func(w *world) {
		f, copies := w.file(ids.RootIno, far), 0
		data := f.fragment()
		for round := range 60 {
			for off := 0; off < len(data); off += len(data) / 64 {
				data[off] = byte(round)
				f.writeAt(off, data[off:off+1])
			}
			before := f.pieces()
			if w.pass(3 * defragmentPeriod); f.pieces() < before {
				copies++
			}
		}
		w.pass(5 * time.Minute)
		if !bytes.Equal(f.read(hlc.Latest), data) || f.pieces() > 4 || copies > 20 {
			w.Errorf("other contents, or %d pieces after %d copies", f.pieces(), copies)
		}
	})
}
