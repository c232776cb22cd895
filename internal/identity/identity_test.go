package identity

import (
	"context"
	"crypto/ed25519"
	"crypto/tls"
	"crypto/x509"
	"net"
	"strings"
	"testing"
	"time"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/ids"
)

// noon is the fixed current time of the tests.
var noon = time.Date(2026, 11, 22, 12, 0, 0, 0, time.UTC)

func at(t time.Time) func() time.Time { return func() time.Time { return t } }

func must[T any](t testing.TB) func(T, error) T {
	return func(v T, err error) T {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
		return v
	}
}

func newAuthority(t testing.TB, cluster string) *Authority {
	return must[*Authority](t)(NewAuthority(cluster))
}

// node returns credentials with a new key and a certificate issued at the given time.
func node(t testing.TB, a *Authority, name Name, issued time.Time) *Credentials {
	t.Helper()
	key := must[ed25519.PrivateKey](t)(NewKey())
	cert := must[*x509.Certificate](t)(a.Issue(name, key.Public().(ed25519.PublicKey), issued))
	return must[*Credentials](t)(NewCredentials(a, cert.Raw, key, at(noon)))
}

// link runs a handshake over loopback and returns the errors of both ends. The dialer expects to
// reach peer.
func link(t *testing.T, dialer, accepter *Credentials, peer ids.NodeID) (dialed, accepted error) {
	t.Helper()
	near, far := pair(t)
	done := make(chan error, 1)
	go func() {
		nc, err := accepter.Secure(t.Context(), far, 0)
		if err == nil {
			var id ids.NodeID
			if id, err = accepter.Identify(nc); err == nil && id != dialer.Name.Node {
				t.Errorf("identified as node %d, want %d", id, dialer.Name.Node)
			}
			_, _ = nc.Write([]byte("x"))
		} else {
			_ = far.Close()
		}
		done <- err
	}()
	nc, err := dialer.Secure(t.Context(), near, peer)
	if err == nil {
		_, err = nc.Read(make([]byte, 1)) // a TLS 1.3 client sees a rejection only when it reads
	} else {
		_ = near.Close()
	}
	return err, <-done
}

func pair(t *testing.T) (near, far net.Conn) {
	t.Helper()
	l := must[net.Listener](t)(net.Listen("tcp", "127.0.0.1:0"))
	defer l.Close()
	near = must[net.Conn](t)(net.Dial("tcp", l.Addr().String()))
	far = must[net.Conn](t)(l.Accept())
	t.Cleanup(func() { _, _ = near.Close(), far.Close() })
	return near, far
}

// ID1: only a valid node certificate establishes a link, and each rejection states its reason.
func TestLinks(t *testing.T) {
	ours, others := newAuthority(t, "photos"), newAuthority(t, "photos")
	name := func(n ids.NodeID) Name { return Name{"photos", n, noon.Unix()} }
	one := node(t, ours, name(1), noon)
	foreign := node(t, others, name(2), noon)
	old := node(t, &Authority{ours.Cert, ours.Key}, name(2), noon.Add(-2*nodeCertLifetime))
	old.authority = must[*Authority](t)(ParseAuthority(ours.Cert.Raw, nil)) // prevents renewal
	early := node(t, ours, name(2), noon.Add(2*nodeCertLifetime))           // its clock is ahead
	otherCluster := node(t, ours, Name{"music", 2, noon.Unix()}, noon)
	stolen := node(t, ours, name(2), noon)
	ca := &Credentials{authority: ours, Name: name(2), key: ours.Key, Clock: at(noon), cert: ours.Cert}
	stolen.key = one.key // node 2's certificate with the wrong key
	for what, c := range map[string]struct {
		two  *Credentials
		want string
	}{
		"right": {node(t, ours, name(2), noon), ""},
		"foreign": {foreign,
			`the certificate of node 2 of cluster "photos" was not signed by this cluster, ` +
				ours.Fingerprint().Short()},
		"expired": {old,
			`the certificate of node 2 of cluster "photos" expired at 2025-11-22T12:00:00Z (now 2026-11-22T12:00:00Z)`},
		"early":          {early, ""},
		"other cluster":  {otherCluster, `node 2 belongs to cluster "music", not to "photos"`},
		"stolen":         {stolen, "tls: "},
		"CA certificate": {ca, "not a node certificate"},
	} {
		for _, dials := range []bool{true, false} {
			a, b, peer := one, c.two, ids.NodeID(2)
			if dials {
				a, b, peer = c.two, one, 1
			}
			dialed, accepted := link(t, a, b, peer)
			got := dialed // the error seen by node 1
			if dials {
				got = accepted
			}
			switch {
			case c.want == "" && (dialed != nil || accepted != nil):
				t.Errorf("%s, dialling %v: %v, %v", what, dials, dialed, accepted)
			case c.want != "" && dials && got != nil &&
				strings.HasPrefix(got.Error(), "remote error: tls: bad certificate"):
				// Node 2 rejected the certificate of node 1 first.
			case c.want != "" && (got == nil || !strings.Contains(got.Error(), c.want)):
				t.Errorf("ID1: %s, dialling %v: %v, want %q", what, dials, got, c.want)
			case c.want != "" && dialed == nil:
				t.Errorf("ID1: %s, dialling %v: the dialer was not rejected", what, dials)
			}
		}
	}
	err, _ := link(t, one, node(t, ours, name(3), noon), 2)
	if err == nil || !strings.Contains(err.Error(), "node 3 answers at the address of node 2") {
		t.Errorf("ID1: dialled node 2 and reached node 3: %v", err)
	}
}

