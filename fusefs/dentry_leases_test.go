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

	"dfs/internal/fs/vfs/vfstest"
	"dfs/internal/leaf/ids"
	"dfs/namespace"
)

// hasDentryLease reports whether the kernel may use a name without a LOOKUP.
func (m *testMount) hasDentryLease(at entryKey) bool {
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

// Resolving a path through hot directories costs little more than the LOOKUP of its last component.
func TestDentryLeaseSavesRequests(t *testing.T) {
	m := mount(t)
	deep := filepath.Join(m.dir, "a", "b", "c", "d")
	must(t, os.MkdirAll(deep, 0o755))
	path := filepath.Join(deep, "f")
	write(t, path, "x")
	const calls = 100
	eventually(t, "a five-component path costs fewer than two requests", func() bool {
		before := m.requests()
		for range calls {
			stat(t, path)
		}
		return m.requests()-before < 2*calls
	})
}

// U15: once another node has renamed a leased directory, its old name no longer resolves.
func TestRenameOfLeasedDentry(t *testing.T) {
	m := mount(t)
	dir := ids.RootIno
	must(t, os.Mkdir(filepath.Join(m.dir, "d0"), 0o755))
	write(t, filepath.Join(m.dir, "d0", "f"), "x")
	for i := range 8 {
		oldName, newName := fmt.Sprint("d", i), fmt.Sprint("d", i+1)
		l := m.f.attrLeases.dentries
		l.mu.Lock()
		l.backoffUntil = time.Time{} // cancel the backoff from the previous round
		l.mu.Unlock()
		eventually(t, "the hot name is leased", func() bool {
			stat(t, filepath.Join(m.dir, oldName, "f"))
			return m.hasDentryLease(entryKey{dir, oldName})
		})
		m.store.MustFrom(vfstest.Other, ids.Namespace, namespace.Rename{
			OldParent: dir, OldName: oldName, NewParent: dir, NewName: newName,
		}.Encode())
		if _, err := os.Stat(filepath.Join(m.dir, oldName, "f")); !errors.Is(err, fs.ErrNotExist) {
			t.Fatalf("U15: stat below %s after a remote rename: %v, want ENOENT", oldName, err)
		}
		stat(t, filepath.Join(m.dir, newName, "f"))
	}
}

// U15: an operation that removes a name waits for the name's last lease to expire. A lease runs
// from the thread's next request, which confirms that it received the reply, or from a timeout.
func TestAwaitLeaseExpiry(t *testing.T) {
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
		{"another name", func(l *dentryLeases, n *node) {
			l.grant(n, at, 7, current)
			l.onRequest(lookup)
		}, []entryKey{other}, false, 0, 0},
		{"confirmed immediately", func(l *dentryLeases, n *node) {
			l.grant(n, at, 7, current)
			l.onRequest(lookup)
		}, []entryKey{other, at}, false, dentryLeaseTerm, dentryLeaseTerm + 30*time.Millisecond},
		{"any name", func(l *dentryLeases, n *node) {
			l.grant(n, at, 7, current)
			l.onRequest(lookup)
		}, nil, true, dentryLeaseTerm, dentryLeaseTerm + 30*time.Millisecond},
		{"expired", func(l *dentryLeases, n *node) {
			l.grant(n, at, 7, current)
			l.onRequest(lookup)
			time.Sleep(l.lifetime())
		}, []entryKey{at}, false, 0, 0},
		{"never confirmed", func(l *dentryLeases, n *node) {
			l.grant(n, at, 7, current)
		}, []entryKey{at}, false, maxReplyDelay, maxReplyDelay + 40*time.Millisecond},
		{"unrelated requests do not confirm", func(l *dentryLeases, n *node) {
			l.grant(n, at, 7, current)
			l.onRequest(header{opcode: opRead, thread: 7})
			l.onRequest(header{opcode: opLookup, thread: 8})
		}, []entryKey{at}, false, maxReplyDelay, maxReplyDelay + 40*time.Millisecond},
		{"confirmed late", func(l *dentryLeases, n *node) {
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
						t.Fatalf("cold name leased for %v", d)
					}
				}
				c.before(l, n)
				began := time.Now()
				held := 0
				l.beforeSleep = func() { held++ }
				l.awaitExpiry(c.names, c.all)
				paused := time.Since(began)
				if (paused > 0) != (held == 1) {
					t.Errorf("U6: slept for %v and handed off the readers %d times", paused, held)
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

// U15: no lease is granted on a lookup that predates an acknowledged operation, or to an unknown
// thread.
func TestDentryLeaseRefused(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l, n := newDentryLeases(), dirNode(5)
		for range 2 * hotLookups {
			if d := l.grant(n, entryKey{1, "d"}, 7, func() bool { return false }); d != 0 {
				t.Fatalf("possibly stale entry leased for %v", d)
			}
			if d := l.grant(n, entryKey{1, "d"}, 0, func() bool { return true }); d != 0 {
				t.Fatalf("leased to an unknown thread for %v", d)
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
