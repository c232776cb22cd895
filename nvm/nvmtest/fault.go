package nvmtest

import (
	"fmt"

	"dfs/internal/leaf/errs"
)

// Verb is the type of an Op.
type Verb string

// The operations that a CrashableDir counts and passes to its Hook.
const (
	Create  Verb = "create"
	Open    Verb = "open"
	List    Verb = "list"
	Remove  Verb = "remove"
	Rename  Verb = "rename"
	Sync    Verb = "sync"
	Read    Verb = "read"
	Write   Verb = "write"
	Persist Verb = "persist"
)

// Op is one operation on a CrashableDir.
type Op struct {
	N    int // sequence number within the directory, starting at 0
	Verb Verb
	Name string
	Off  int64
	Len  int
}

// String formats the operation without its sequence number.
func (o Op) String() string {
	switch o.Verb {
	case List, Sync:
		return string(o.Verb)
	case Create:
		return fmt.Sprintf("%s %s %d", o.Verb, o.Name, o.Len)
	case Read, Write:
		return fmt.Sprintf("%s %s %d+%d", o.Verb, o.Name, o.Off, o.Len)
	}
	return fmt.Sprintf("%s %s", o.Verb, o.Name)
}

// Hook is called before each operation, with the directory locked. If it returns an error, the
// operation fails with that error. A failed write still stores its first keep bytes.
type Hook func(op Op) (keep int, err error)

// SetHook installs h, replacing any previous hook. A nil h removes the hook.
func (s *CrashableDir) SetHook(h Hook) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.hook = h
}

// Ops returns the number of operations so far.
func (s *CrashableDir) Ops() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.ops
}

// begin numbers an operation and calls the hook. s.mu must be held.
func (s *CrashableDir) begin(op Op) (keep int, err error) {
	op.N = s.ops
	s.ops++
	if s.hook == nil {
		return op.Len, nil
	}
	return s.hook(op)
}

// FailNth installs a hook that lets n matching operations succeed and fails the next one with kind.
// Later operations succeed again. A nil match matches all operations. If half is set, a failing
// write stores the first half of its data.
func (s *CrashableDir) FailNth(n int, kind errs.Kind, half bool, match func(Op) bool) {
	s.SetHook(func(op Op) (int, error) {
		if match != nil && !match(op) {
			return 0, nil
		}
		n--
		if n != -1 {
			return 0, nil
		}
		keep := 0
		if half {
			keep = op.Len / 2
		}
		return keep, errs.New(kind, "injected: %v", op)
	})
}

// CutPowerAt installs a hook that fails the operation with sequence number n, and all later ones,
// with errs.IO. If operation n is a write, its first keep bytes are stored but are not durable.
func (s *CrashableDir) CutPowerAt(n, keep int) {
	s.SetHook(func(op Op) (int, error) {
		switch {
		case op.N < n:
			return 0, nil
		case op.N == n:
			return keep, errs.New(errs.IO, "power cut: %v", op)
		}
		return 0, errs.New(errs.IO, "power is off: %v", op)
	})
}

// Size returns the size of a file in bytes, or 0 if the file does not exist.
func (s *CrashableDir) Size(name string) int64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	if f := s.current[name]; f != nil {
		return f.size
	}
	return 0
}

// FlipBits simulates bit rot. It XORs bits into the byte at off, in both the current and the
// durable contents, and returns the new value; with bits == 0 it only reads the byte. If the byte
// does not exist or its page was never written, FlipBits changes nothing and returns 0.
func (s *CrashableDir) FlipBits(name string, off int64, bits byte) byte {
	s.mu.Lock()
	defer s.mu.Unlock()
	f := s.current[name]
	if f == nil || off >= f.size || f.current[off/pageSize] == nil {
		return 0
	}
	page := off / pageSize
	at := off % pageSize
	old := f.current[page]
	durable := f.durable[page]
	flipped := *old
	flipped[at] ^= bits
	f.current[page] = &flipped
	switch {
	case durable == old:
		f.durable[page] = &flipped
	case durable != nil:
		d := *durable
		d[at] ^= bits
		f.durable[page] = &d
	}
	return flipped[at]
}
