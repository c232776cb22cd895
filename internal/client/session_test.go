package client

import (
	"context"
	"errors"
	"net"
	"slices"
	"strings"
	"testing"
	"time"

	"dfs/internal/api/clientlink"
	"dfs/internal/api/control"
	"dfs/internal/api/mountcall"
	"dfs/internal/client/dial"
	"dfs/internal/leaf/buffers"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
	"dfs/internal/rpc"
)

var everything = clientlink.Grant{}

// CM3: however the home fails, the client finds another before its lease ends.
func TestFailover(t *testing.T) {
	for name, fail := range map[string]func(*node){
		"crash":     func(n *node) { n.set(down) },
		"partition": func(n *node) { n.set(silent) },
		"one way":   func(n *node) { n.set(deafened) },
		"no quorum": func(n *node) { n.noQuorum.Store(true) },
	} {
		t.Run(name, func(t *testing.T) {
			simulate(t, 3, func(w *world) {
				m := w.mount(w.enroll(everything))
				w.expectHome(m, 1)
				fail(w.nodes[0])
				fail(w.nodes[1])
				for range 2 * clientlink.Lease / clientlink.Interval {
					if w.pass(clientlink.Interval); w.record(m.id).State != control.ClientMounted {
						w.Fatalf("the client has expired: %v", context.Cause(m.ctx))
					}
				}
				w.expectHome(m, 3)
			})
		})
	}
}

// CM3: a client that has been cut off for longer than its lease goes on, unless another has taken its
// locks meanwhile.
func TestExpiry(t *testing.T) {
	for _, fenced := range []bool{false, true} {
		simulate(t, 1, func(w *world) {
			m, n := w.mount(w.enroll(everything)), w.nodes[0]
			n.set(silent)
			w.pass(2 * clientlink.Lease)
			if _, err := m.currentHome(); err == nil || w.record(m.id).State != control.ClientExpired {
				w.Fatalf("the client has a home (%v), or has not expired: %+v", err, w.record(m.id))
			}
			if fenced {
				w.must(n.server.FenceSilent(w.Context(), m.id+1, m.id, m.first.Incarnation))
			}
			n.set(up)
			if w.pass(clientlink.Lease); !fenced {
				w.expectHome(m, 1)
			} else if err := context.Cause(m.ctx); !errors.Is(err, errs.Fenced) {
				w.Errorf("the session of a fenced client: %v", err)
			}
		})
	}
}

// CM3: a revoked client stops, and knows that trying again is useless.
func TestRevocation(t *testing.T) {
	simulate(t, 2, func(w *world) {
		m := w.mount(w.enroll(everything))
		w.must(w.nodes[1].server.Revoke(w.Context(), m.id))
		w.pass(time.Second)
		if err := context.Cause(m.ctx); !errors.Is(err, errs.AccessDenied) || !errors.As(err, new(dial.Refusal)) {
			w.Errorf("the session of a revoked client: %v", err)
		}
		if err := m.Fence(w.Context(), 2, 1); !errors.Is(err, errs.AccessDenied) {
			w.Errorf("a request afterwards: %v", err)
		}
	})
}

// A connection stays open if the router or the home needs it, and is not dialed again unless the router
// asks.
func TestConnections(t *testing.T) {
	simulate(t, 3, func(w *world) {
		m := w.mount(w.enroll(everything))
		m.Send(2, buffers.Own([]byte("lost")))
		w.expect(m, "up 1")
		m.Dial(2)
		w.expect(m, "up 2")
		m.Dial(3)
		m.Dial(2)
		w.expect(m, "up 3")
		m.Send(2, buffers.Own([]byte("echo")))
		w.expect(m, "echo from 2")
		w.pass(time.Minute)
		w.expect(m, "down 3")

		w.nodes[1].set(down)
		w.pass(time.Minute)
		w.expect(m, "down 2")
		if dials := w.nodes[1].dials.Load(); dials != 1 {
			w.Errorf("node 2 was dialed %d times", dials)
		}
		m.Dial(2)
		w.pass(time.Minute)
		if dials := w.nodes[1].dials.Load(); dials < 30 || dials > 70 {
			w.Errorf("node 2 was dialed %d times in a minute, want about one a second", dials)
		}
		w.nodes[1].set(up)
		w.pass(dial.MaxBackoff)
		w.expect(m, "up 2")
		w.expectHome(m, 1)
	})
}

// CM2: the client does not use a node whose clock is off, nor one that has another's address.
func TestUnsuitableNodes(t *testing.T) {
	simulate(t, 3, func(w *world) {
		d := w.enroll(everything)
		d.Open = func(ctx context.Context, address string) (net.Conn, error) {
			return w.open(ctx, strings.Replace(address, "node3", "node2", 1))
		}
		m := w.mount(d)
		m.Dial(3)
		w.pass(time.Second)
		w.expect(m, "up 1")

		w.nodes[1].skew.Store(int64(2 * testSkew))
		w.nodes[0].set(down)
		w.pass(clientlink.Lease / 2)
		w.expect(m, "down 1")
		w.nodes[1].skew.Store(int64(testSkew / 2))
		w.pass(time.Minute)
		w.expect(m, "up 2") // dialing node 3 again and again has not displaced this connection
		w.expectHome(m, 2)
	})
}

