package identity

import (
	"crypto/ed25519"
	"crypto/tls"
	"net"
	"reflect"
	"testing"
	"time"

	"dfs/internal/leaf/errs"
)

// ID6: a node learns a client's key, but does not identify the client as a node.
func TestClientConnection(t *testing.T) {
	a := newAuthority(t, "photos")
	server, key := node(t, a, Name{"photos", 2, noon.Unix()}, noon), must[ed25519.PrivateKey](t)(NewKey())
	near, far := pair(t)
	dialed := make(chan struct{})
	go func() {
		defer close(dialed)
		if _, id, err := DialClient(t.Context(), near, a.Fingerprint(), key, at(noon)); err != nil || id != 2 {
			t.Errorf("reached node %d, %v; want node 2", id, err)
		}
	}()
	nc := must[net.Conn](t)(server.Secure(t.Context(), far, 0))
	<-dialed // the end of the test would cancel it
	if !ClientKey(nc).Equal(key.Public()) {
		t.Error("the node did not learn the client's key")
	}
	if id, err := server.Identify(nc); err == nil {
		t.Errorf("the client was identified as node %d", id)
	}

	near, far = pair(t)
	go server.Secure(t.Context(), far, 0)
	_, _, err := DialClient(t.Context(), near, Fingerprint{1}, key, at(noon))
	if errs.KindOf(err) != errs.AccessDenied {
		t.Errorf("dialing a node of another cluster: %v", err)
	}
}

// ID6: a client's certificate is rejected on links and membership connections.
func TestClientCertificateIsNoNodeCertificate(t *testing.T) {
	server := node(t, newAuthority(t, "photos"), Name{"photos", 1, noon.Unix()}, noon)
	cert := must[tls.Certificate](t)(clientCertificate(must[ed25519.PrivateKey](t)(NewKey())))
	for _, protocol := range []string{linkProtocol, membershipProtocol} {
		near, far := pair(t)
		go tls.Client(near, &tls.Config{
			InsecureSkipVerify: true, NextProtos: []string{protocol}, Certificates: []tls.Certificate{cert},
		}).Handshake()
		if _, err := server.Secure(t.Context(), far, 0); errs.KindOf(err) != errs.AccessDenied {
			t.Errorf("%s: %v", protocol, err)
		}
	}
}

// ID6: a client token admits no node, and a relabelled token has another digest.
func TestClientToken(t *testing.T) {
	a := newAuthority(t, "photos")
	token := must[Token](t)(NewClientToken(a.Fingerprint(), "photos", []string{"a:1"}, time.Hour, noon))
	if parsed, err := ParseToken(token.Encode()); err != nil || !reflect.DeepEqual(parsed, token) {
		t.Errorf("parsed %+v, %v; want %+v", parsed, err, token)
	}
	relabelled := token
	relabelled.Client = false
	if a.CheckToken(token, "photos", noon) == nil || a.CheckToken(relabelled, "photos", noon) == nil {
		t.Error("a client token admits a node")
	}
	if token.Digest() == relabelled.Digest() {
		t.Error("the digest does not depend on the kind of token")
	}
}
