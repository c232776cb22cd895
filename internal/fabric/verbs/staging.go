package verbs

// stagingBuffer is a registered ring buffer for outgoing payloads that must be copied. The bytes in
// [head, tail) are in flight.
type stagingBuffer struct {
	mem        []byte
	key        memoryKey
	head, tail uint64
}

// fill copies b into the buffer and points r at the copy. It returns false if the buffer is full.
func (s *stagingBuffer) fill(r *request, b []byte, maxInline int) bool {
	if len(b) == 0 {
		return true
	}
	size := uint64(len(s.mem))
	need := (uint64(len(b)) + 63) &^ 63
	at := s.tail % size
	if at+need > size { // a payload must be contiguous, so skip to the start
		need += size - at
		at = 0
	}
	if s.tail+need-s.head > size {
		return false
	}
	s.tail += need
	copy(s.mem[at:], b)
	r.local = s.key.addr + at
	r.lkey = s.key.local
	if len(b) <= maxInline {
		r.flags |= flagInline
	}
	return true
}
