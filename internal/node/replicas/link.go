package replicas

import (
	"sync"

	"dfs/internal/leaf/errs"
)

var errSevered = errs.New(errs.Unavailable, "the disk of the replica does not work")

// A link is the right of one supervisor to connect its replicas to the network, the router and the host.
// The placer severs it if the disk stops working. The supervisor and its engine may then be blocked for
// any time, and whatever they do when they wake up stays unseen (RH4).
type link struct {
	mu         sync.Mutex // never held during I/O
	severed    bool
	replica    *Replica // from connect until disconnect
	disconnect func()
}

// do calls fn unless the link is severed.
func (l *link) do(fn func()) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if !l.severed {
		fn()
	}
}

// connect calls attach, which returns the function that undoes it. It fails if the link is severed.
func (l *link) connect(r *Replica, attach func() (detach func(), err error)) error {
	err := error(errSevered)
	l.do(func() {
		if l.disconnect, err = attach(); err == nil {
			l.replica = r
		}
	})
	return err
}

// drop undoes connect, if that has not been done yet.
func (l *link) drop() {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.replica != nil {
		l.disconnect()
		l.replica = nil
	}
}

// current returns the connected replica, or nil.
func (l *link) current() *Replica {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.replica
}

// sever stops and disconnects the replica without waiting for it, and prevents others.
func (l *link) sever() {
	l.do(func() {
		l.severed = true
		if l.replica != nil {
			l.replica.Engine.Abandon(errSevered)
		}
	})
	l.drop()
}
