package vfstest

import (
	"iter"
	"sync/atomic"
	"testing"

	"dfs/internal/index"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hlc"
)

// ErrInjected is the error of a read that Faults has made fail.
var ErrInjected = errs.New(errs.IO, "injected failure of a read")

// Faults makes a single read fail. Later reads succeed, so they do not give the failure away. The zero value
// fails none.
type Faults struct{ countdown atomic.Int64 }

// A Trial runs work while one read fails, and reports whether work got as far as that read.
type Trial func(f *Faults, work func()) (failed bool)

// EachRead yields a Trial that fails read n for n = 0, 1, 2 and so on, until the work has no such read. Use
// each Trial once.
func EachRead(t testing.TB) iter.Seq2[int, Trial] {
	return func(yield func(int, Trial) bool) {
		for n, failed := 0, true; failed; n++ {
			if !yield(n, func(f *Faults, work func()) bool {
				f.countdown.Store(int64(n) + 1)
				work()
				failed = f.countdown.Swap(0) <= 0
				if !failed && n == 0 {
					t.Fatal("the work reads nothing")
				}
				return failed
			}) {
				return
			}
		}
	}
}

func (f *Faults) due() bool { return f.countdown.Load() > 0 && f.countdown.Add(-1) == 0 }

// Allow counts a read. If that is the one to fail, it fails s and returns false.
func (f *Faults) Allow(s index.Scope) bool {
	if f.due() {
		s.Fail(ErrInjected)
		return false
	}
	return true
}

// Reader returns a reader of r in s whose reads are subject to f.
func (f *Faults) Reader(s index.Scope, r index.Reader) index.Reader {
	return &faultyReader{rows: r, scope: s, faults: f, onRead: func() {}}
}

type faultyReader struct {
	rows   index.Reader
	scope  index.Scope
	faults *Faults
	onRead func() // is called before each Get, Last and Scan
}

func (r *faultyReader) allow() bool {
	r.onRead()
	return r.faults.Allow(r.scope)
}

func (r *faultyReader) Timestamp() hlc.Timestamp { return index.TimestampOf(r.rows) }

func (r *faultyReader) Bind(s index.Scope) index.Reader {
	return &faultyReader{index.Bind(s, r.rows), s, r.faults, r.onRead}
}

func (r *faultyReader) Err() error { return r.scope.ReadErr() }

func (r *faultyReader) Get(key []byte) ([]byte, bool) {
	if !r.allow() {
		return nil, false
	}
	return r.rows.Get(key)
}

func (r *faultyReader) Last(from, to []byte) (key, value []byte, ok bool) {
	if !r.allow() {
		return nil, nil, false
	}
	return r.rows.Last(from, to)
}

// Scan counts each row as a read, because a real scan may fail between two pages.
func (r *faultyReader) Scan(from, to []byte, fn func(key, value []byte) bool) {
	r.onRead()
	r.rows.Scan(from, to, func(key, value []byte) bool { return r.faults.Allow(r.scope) && fn(key, value) })
}