// A client can take the locks of another only after that has expired.
func TestLockHolders(t *testing.T) {
	simulate(t, 1, func(w *world) {
		m, other := w.mount(w.enroll(everything)), w.mount(w.enroll(everything))
		fence := func() error { return m.Fence(w.Context(), other.id, other.first.Incarnation) }
		got := m.Members()
		if !slices.Equal(got, []ids.NodeID{1, m.id, other.id}) || m.Silent(other.id) || m.Silent(1) {
			w.Errorf("the members are %v, or one of them is silent", got)
		}
		if m.Silent(other.id + 1) {
			w.Error("a client that has mounted since the last update counts as silent")
		}
		if err := fence(); !errors.Is(err, errs.NotPermitted) {
			w.Errorf("fencing a live client: %v", err)
		}
		other.close()
		w.pass(clientlink.Lease + clientlink.Interval)
		if slices.Contains(m.Members(), other.id) || !m.Silent(other.id) {
			w.Errorf("the members are %v after one has died", m.Members())
		}
		w.must(fence())
	})
}

// A request waits for a home, for as long as its caller does.
func TestRequestWithoutHome(t *testing.T) {
	simulate(t, 1, func(w *world) {
		m := w.mount(w.enroll(everything))
		w.nodes[0].set(down)
		ctx, cancel := context.WithTimeout(w.Context(), time.Second)
		defer cancel()
		if err := ask(ctx, m.session, clientlink.Detach, rpc.None{}); !errors.Is(err, errs.Interrupted) {
			w.Errorf("without a node: %v", err)
		}
		if _, err := m.overview(w.Context()); !errors.Is(err, errs.Unavailable) {
			w.Errorf("an overview without a node: %v", err)
		}
		time.AfterFunc(time.Second, func() { w.nodes[0].set(up) })
		// The node closes the connection of a mount that has ended, and that may overtake its reply.
		if err := ask(w.Context(), m.session, clientlink.Detach, rpc.None{}); !errors.Is(err, errs.Fenced) {
			w.must(err)
		}
		if r := w.record(m.id); r.State != control.ClientUnmounted {
			w.Errorf("after detaching: %+v", r)
		}
	})
}

// Watches are confined like the client, leave room for other requests, and end with their callers.
func TestWatches(t *testing.T) {
	simulate(t, 1, func(w *world) {
		m, n := w.mount(w.enroll(clientlink.Grant{Root: 7})), w.nodes[0]
		reply, err := m.watch(w.Context(), mountcall.WatchRequest{Path: strings.Repeat("d/", 2000), After: 5})
		if err != nil || reply.Dir != 7 || reply.Through != 5 {
			w.Errorf("got %+v, %v", reply, err)
		}
		ctx, cancel := context.WithCancel(w.Context())
		for range 2 * clientlink.MaxRequests {
			go m.watch(ctx, mountcall.WatchRequest{})
		}
		w.pass(0)
		began := time.Now()
		o, err := m.overview(w.Context())
		if err != nil || o.Node != 1 || time.Since(began) > 0 || n.watches.Load() == 0 {
			w.Errorf("beside %d watches: %+v, %v after %v", n.watches.Load(), o, err, time.Since(began))
		}
		cancel()
		if w.pass(0); n.watches.Load() != 0 {
			w.Errorf("the node still serves %d watches", n.watches.Load())
		}
	})
}

// A node that was the home may still have updates in flight.
func TestUpdateOfFormerHome(t *testing.T) {
	simulate(t, 2, func(w *world) {
		m := w.mount(w.enroll(everything))
		routes, _ := w.nodes[1].Placement()
		w.must(m.handle(2, clientlink.KindPlacement, routes))
		w.must(m.handle(2, clientlink.KindCluster, rpc.Marshal(clientlink.Cluster{LastClient: m.id})))
		w.must(m.handle(2, clientlink.KindDisown, nil))
		if w.expectHome(m, 1); m.Silent(m.id) {
			w.Error("the client has believed a node that is not its home")
		}
	})
}

// A home may be lost before its acceptance has been processed. The status must then say that there is none.
func TestHomeLostWhileAttaching(t *testing.T) {
	simulate(t, 1, func(w *world) {
		m, attempts := w.mount(w.enroll(everything)), 0
		w.nodes[0].onAttach.Store(new(func(ctx context.Context) {
			if attempts++; attempts == 1 {
				m.loseHome(1, errs.Unavailable)
			} else {
				<-ctx.Done()
			}
		}))
		m.loseHome(1, errs.Unavailable)
		w.pass(time.Second)
		if home, err := m.currentHome(); err == nil {
			w.Errorf("the home is %d", home)
		}
	})
}