// ID2: the Accept callback can reject the certificate of a replaced node.
func TestAccept(t *testing.T) {
	a := newAuthority(t, "photos")
	one, two := node(t, a, Name{"photos", 1, 100}, noon), node(t, a, Name{"photos", 2, 100}, noon)
	one.Accept = func(n Name, _ ed25519.PublicKey) error {
		if n.AdmittedAt < 200 {
			return errs.New(errs.AccessDenied, "node %d was replaced", n.Node)
		}
		return nil
	}
	if _, err := link(t, two, one, 1); err == nil || !strings.Contains(err.Error(), "node 2 was replaced") {
		t.Errorf("ID2: %v", err)
	}
	if err, accepted := link(t, node(t, a, Name{"photos", 2, 200}, noon), one, 1); err != nil || accepted != nil {
		t.Errorf("ID2: replacement node was rejected: %v, %v", err, accepted)
	}
	// On a membership connection the handshake succeeds, and Identify returns the reason for the
	// rejection.
	near, far := pair(t)
	done := make(chan error, 1)
	go func() {
		nc, err := one.Secure(context.Background(), far, 0)
		if err == nil {
			_, err = one.Identify(nc)
		}
		done <- err
	}()
	_, err := two.DialMembership(t.Context(), near, 1)
	if identifyErr := <-done; err != nil || errs.KindOf(identifyErr) != errs.NotFound ||
		!strings.Contains(identifyErr.Error(), "node 2 was replaced") {
		t.Errorf("ID2: membership connection: dial error %v, Identify error %v", err, identifyErr)
	}
}

// A node that has the CA key renews its certificate and keeps its name.
func TestRenewal(t *testing.T) {
	a := newAuthority(t, "photos")
	c := node(t, a, Name{"photos", 3, 100}, noon)
	c.Clock = at(noon.Add(nodeCertLifetime/2 - time.Hour))
	if before := c.Certificate(); before != c.Certificate() || !before.NotAfter.Equal(noon.Add(nodeCertLifetime)) {
		t.Error("renewed too early")
	}
	for _, later := range []time.Duration{nodeCertLifetime * 3 / 4, 3 * nodeCertLifetime, 200 * nodeCertLifetime} {
		c.Clock = at(noon.Add(later))
		fresh := c.Certificate()
		if name, err := a.Verify(fresh, noon.Add(later)); err != nil || name != c.Name {
			t.Errorf("after %v: %v, %v", later, name, err)
		}
	}
	// The clock was ahead when the cluster was created.
	young, early := must[*Authority](t)(NewAuthority("photos")), noon.Add(-8*time.Hour)
	c = node(t, young, Name{"photos", 3, 100}, noon)
	c.Clock = at(early)
	if name, err := young.Verify(c.Certificate(), early); err != nil || name != c.Name {
		t.Errorf("after the clock was set back: %v, %v", name, err)
	}
	keyless := node(t, a, Name{"photos", 4, 100}, noon)
	keyless.authority = must[*Authority](t)(ParseAuthority(a.Cert.Raw, nil))
	keyless.Clock = at(noon.Add(nodeCertLifetime * 3 / 4))
	if got := keyless.Certificate(); !got.NotAfter.Equal(noon.Add(nodeCertLifetime)) {
		t.Error("renewed without the CA key")
	}
}

