package buffers

import "sync/atomic"

// A Ref is one holder's reference to a buffer. One goroutine at a time may use a Ref, but the Refs
// of one buffer are independent. A nil Ref refers to no buffer.
type Ref struct {
	bytes    []byte // a part of memory
	memory   []byte
	holders  *atomic.Int32 // nil until the buffer is shared
	released bool
}

// Own returns the only Ref of b. Nothing else may keep a part of b[:cap(b)] after the release.
func Own(b []byte) *Ref { return &Ref{bytes: b, memory: b[:cap(b)]} }

// New returns the only Ref of n bytes, which may hold another user's data. The bytes follow room
// spare bytes, for Enclose.
func New(room, n int) *Ref {
	r := Own(Get(room + n))
	r.bytes = r.bytes[room:]
	return r
}

// Bytes returns the bytes of r, which are valid until r is released. They must not be modified once
// the buffer has been shared.
func (r *Ref) Bytes() []byte {
	if r == nil {
		return nil
	}
	r.check()
	return r.bytes
}

func (r *Ref) check() {
	if r.released {
		panic("buffers: use of a released Ref")
	}
}

// Share returns a Ref of the same bytes for another holder.
func (r *Ref) Share() *Ref {
	if r == nil {
		return nil
	}
	r.check()
	if r.holders == nil {
		r.holders = new(atomic.Int32)
		r.holders.Store(1)
	}
	r.holders.Add(1)
	return &Ref{bytes: r.bytes, memory: r.memory, holders: r.holders}
}

// Enclose returns a new Ref of head, the first n bytes of r, and tail. If it can, Enclose writes
// head and tail around those n bytes, and shares the buffer. So the rest of r's bytes may change.
//
// Enclose copies if the buffer lacks the room, or has another holder. For example, a link that has
// stalled may still be sending the bytes with the head of an earlier call.
func (r *Ref) Enclose(head []byte, n int, tail []byte) *Ref {
	body := r.Bytes()[:n]
	room := cap(r.memory) - cap(body)
	size := len(head) + n + len(tail)
	if len(head) > room || n+len(tail) > cap(body) || r.holders != nil && r.holders.Load() > 1 {
		return Own(append(append(append(Get(size)[:0], head...), body...), tail...))
	}
	whole := r.Share()
	whole.bytes = r.memory[room-len(head):][:size]
	copy(whole.bytes, head)
	copy(whole.bytes[len(head)+n:], tail)
	return whole
}

// Release ends the use of r, and recycles the buffer if r was its last Ref.
func (r *Ref) Release() {
	if r == nil {
		return
	}
	r.check()
	if r.holders == nil || r.holders.Add(-1) == 0 {
		Put(r.memory)
	}
	*r = Ref{released: true}
}
