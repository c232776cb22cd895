package membership

import (
	"context"
	"errors"
	"maps"
	"net"
	"slices"
	"strings"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"dfs/internal/fabric"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/internal/leaf/tasks"
)

// links tracks the state of the connection to each peer, for status reports and diagnostics.
type links struct {
	peers func() map[ids.NodeID]string // returns the current peers

	mu           sync.Mutex
	up           map[ids.NodeID]bool
	peerClosed   map[ids.NodeID]chan struct{} // closed when the peer closes its latest link
	refused      map[ids.NodeID]string        // why either side rejected the link
	lastHello    map[ids.NodeID]time.Time     // time of the last handshake, successful or not
	incarnations map[ids.NodeID]uint32        // from the last accepted handshake
}

func newLinks(peers func() map[ids.NodeID]string) *links {
	return &links{
		peers:        peers,
		up:           map[ids.NodeID]bool{},
		peerClosed:   map[ids.NodeID]chan struct{}{},
		refused:      map[ids.NodeID]string{},
		lastHello:    map[ids.NodeID]time.Time{},
		incarnations: map[ids.NodeID]uint32{},
	}
}

// watch wraps e so that l sees each link event first.
func (l *links) watch(e fabric.Events) fabric.Events {
	up := e.Up
	down := e.Down
	e.Up = func(p ids.NodeID) {
		l.onUp(p)
		up(p)
	}
	e.Down = func(p ids.NodeID, err error) {
		l.onDown(p, err)
		down(p, err)
	}
	return e
}

func (l *links) onUp(p ids.NodeID) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.up[p] = true
	l.peerClosed[p] = make(chan struct{})
	delete(l.refused, p)
}

func (l *links) onDown(p ids.NodeID, err error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.up[p] = false
	if ended := l.peerClosed[p]; ended != nil && errors.Is(err, fabric.ErrPeerClosed) { // nil after forget
		close(ended)
	}
}

// closedByPeer returns a channel that is closed when the peer closes the latest connection, or nil
// if there never was one.
func (l *links) closedByPeer(p ids.NodeID) <-chan struct{} {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.peerClosed[p]
}

// forget drops the state of a node that was removed from the cluster.
func (l *links) forget(p ids.NodeID) {
	l.mu.Lock()
	defer l.mu.Unlock()
	delete(l.up, p)
	delete(l.peerClosed, p)
	delete(l.refused, p)
	delete(l.lastHello, p)
	delete(l.incarnations, p)
}

// checkIncarnation records a peer's handshake. It fails if a later incarnation of the peer is
// connected, which means that its data directory or machine was cloned. The two processes would
// otherwise keep taking the link from each other.
func (l *links) checkIncarnation(p ids.NodeID, theirs hello) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	incarnation := theirs.Incarnation
	if last := l.incarnations[p]; l.up[p] && incarnation < last {
		at := func(incarnation uint32) string { return time.Unix(int64(incarnation), 0).UTC().Format(time.RFC3339) }
		return errs.New(errs.Busy, "node %d runs twice, on a copy of its data: started at %s and at %s. "+
			"Stop the copy, and make sure that it never starts again", p, at(incarnation), at(last))
	}
	l.incarnations[p] = incarnation
	return nil
}

// recordRefusal records why there is no link to p, and reports whether the reason changed.
func (l *links) recordRefusal(p ids.NodeID, reason string) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	changed := l.refused[p] != reason
	l.refused[p] = reason
	return changed
}

// recordHello records that a handshake from p has arrived.
func (l *links) recordHello(p ids.NodeID) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.lastHello[p] = time.Now()
}

// heardRecently reports whether p is connected or sent a handshake within diagnosePeriod.
func (l *links) heardRecently(p ids.NodeID) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.up[p] || time.Since(l.lastHello[p]) < diagnosePeriod
}

// connected reports whether there is a connection to the peer.
func (l *links) connected(p ids.NodeID) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.up[p]
}

// problems describes the missing links, with reasons where known. It returns "" if all peers are
// connected.
func (l *links) problems() string {
	peers := l.peers()
	l.mu.Lock()
	defer l.mu.Unlock()
	if reasons := slices.Sorted(maps.Values(l.refused)); len(reasons) > 0 {
		return strings.Join(slices.Compact(reasons), "; ")
	}
	var missing []ids.NodeID
	for _, p := range slices.Sorted(maps.Keys(peers)) {
		if !l.up[p] {
			missing = append(missing, p)
		}
	}
	if len(missing) == 0 {
		return ""
	}
	return "not connected to " + ids.Names(missing)
}

// AwaitProcessExit waits for proof that a missing node's process has exited: it closed the
// connection, and its port refuses new ones. A closed connection alone is no proof, because a live
// peer's failure detector closes it too.
//
// It returns false when ctx ends, or if the port is not closed within timeout of the connection.
func (m *Manager) AwaitProcessExit(ctx context.Context, node ids.NodeID, timeout time.Duration) bool {
	select {
	case <-m.links.closedByPeer(node):
	case <-ctx.Done():
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	address := m.roster.Others()[node]
	for backoff := 10 * time.Millisecond; ; backoff = min(2*backoff, time.Second) {
		nc, err := new(net.Dialer).DialContext(ctx, "tcp", address)
		if errors.Is(err, unix.ECONNREFUSED) {
			return true
		}
		if err == nil {
			_ = nc.Close()
		}
		if !tasks.Sleep(ctx, backoff) {
			return false
		}
	}
}
