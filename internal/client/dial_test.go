package client

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"strings"
	"testing"
	"time"

	"dfs/internal/api/clientlink"
	"dfs/internal/client/dial"
	"dfs/internal/identity"
	"dfs/internal/leaf/dataformat"
	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
	"dfs/internal/leaf/ids"
	"dfs/internal/linux/clock"
)

// mountAny starts an incarnation at any node within limit, and hangs up.
func (w *world) mountAny(d dial.Dialer, limit time.Duration, preferred ...string) (*dial.Greeting, error) {
	ctx, cancel := context.WithTimeout(w.Context(), limit)
	defer cancel()
	g, err := d.DialAny(ctx, preferred, w.addresses(), clientlink.Mount, func(error) {})
	if err == nil {
		g.Conn.Close()
	}
	return g, err
}

func TestDialOrder(t *testing.T) {
	simulate(t, 3, func(w *world) {
		d := w.enroll(everything)
		for _, n := range w.nodes {
			if g, err := w.mountAny(d, time.Second, n.address); err != nil || g.Node != n.id {
				w.Errorf("preferring node %d: %+v, %v", n.id, g, err)
			}
		}
		homes := map[ids.NodeID]bool{}
		for range 100 {
			g, err := w.mountAny(d, time.Second)
			w.must(err)
			homes[g.Node] = true
		}
		if len(homes) != len(w.nodes) {
			w.Errorf("without a preference, the mounts went only to %v", homes)
		}
		w.nodes[0].set(down)
		w.nodes[1].set(silent)
		if g, err := w.mountAny(d, time.Minute, w.addresses()[:2]...); err != nil || g.Node != 3 {
			w.Errorf("with two nodes unreachable: %+v, %v", g, err)
		}
	})
}

// When the time is up, the error says why each node has failed, and not that the time is up.
func TestDialWithoutNodes(t *testing.T) {
	simulate(t, 2, func(w *world) {
		d := w.enroll(everything)
		d.Hello.Cluster = "other" // a node of another cluster has taken over the address
		w.nodes[0].set(down)
		_, err := w.mountAny(d, time.Minute)
		for _, want := range []string{"node1:1: connection refused", `node 2 belongs to cluster "test"`} {
			if !errors.Is(err, errs.Unavailable) || !strings.Contains(err.Error(), want) || hint.Of(err) == "" {
				w.Errorf("got %v, want %q", err, want)
			}
		}
		ctx, cancel := context.WithCancel(w.Context())
		if _, err = d.DialAny(ctx, nil, w.addresses(), clientlink.Mount, func(error) { cancel() }); err != ctx.Err() {
			w.Errorf("after an interrupt: %v", err)
		}
	})
}

func TestRefusalIsFinal(t *testing.T) {
	simulate(t, 2, func(w *world) {
		d := w.enroll(everything)
		d.Hello.Client++
		_, err := w.mountAny(d, time.Minute)
		dials := w.nodes[0].dials.Load() + w.nodes[1].dials.Load()
		if !errors.Is(err, errs.AccessDenied) || dials != 1 {
			w.Errorf("an unknown client: %v after %d attempts", err, dials)
		}
	})
}

// A mount whose Welcome is lost does not take its own first attempt for another mount.
func TestLostWelcome(t *testing.T) {
	simulate(t, 2, func(w *world) {
		d := w.enroll(everything)
		w.nodes[0].set(deafened)
		if g, err := w.mountAny(d, time.Minute, w.nodes[0].address); err != nil || g.Node != 2 || g.Incarnation != 1 {
			w.Errorf("got %+v, %v", g, err)
		}
	})
}

// A copy of the credentials cannot end a live mount, but replaces a dead one.
func TestCopyOfCredentials(t *testing.T) {
	simulate(t, 1, func(w *world) {
		d := w.enroll(everything)
		m := w.mount(d)
		d.Hello.Directory, d.Hello.Nonce = "a copy", "another mount"
		if _, err := w.mountAny(d, time.Hour); !errors.Is(err, errs.Busy) || !errors.As(err, new(dial.Refusal)) {
			w.Errorf("beside a live mount: %v", err)
		}
		w.expectHome(m, 1)
		m.close()
		if g, err := w.mountAny(d, time.Hour); err != nil || g.Incarnation != 2 {
			w.Errorf("after its death: %+v, %v", g, err)
		}
	})
}

// The name is only for display, so no mount point keeps a client from mounting.
func TestAnyMountPointHasAName(t *testing.T) {
	simulate(t, 1, func(w *world) {
		d := w.enroll(everything)
		long := strings.Repeat("é", 300)
		for _, path := range []string{"/a\nb", "/\xff", "/" + long, "/x" + long, "/\xc2\xff\x85"} {
			d.Hello.Name = dial.NewDialer(dial.State{}, d.Key, path, d.Clock).Hello.Name
			if _, err := w.mountAny(d, time.Second); err != nil {
				w.Errorf("%q: %v", path, err)
			}
		}
	})
}

// A node whose answer cannot be decoded has another data format, so the client does not keep trying.
func TestNodeOfAnotherFormat(t *testing.T) {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer listener.Close()
	w := newWorld(t, nil)
	creds := w.credentials(1)
	go func() {
		if nc, err := listener.Accept(); err == nil {
			defer nc.Close()
			nc, _ = creds.Secure(t.Context(), nc, 0)
			_, _ = clientlink.ReadHello(nc, dataformat.Current)
			_ = clientlink.Write(nc, clientlink.KindWelcome, []byte(`{"failure": {}}`))
		}
	}()
	key, _ := identity.NewKey()
	state := dial.State{Cluster: testCluster, Authority: w.authority.Fingerprint()}
	d := dial.NewDialer(state, key, "/mnt", clock.New(clock.Machine(time.Now), clock.State{}))
	_, err = d.Dial(t.Context(), listener.Addr().String(), clientlink.Enroll)
	if !errors.As(err, new(dial.Refusal)) || errs.KindOf(err) != errs.NotSupported ||
		!strings.Contains(hint.Of(err), "version") {
		t.Errorf("%v, hint %q", err, hint.Of(err))
	}
}

// An older and a newer client both say why they are refused: a new mount by failing at once, and a
// running one in its log.
func TestClientOfAnotherFormat(t *testing.T) {
	for _, format := range []dataformat.Format{dataformat.Current.OldestClient() - 1, dataformat.Current + 1} {
		simulate(t, 1, func(w *world) {
			d := w.enroll(everything)
			d.Hello.Build.Formats = dataformat.Range{Oldest: format, Newest: format}
			want := fmt.Sprintf("the client runs %v, which is too", d.Hello.Build)
			_, err := w.mountAny(d, time.Minute)
			if !errors.As(err, new(dial.Refusal)) || !strings.Contains(err.Error(), want) || hint.Of(err) == "" {
				w.Errorf("got %v, want %q", err, want)
			}
			var log strings.Builder
			first := &dial.Greeting{Welcome: clientlink.Welcome{Node: 1}, Address: w.nodes[0].address}
			s := newSession(d, first, slog.New(slog.NewTextHandler(&log, nil)))
			defer s.close()
			if s.connect(1) != nil || !strings.Contains(log.String(), want) {
				w.Errorf("the log is %q, want %q", log.String(), want)
			}
		})
	}
}
