package fusefs

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"dfs/internal/ids"
	"dfs/namespace"
)

// leased reports whether the kernel may use a name without asking.
func (m *mounted) leased(at entryKey) bool {
	l := m.f.attrLeases.dentries
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.expiry[at].After(time.Now()) {
		return true
	}
	for _, u := range l.unconfirmed {
		if u.entry == at {
			return true
		}
	}
	return false
}

// A path through directories that are in use takes hardly more than one request, the one for its last name.
func TestLeaseSavesRequests(t *testing.T) {
	m := mount(t)
	deep := filepath.Join(m.dir, "a", "b", "c", "d")
	must(t, os.MkdirAll(deep, 0o755))
	path := filepath.Join(deep, "f")
	write(t, path, "x")
	const calls = 100
	eventually(t, "a path of five names takes less than two requests", func() bool {
		before := m.requests()
		for range calls {
			stat(t, path)
		}
		return m.requests()-before < 2*calls
	})
}

// U15: when another node takes the name of a directory away that is in use here, this kernel uses it no more.
func TestLeaseRunsOut(t *testing.T) {
	m := mount(t)
	dir := ids.RootIno
	must(t, os.Mkdir(filepath.Join(m.dir, "d0"), 0o755))
	write(t, filepath.Join(m.dir, "d0", "f"), "x")
	for i := range 8 {
		was, is := fmt.Sprint("d", i), fmt.Sprint("d", i+1)
		l := m.f.attrLeases.dentries
		l.mu.Lock()
		l.backoffUntil = time.Time{} // it has paused just now
		l.mu.Unlock()
		eventually(t, "a name that is looked up all the time is leased", func() bool {
			stat(t, filepath.Join(m.dir, was, "f"))
			return m.leased(entryKey{dir, was})
		})
		m.store.as(fakeOther, ids.Namespace, namespace.Rename{OldParent: dir, OldName: was, NewParent: dir, NewName: is}.Encode())
		if _, err := os.Stat(filepath.Join(m.dir, was, "f")); !errors.Is(err, fs.ErrNotExist) {
			t.Fatalf("U15: %s was renamed at another node, and a file in it is found by the old name: %v", was, err)
		}
		stat(t, filepath.Join(m.dir, is, "f"))
	}
}

// U15: an operation that takes a name away waits until its last lease has run out, as far as that can be known.
func TestRunOut(t *testing.T) {
	at, other := entryKey{1, "d"}, entryKey{1, "e"}
	current := func() bool { return true }
	lookup := header{opcode: opLookup, thread: 7}
	cases := []struct {
		name   string
		before func(l *dentryLeases, n *node)
		names  []entryKey
		all    bool
		least  time.Duration
		most   time.Duration
	}{
		{"no lease", func(*dentryLeases, *node) {}, []entryKey{at}, false, 0, 0},
		{"another name", func(l *dentryLeases, n *node) { l.grant(n, at, 7, current); l.onRequest(lookup) }, []entryKey{other}, false, 0, 0},
		{"taken at once", func(l *dentryLeases, n *node) { l.grant(n, at, 7, current); l.onRequest(lookup) }, []entryKey{other, at}, false, dentryLeaseTerm, dentryLeaseTerm + 30*time.Millisecond},
		{"any name", func(l *dentryLeases, n *node) { l.grant(n, at, 7, current); l.onRequest(lookup) }, nil, true, dentryLeaseTerm, dentryLeaseTerm + 30*time.Millisecond},
		{"run out", func(l *dentryLeases, n *node) {
			l.grant(n, at, 7, current)
			l.onRequest(lookup)
			time.Sleep(l.lifetime())
		}, []entryKey{at}, false, 0, 0},
		{"never taken", func(l *dentryLeases, n *node) { l.grant(n, at, 7, current) }, []entryKey{at}, false, maxReplyDelay, maxReplyDelay + 40*time.Millisecond},
		{"what the thread asked for before", func(l *dentryLeases, n *node) {
			l.grant(n, at, 7, current)
			l.onRequest(header{opcode: opRead, thread: 7})
			l.onRequest(header{opcode: opLookup, thread: 8})
		}, []entryKey{at}, false, maxReplyDelay, maxReplyDelay + 40*time.Millisecond},
		{"taken late", func(l *dentryLeases, n *node) {
			l.grant(n, at, 7, current)
			time.AfterFunc(50*time.Millisecond, func() { l.onRequest(lookup) })
		}, []entryKey{at}, false, 50*time.Millisecond + dentryLeaseTerm, 90 * time.Millisecond},
	}
	for _, c := range cases {
		t.Run(c.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				l, n := newDentryLeases(), dirNode(5)
				for range hotLookups {
					if d := l.grant(n, at, 7, current); d != 0 {
						t.Fatalf("leased for %v though it is seldom looked up", d)
					}
				}
				c.before(l, n)
				began := time.Now()
				held := 0
				l.beforeSleep = func() { held++ }
				l.awaitExpiry(c.names, c.all)
				paused := time.Since(began)
				if (paused > 0) != (held == 1) {
					t.Errorf("U6: after a pause of %v others were asked %d times to read requests", paused, held)
				}
				if paused < c.least || paused > c.most {
					t.Errorf("paused for %v, want %v to %v", paused, c.least, c.most)
				}
				if d := l.grant(n, at, 7, current); (d == 0) != (paused > 0) {
					t.Errorf("after a pause of %v leased for %v", paused, d)
				}
			})
		})
	}
}

// U15: what was read before an operation was acknowledged is not leased after that, nor to a thread that is not known.
func TestLeaseRefused(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l, n := newDentryLeases(), dirNode(5)
		for range 2 * hotLookups {
			if d := l.grant(n, entryKey{1, "d"}, 7, func() bool { return false }); d != 0 {
				t.Fatalf("what may be out of date is leased for %v", d)
			}
			if d := l.grant(n, entryKey{1, "d"}, 0, func() bool { return true }); d != 0 {
				t.Fatalf("leased to a thread that is not known for %v", d)
			}
		}
		for i := range uint32(2 * maxDentryLeases) {
			l.grant(n, entryKey{1, fmt.Sprint(i)}, 1+i, func() bool { return true })
		}
		if len(l.unconfirmed) != maxDentryLeases {
			t.Errorf("%d leases, want no more than %d", len(l.unconfirmed), maxDentryLeases)
		}
	})
}