// A joiner accepts only a node of the token's cluster, and a join connection cannot serve as a
// link.
func TestDialJoin(t *testing.T) {
	a, b := newAuthority(t, "photos"), newAuthority(t, "photos")
	one := node(t, a, Name{"photos", 1, 100}, noon)
	for _, c := range []struct {
		want Fingerprint
		ok   bool
	}{{a.Fingerprint(), true}, {b.Fingerprint(), false}} {
		near, far := pair(t)
		done := make(chan error, 1)
		go func() {
			nc, err := one.Secure(context.Background(), far, 0)
			if err == nil && !IsJoinConn(nc) {
				t.Error("not recognized as a join connection")
			}
			if err == nil {
				if _, err := one.Identify(nc); err == nil {
					t.Error("ID1: Identify accepted a joiner as a node")
				}
			}
			done <- err
		}()
		_, err := DialJoin(t.Context(), near, c.want, at(noon))
		if (err == nil) != c.ok ||
			!c.ok && !strings.Contains(err.Error(), "does not belong to the cluster of the token") {
			t.Errorf("want success %v, got error %v", c.ok, err)
		}
		_ = near.Close()
		<-done
	}
	// An impostor can append the real CA certificate to a forged node certificate.
	fake := node(t, b, Name{"photos", 1, 100}, noon)
	s := tls.ConnectionState{NegotiatedProtocol: joinProtocol, PeerCertificates: []*x509.Certificate{fake.cert, a.Cert}}
	if _, err := checkPinned(s, joinProtocol, a.Fingerprint(), noon); err == nil {
		t.Error("ID1: forged chain was accepted")
	}
}

// ID1: a membership connection is authenticated like a link.
func TestDialMembership(t *testing.T) {
	a := newAuthority(t, "photos")
	one := node(t, a, Name{"photos", 1, 100}, noon)
	for _, c := range []struct {
		client *Credentials
		ok     bool
	}{
		{node(t, a, Name{"photos", 2, 100}, noon), true},
		{node(t, newAuthority(t, "photos"), Name{"photos", 2, 100}, noon), false},
	} {
		near, far := pair(t)
		done := make(chan error, 1)
		go func() {
			nc, err := one.Secure(context.Background(), far, 0)
			if err == nil {
				if id, err := one.Identify(nc); err != nil || id != 2 || !IsMembershipConn(nc) || IsJoinConn(nc) {
					t.Errorf("ID1: node %d, %v", id, err)
				}
			}
			done <- err
		}()
		_, err := c.client.DialMembership(t.Context(), near, 1)
		_ = near.Close()
		if accepted := <-done; (err == nil && accepted == nil) != c.ok {
			t.Errorf("ID1: %v: %v, %v", c.ok, err, accepted)
		}
	}
}

func TestPEMRoundTrip(t *testing.T) {
	a := newAuthority(t, "photos")
	der := must[[]byte](t)(DecodeCertificate(EncodeCertificate(a.Cert.Raw)))
	key := must[ed25519.PrivateKey](t)(DecodeKey(must[[]byte](t)(EncodeKey(a.Key))))
	decoded := must[*Authority](t)(ParseAuthority(der, key))
	if decoded.Fingerprint() != a.Fingerprint() || !decoded.Key.Equal(a.Key) {
		t.Error("authority changed in the round trip")
	}
	if _, err := ParseAuthority(der, must[ed25519.PrivateKey](t)(NewKey())); errs.KindOf(err) != errs.Corrupt {
		t.Errorf("with another key: %v", err)
	}
	nodeCert := node(t, a, Name{"photos", 1, 1}, noon).cert
	if _, err := ParseAuthority(nodeCert.Raw, nil); errs.KindOf(err) != errs.Corrupt {
		t.Errorf("node certificate as CA: %v", err)
	}
	pub := key.Public().(ed25519.PublicKey)
	if _, err := decoded.Issue(Name{"a b", 1, 1}, pub, noon); errs.KindOf(err) != errs.Invalid {
		t.Errorf("invalid cluster name: %v", err)
	}
}

// ID5: arbitrary bytes are either rejected or parsed as a certificate with a valid name.
func FuzzCertificate(f *testing.F) {
	a := newAuthority(f, "photos")
	f.Add(node(f, a, Name{"photos", 1, 1}, noon).cert.Raw)
	f.Add(a.Cert.Raw)
	f.Fuzz(func(t *testing.T, der []byte) {
		_, _ = ParseAuthority(der, nil)
		cert, err := x509.ParseCertificate(der)
		if err != nil {
			return
		}
		if name, err := NameOf(cert); err == nil && name.validate() != nil {
			t.Errorf("ID5: %+v was accepted", name)
		}
		_, _ = a.Verify(cert, noon)
	})
}
