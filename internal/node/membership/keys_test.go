package membership

import (
	"errors"
	"log/slog"
	"net"
	"testing"
	"time"

	"dfs/internal/identity"
	"dfs/internal/leaf/ids"
	"dfs/internal/node/datadir"
)

// oneLink is a network with a single link.
type oneLink struct {
	noNetwork
	conn net.Conn
}

func (n *oneLink) Conn(ids.NodeID) net.Conn     { return n.conn }
func (n *oneLink) Disconnect(ids.NodeID, error) { n.conn = nil }

// ID9: a link from before a rotation stays only if its node confirms it with the new keys. A thief with the
// old key of that node makes a link that looks the same.
func TestOpenLinksAfterRotation(t *testing.T) {
	for _, peer := range []string{"confirms", "has another link", "has only the old keys"} {
		d, now := newJoinServer(t, "photos"), time.Now()
		old := d.creds.Authority()
		next, err1 := old.Successor()
		key, err2 := identity.NewKey()
		name := identity.Name{Cluster: "photos", Node: 2, AdmittedAt: 1}
		oldCert, err3 := old.Issue(name, identity.PublicKey(key), now)
		newCert, err4 := next.Issue(name, identity.PublicKey(key), now)
		peerCert, err5 := next.Issue(d.creds.Name, identity.PublicKey(d.creds.Key()), now)
		creds, err6 := identity.NewCredentials(old, oldCert.Raw, key, time.Now)
		roster, err7 := datadir.LoadRoster(t.TempDir(), 2, d.cluster.all())
		if err := errors.Join(err1, err2, err3, err4, err5, err6, err7); err != nil {
			t.Fatal(err)
		}
		link := func() (ours, theirs net.Conn) {
			a, b := net.Pipe()
			t.Cleanup(func() { a.Close() })
			accepted := make(chan net.Conn)
			go func() { nc, _ := d.creds.Secure(t.Context(), b, 0); accepted <- nc }()
			ours, _ = creds.Secure(t.Context(), a, 1)
			return ours, <-accepted
		}
		ours, theirs := link()
		if peer == "has another link" {
			_, theirs = link()
		}
		serving := *d.admission
		serving.binding = func(ids.NodeID) []byte { _, binding := identity.PeerOf(theirs); return binding }
		d.serving.Store(&serving)
		network := &oneLink{conn: ours}
		m := &Manager{creds: creds, admission: d.admission, roster: roster, fab: network}
		m.log = slog.New(slog.DiscardHandler)
		k := newKeyHost(m, datadir.KeyState{Ring: new(identity.Ring)})
		if !k.CheckLinks(t.Context()) {
			t.Fatal("the link fails before the rotation")
		}

		creds.Replace(next, key, newCert)
		if peer != "has only the old keys" {
			d.creds.Replace(next, d.creds.Key(), peerCert)
		} else if k.CheckLinks(t.Context()) || network.conn == nil {
			t.Fatal("a peer that is late passes, or gets no time")
		} else {
			k.checked[1].failing = now.Add(-confirmGrace)
		}
		want := peer == "confirms"
		if clean := k.CheckLinks(t.Context()); clean != want || (network.conn != nil) != want {
			t.Errorf("the peer %s: clean %v, open %v", peer, clean, network.conn != nil)
		}
	}
}
