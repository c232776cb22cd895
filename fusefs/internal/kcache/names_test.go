package kcache

import (
	"fmt"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"dfs/internal/fs/state"
	"dfs/namespace"
)

// U15: an operation that removes a name waits for the name's last warranty to expire. A warranty runs
// from the thread's next request, which confirms that it received the reply, or from a timeout.
func TestAwaitWarrantyExpiry(t *testing.T) {
	at, other := Name{Dir: 1, Name: "d"}, Name{Dir: 1, Name: "e"}
	current := func() time.Duration { return time.Second }
	const thread = 7
	cases := []struct {
		name   string
		before func(l *nameTable, n *Inode)
		names  []Name
		all    bool
		least  time.Duration
		most   time.Duration
	}{
		{"no warranty", func(*nameTable, *Inode) {}, []Name{at}, false, 0, 0},
		{"another name", func(l *nameTable, n *Inode) {
			l.grantShort(n, at, 7, current)
			l.onRequest(thread)
		}, []Name{other}, false, 0, 0},
		{"confirmed immediately", func(l *nameTable, n *Inode) {
			l.grantShort(n, at, 7, current)
			l.onRequest(thread)
		}, []Name{other, at}, false, shortNameTerm, shortNameTerm + 30*time.Millisecond},
		{"any name", func(l *nameTable, n *Inode) {
			l.grantShort(n, at, 7, current)
			l.onRequest(thread)
		}, nil, true, shortNameTerm, shortNameTerm + 30*time.Millisecond},
		{"expired", func(l *nameTable, n *Inode) {
			l.grantShort(n, at, 7, current)
			l.onRequest(thread)
			time.Sleep(l.lifetime())
		}, []Name{at}, false, 0, 0},
		{"never confirmed", func(l *nameTable, n *Inode) {
			l.grantShort(n, at, 7, current)
		}, []Name{at}, false, maxReplyDelay, maxReplyDelay + 40*time.Millisecond},
		{"the requests of other threads do not confirm", func(l *nameTable, n *Inode) {
			l.grantShort(n, at, 7, current)
			l.onRequest(8)
		}, []Name{at}, false, maxReplyDelay, maxReplyDelay + 40*time.Millisecond},
		{"confirmed late", func(l *nameTable, n *Inode) {
			l.grantShort(n, at, 7, current)
			time.AfterFunc(50*time.Millisecond, func() { l.onRequest(thread) })
		}, []Name{at}, false, 50*time.Millisecond + shortNameTerm, 90 * time.Millisecond},
	}
	for _, c := range cases {
		t.Run(c.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				l, n := newNameTable(new(Config)), newInode(5)
				for range hotLookups {
					if d := l.grantShort(n, at, 7, current); d != 0 {
						t.Fatalf("cold name warranted for %v", d)
					}
				}
				c.before(l, n)
				began := time.Now()
				held := 0
				callers := state.Callers{WillWait: func(uint64) { held++ }}
				l.awaitExpiry(callers.New(t.Context(), nil, state.Origin{}), func(at Name) bool {
					return c.all || slices.Contains(c.names, at)
				})
				paused := time.Since(began)
				if (paused > 0) != (held == 1) {
					t.Errorf("U6: slept for %v and handed off the readers %d times", paused, held)
				}
				if paused < c.least || paused > c.most {
					t.Errorf("paused for %v, want %v to %v", paused, c.least, c.most)
				}
				if d := l.grantShort(n, at, 7, current); (d == 0) != (paused > 0) {
					t.Errorf("after a pause of %v warranted for %v", paused, d)
				}
			})
		})
	}
}

// U15: no warranty is granted that could outlast the mount's, to an unknown thread, or while the mount is about to
// remove a name.
func TestDentryWarrantyRefused(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l, n := newNameTable(new(Config)), newInode(5)
		for range 2 * hotLookups {
			if d := l.grantShort(n, Name{Dir: 1, Name: "d"}, 7, func() time.Duration { return maxReplyDelay }); d != 0 {
				t.Fatalf("possibly stale entry warranted for %v", d)
			}
			if d := l.grantShort(n, Name{Dir: 1, Name: "d"}, 0, func() time.Duration { return time.Second }); d != 0 {
				t.Fatalf("warranted to an unknown thread for %v", d)
			}
		}
		c := &Cache{names: l}
		submitted := c.BeforeRemoval(t.Context(), []Name{{Dir: 1, Name: "d"}})
		if d := l.grantShort(n, Name{Dir: 1, Name: "d"}, 7, func() time.Duration { return time.Second }); d != 0 {
			t.Fatalf("warranted during a removal for %v", d)
		}
		submitted()
		for i := range uint32(2 * maxShortNames) {
			l.grantShort(n, Name{Dir: 1, Name: fmt.Sprint(i)}, 1+i, func() time.Duration { return time.Second })
		}
		if len(l.unconfirmed) != maxShortNames {
			t.Errorf("%d warranties, want no more than %d", len(l.unconfirmed), maxShortNames)
		}
	})
}

func leased() time.Duration { return time.Second }

// U16: a recall does not wait for a locked directory, and invalidates again what a late reply may have brought back.
func TestRecallOfLongTerm(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var sent atomic.Int32
		unlocked := make(chan struct{})
		k := &fakeKernel{invalidateEntry: func(_ uint64, name string, moved bool) {
			if <-unlocked; name != "f" || moved {
				t.Errorf("invalidated %q, moved: %v", name, moved)
			}
			sent.Add(1)
		}}
		l := newNameTable(&Config{Kernel: k, Nodes: k, TTL: time.Hour})
		go l.run(t.Context())
		l.grantLong(Name{Dir: 5, Name: "f"}, namespace.Listing, leased)
		l.grantLong(Name{Dir: 5, Name: "d"}, namespace.Paths, leased)
		began := time.Now()
		l.recall(t.Context(), []namespace.Claim{{Dir: 5, Parts: namespace.Listing}})
		if waited := time.Since(began); waited != recallPatience {
			t.Errorf("waited for %v", waited)
		}
		close(unlocked)
		if time.Sleep(2 * repeatFor); sent.Load() < 2 {
			t.Errorf("%d invalidations", sent.Load())
		}
	})
}

// U16: a full table invalidates the names that it drops, and a successor gets all.
func TestLongTermsAreBounded(t *testing.T) {
	l := newNameTable(&Config{TTL: time.Hour})
	for i := range maxLongNames + 1 {
		l.grantLong(Name{Dir: 5, Name: fmt.Sprint(i)}, namespace.Listing, leased)
	}
	if l.size > maxLongNames {
		t.Errorf("the table has %d names", l.size)
	}
	if n := len(l.save()); n != maxLongNames+1 {
		t.Errorf("saved %d names", n)
	}
}
