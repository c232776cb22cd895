package kcache

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"
)

// U15: an operation that removes a name waits for the name's last lease to expire. A lease runs
// from the thread's next request, which confirms that it received the reply, or from a timeout.
func TestAwaitLeaseExpiry(t *testing.T) {
	at, other := Name{Dir: 1, Name: "d"}, Name{Dir: 1, Name: "e"}
	current := func() bool { return true }
	const thread = 7
	cases := []struct {
		name   string
		before func(l *dentryLeases, n *Inode)
		names  []Name
		all    bool
		least  time.Duration
		most   time.Duration
	}{
		{"no lease", func(*dentryLeases, *Inode) {}, []Name{at}, false, 0, 0},
		{"another name", func(l *dentryLeases, n *Inode) {
			l.grant(n, at, 7, current)
			l.onRequest(thread)
		}, []Name{other}, false, 0, 0},
		{"confirmed immediately", func(l *dentryLeases, n *Inode) {
			l.grant(n, at, 7, current)
			l.onRequest(thread)
		}, []Name{other, at}, false, dentryLeaseTerm, dentryLeaseTerm + 30*time.Millisecond},
		{"any name", func(l *dentryLeases, n *Inode) {
			l.grant(n, at, 7, current)
			l.onRequest(thread)
		}, nil, true, dentryLeaseTerm, dentryLeaseTerm + 30*time.Millisecond},
		{"expired", func(l *dentryLeases, n *Inode) {
			l.grant(n, at, 7, current)
			l.onRequest(thread)
			time.Sleep(l.lifetime())
		}, []Name{at}, false, 0, 0},
		{"never confirmed", func(l *dentryLeases, n *Inode) {
			l.grant(n, at, 7, current)
		}, []Name{at}, false, maxReplyDelay, maxReplyDelay + 40*time.Millisecond},
		{"the requests of other threads do not confirm", func(l *dentryLeases, n *Inode) {
			l.grant(n, at, 7, current)
			l.onRequest(8)
		}, []Name{at}, false, maxReplyDelay, maxReplyDelay + 40*time.Millisecond},
		{"confirmed late", func(l *dentryLeases, n *Inode) {
			l.grant(n, at, 7, current)
			time.AfterFunc(50*time.Millisecond, func() { l.onRequest(thread) })
		}, []Name{at}, false, 50*time.Millisecond + dentryLeaseTerm, 90 * time.Millisecond},
	}
	for _, c := range cases {
		t.Run(c.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				l, n := newDentryLeases(func() {}), newInode(5)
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
		l, n := newDentryLeases(func() {}), newInode(5)
		for range 2 * hotLookups {
			if d := l.grant(n, Name{Dir: 1, Name: "d"}, 7, func() bool { return false }); d != 0 {
				t.Fatalf("possibly stale entry leased for %v", d)
			}
			if d := l.grant(n, Name{Dir: 1, Name: "d"}, 0, func() bool { return true }); d != 0 {
				t.Fatalf("leased to an unknown thread for %v", d)
			}
		}
		for i := range uint32(2 * maxDentryLeases) {
			l.grant(n, Name{Dir: 1, Name: fmt.Sprint(i)}, 1+i, func() bool { return true })
		}
		if len(l.unconfirmed) != maxDentryLeases {
			t.Errorf("%d leases, want no more than %d", len(l.unconfirmed), maxDentryLeases)
		}
	})
}
