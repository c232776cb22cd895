package archive

import (
	"bytes"
	"math/rand/v2"
	"os"
	"testing"
)

func newTestShelf(t *testing.T, blocks int) *shelf {
	s := &shelf{file: newBlockFile(t.TempDir(), int64(blocks)*blockBytes), packs: map[int]*shelvedPack{}, dropped: func(int) {}}
	t.Cleanup(s.file.close)
	return s
}

func spanOf(pack, off, length int) span {
	return span{blob: blob{pack: pack, off: off, len: length}, len: length}
}

// A shelf returns the right bytes or none, and loses no slot, even if its file fails or forgets.
func TestShelfAtRandom(t *testing.T) {
	for seed := range uint64(20) {
		rng := rand.New(rand.NewPCG(seed, 0))
		capacity := rng.IntN(40)
		s := newTestShelf(t, capacity)
		packs := make([][]byte, 12)
		for i := range packs {
			packs[i] = make([]byte, 1+rng.IntN(12*blockBytes))
			_, _ = rand.NewChaCha8([32]byte{byte(i)}).Read(packs[i])
		}
		for range 500 {
			number := rng.IntN(len(packs))
			off := rng.IntN(len(packs[number]))
			sp := spanOf(number, off, 1+rng.IntN(len(packs[number])-off))
			switch n := rng.IntN(100); {
			case n < 20:
				s.want(sp)
			case n < 35:
				s.unwant(sp)
			case n < 60:
				err := s.put(number, packs[number])
				if fits := blocksFor(len(packs[number])) <= s.file.capacity(); err != nil || fits && !s.has(sp) {
					t.Fatalf("seed %d: a pack that fits is not on the shelf: %v", seed, err)
				}
			case n == 60 && s.file.file != nil:
				_, _ = s.file.file.WriteAt(make([]byte, 100), rng.Int64N(int64(capacity)*blockBytes))
			case n == 61 && s.file.file != nil:
				working := s.file.file
				s.file.file, _ = os.OpenFile("/dev/full", os.O_RDWR, 0)
				_ = s.put(number, packs[number])
				s.file.close()
				s.file.file = working
			default:
				if data, _ := s.get(sp); data != nil && !bytes.Equal(data, packs[number][off:][:sp.len]) {
					t.Fatalf("seed %d: wrong bytes for %+v", seed, sp)
				}
			}
			held := 0
			for _, p := range s.packs {
				held += len(p.blocks)
			}
			if held != s.file.used() || s.file.slots > capacity {
				t.Fatalf("seed %d: the packs have %d blocks, and the file %d in %d slots", seed, held, s.file.used(), s.file.slots)
			}
		}
	}
}

// The number of packs costs neither descriptors nor room.
func TestShelfWithManyPacks(t *testing.T) {
	const count = 5000
	s := newTestShelf(t, count)
	before, _ := os.ReadDir("/proc/self/fd")
	for number := range count {
		if err := s.put(number, []byte{byte(number)}); err != nil {
			t.Fatal(err)
		}
	}
	if after, _ := os.ReadDir("/proc/self/fd"); len(after) > len(before)+1 {
		t.Errorf("the shelf has taken %d descriptors", len(after)-len(before))
	}
	for number := range count {
		if data, err := s.get(spanOf(number, 0, 1)); !bytes.Equal(data, []byte{byte(number)}) {
			t.Fatalf("pack %d has %v: %v", number, data, err)
		}
	}
}
