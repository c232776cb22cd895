package archive

import (
	"container/list"
	"math/big"
	"slices"
)

// A shelf decides which blocks of the downloaded packs stay in a blockFile. It is not safe for concurrent use.
//
// To drop the least recently used pack is not enough. A database has pages in the pack of every
// round, and most of each pack is overwritten or far away in the file. If those packs exceed the
// file, a copy of the database would download a pack for nearly every page. So read-ahead marks the
// spans that a reader will need as wanted. To make room, the shelf first trims packs down to
// their wanted blocks. A pack is then downloaded once for all of the data that is marked.
type shelf struct {
	file  *blockFile
	packs map[int]*shelvedPack // by number
	// Each pack with blocks is in one of these lists, the least recently used first. The packs in
	// trimmed had only wanted blocks when they got there.
	untrimmed, trimmed list.List
	trimmedBlocks      int
	// dropped is told of a pack that is about to lose blocks.
	dropped func(number int)
}

type shelvedPack struct {
	number int
	blocks []block // in ascending order
	wanted big.Int // has a bit for each index of a block

	list    *list.List // nil if the pack has no blocks
	element *list.Element
}

func (s *shelf) pack(number int) *shelvedPack {
	if s.packs[number] == nil {
		s.packs[number] = &shelvedPack{number: number}
	}
	return s.packs[number]
}

// has reports whether a span is on the shelf.
func (s *shelf) has(sp span) bool {
	_, ok := covering(s.pack(sp.blob.pack).blocks, sp)
	return ok
}

// want marks a span that a reader will need, whether or not the span is on the shelf yet.
func (s *shelf) want(sp span) {
	p := s.pack(sp.blob.pack)
	from, to := blocksOf(sp)
	for i := from; i < to; i++ {
		p.wanted.SetBit(&p.wanted, i, 1)
	}
}

// unwant takes back the mark of a span that a reader has got. A block that the span does not fill to its end stays
// marked, because the next span of the file often begins there.
func (s *shelf) unwant(sp span) {
	p := s.pack(sp.blob.pack)
	from, _ := blocksOf(sp)
	for i := from; i < (sp.blob.off+sp.off+sp.len)/blockBytes; i++ {
		p.wanted.SetBit(&p.wanted, i, 0)
	}
}

// get returns the bytes of a span, or nil if the span is not on the shelf. If the file fails, get drops the pack.
func (s *shelf) get(sp span) ([]byte, error) {
	p := s.pack(sp.blob.pack)
	blocks, ok := covering(p.blocks, sp)
	if !ok {
		return nil, nil
	}
	data, err := s.file.read(blocks)
	if err != nil {
		s.drop(p)
		return nil, err
	}
	s.place(p, &s.untrimmed, p.blocks)
	return data[(sp.blob.off+sp.off)%blockBytes:][:sp.len], nil
}

// put stores the contents of a pack. Of a pack that is larger than the file, it stores as many wanted blocks as fit.
// If the file fails to grow, put makes do with the room that the file has, and returns the error all the same.
func (s *shelf) put(number int, contents []byte) error {
	err := s.tryPut(s.pack(number), contents)
	if err != nil {
		_ = s.tryPut(s.pack(number), contents)
	}
	return err
}

func (s *shelf) tryPut(p *shelvedPack, contents []byte) error {
	s.file.release(p.blocks...)
	s.place(p, nil, nil)
	capacity := s.file.capacity()
	count := blocksFor(len(contents))
	var indexes []int
	for i := 0; i < count && len(indexes) < capacity; i++ {
		if count <= capacity || p.wanted.Bit(i) == 1 {
			indexes = append(indexes, i)
		}
	}
	for s.file.used()+len(indexes) > capacity {
		s.evict()
	}
	blocks, err := s.file.write(contents, indexes)
	s.place(p, &s.untrimmed, blocks)
	return err
}

// evict trims or drops one pack. Wanted blocks get at most three quarters of the file, because a reader that has
// stopped leaves its marks behind.
func (s *shelf) evict() {
	if s.untrimmed.Len() == 0 || s.trimmedBlocks > s.file.capacity()*3/4 {
		p := s.trimmed.Front().Value.(*shelvedPack)
		p.wanted = big.Int{}
		s.drop(p)
		return
	}
	p := s.untrimmed.Front().Value.(*shelvedPack)
	s.dropped(p.number)
	var kept []block
	for _, b := range p.blocks {
		if p.wanted.Bit(int(b.index)) == 1 {
			kept = append(kept, b)
		} else {
			s.file.release(b)
		}
	}
	s.place(p, &s.trimmed, slices.Clip(kept))
}

func (s *shelf) drop(p *shelvedPack) {
	s.dropped(p.number)
	s.file.release(p.blocks...)
	s.place(p, nil, nil)
}

// place sets the blocks of a pack. If there are any, it moves the pack to the end of a list.
func (s *shelf) place(p *shelvedPack, to *list.List, blocks []block) {
	if p.list == &s.trimmed {
		s.trimmedBlocks -= len(p.blocks)
	}
	if p.list != nil {
		p.list.Remove(p.element)
	}
	p.blocks = blocks
	p.list = nil
	p.element = nil
	if len(blocks) == 0 {
		return
	}
	p.list = to
	p.element = to.PushBack(p)
	if to == &s.trimmed {
		s.trimmedBlocks += len(blocks)
	}
}
