package identity

import (
	"crypto/ed25519"
	"reflect"
	"strings"
	"testing"
	"time"

	"dfs/internal/leaf/dataformat"
	"dfs/internal/leaf/errs"
)

func sampleToken(t testing.TB, a *Authority) Token {
	return must[Token](t)(a.NewToken("photos", []string{"10.0.0.1:7940", "[::1]:7941"}, time.Hour, 3, noon))
}

func TestToken(t *testing.T) {
	a := newAuthority(t, "photos")
	want := sampleToken(t, a)
	text := want.Encode()
	if got, err := ParseToken(" " + text + "\n"); err != nil || !reflect.DeepEqual(got, want) {
		t.Errorf("ParseToken(%s) = %+v, %v", text, got, err)
	}
	for i := range text {
		broken := []byte(text)
		broken[i]++
		if broken[i] == 'z'+1 {
			broken[i] = 'a'
		}
		if _, err := ParseToken(string(broken)); errs.KindOf(err) != errs.Invalid {
			t.Errorf("ID5: changed at %d: %v", i, err)
		}
		if _, err := ParseToken(text[:i]); errs.KindOf(err) != errs.Invalid {
			t.Errorf("ID5: truncated at %d: %v", i, err)
		}
	}
}

// ID3, ID4: a token is valid until it expires, and only exactly as the CA signed it. Its ID, which
// nodes store, is not enough to forge it.
func TestTokenSignature(t *testing.T) {
	a := newAuthority(t, "photos")
	good := sampleToken(t, a)
	if err := a.CheckToken(good, "photos", noon.Add(time.Hour-1)); err != nil {
		t.Error(err)
	}
	if other := sampleToken(t, a); other.ID == good.ID {
		t.Error("two tokens have the same ID")
	}
	for what, c := range map[string]struct {
		change func(*Token)
		want   string
	}{
		"later expiry":    {func(t *Token) { t.Expires = t.Expires.Add(time.Hour) }, "invalid signature"},
		"another ID":      {func(t *Token) { t.ID[3]++ }, "invalid signature"},
		"another node":    {func(t *Token) { t.Replace = 0 }, "invalid signature"},
		"another address": {func(t *Token) { t.Addresses = t.Addresses[:1] }, "invalid signature"},
		"ID4: unsigned":   {func(t *Token) { clear(t.Signature[:]) }, "invalid signature"},
		"another cluster": {func(t *Token) { t.Cluster = "music" }, `the token is for cluster "music"`},
	} {
		forged := good
		c.change(&forged)
		err := a.CheckToken(forged, "photos", noon)
		if errs.KindOf(err) != errs.AccessDenied || !strings.Contains(err.Error(), c.want) {
			t.Errorf("ID3: %s: %v", what, err)
		}
	}
	err := a.CheckToken(good, "photos", noon.Add(time.Hour))
	if errs.KindOf(err) != errs.AccessDenied || !strings.Contains(err.Error(), "expired at 2026-11-22T13:00:00Z") {
		t.Errorf("expired: %v", err)
	}
	if err := newAuthority(t, "photos").CheckToken(good, "photos", noon); errs.KindOf(err) != errs.AccessDenied {
		t.Errorf("token from another CA: %v", err)
	}
	for _, d := range []time.Duration{0, -time.Hour, maxLifetime + 1} {
		if _, err := a.NewToken("photos", []string{"a:1"}, d, 0, noon); errs.KindOf(err) != errs.Invalid {
			t.Errorf("lifetime %v: %v", d, err)
		}
	}
	many := make([]string, 2*MaxAddresses)
	for i := range many {
		many[i] = strings.Repeat("a", 250) + ":7940"
	}
	long := must[Token](t)(a.NewToken("photos", many, time.Hour, 0, noon))
	if reply, err := ParseToken(long.Encode()); err != nil || len(reply.Addresses) != MaxAddresses {
		t.Errorf("the longest token: %v", err)
	}
	keyless := &Authority{Cert: a.Cert}
	_, err = keyless.NewToken("photos", []string{"a:1"}, time.Hour, 0, noon)
	if errs.KindOf(err) != errs.NotPermitted {
		t.Errorf("without the key: %v", err)
	}
}

func FuzzToken(f *testing.F) {
	f.Add(sampleToken(f, newAuthority(f, "photos")).Encode())
	f.Add(tokenPrefix)
	f.Fuzz(func(t *testing.T, text string) {
		tok, err := ParseToken(text)
		if err == nil && tok.Encode() != strings.TrimSpace(text) {
			t.Errorf("ID5: %q was re-encoded as %q", text, tok.Encode())
		}
	})
}

// Check accepts a join request and its reply, and detects tampering.
func TestJoin(t *testing.T) {
	a := newAuthority(t, "photos")
	priv := must[ed25519.PrivateKey](t)(NewKey())
	token := sampleToken(t, a)
	req := must[JoinRequest](t)(NewJoinRequest(token, priv, "10.0.0.4:7940"))
	s, pub, err := req.Check()
	if err != nil || !reflect.DeepEqual(s, token) || !pub.Equal(priv.Public()) || req.Address != "10.0.0.4:7940" {
		t.Fatalf("request %+v, %v", req, err)
	}
	cert, err := a.Issue(Name{"photos", 4, noon.Unix()}, pub, noon)
	if err != nil {
		t.Fatal(err)
	}
	reply := JoinReply{
		Cluster: "photos", Node: 4, Certificate: cert.Raw,
		Authority: a.Cert.Raw, AuthorityKey: must[[]byte](t)(EncodeAuthorityKey(a)),
		Nodes: []Peer{{1, "10.0.0.1:7940", false}, {4, "10.0.0.4:7940", true}}, Shards: 4, Replicas: 3,
		Format: dataformat.Current,
	}
	got, err := reply.Check(a.Fingerprint(), priv)
	if err != nil || !got.Key.Equal(a.Key) {
		t.Errorf("response %+v, %v", reply, err)
	}
	if _, err := reply.Check(newAuthority(t, "photos").Fingerprint(), priv); errs.KindOf(err) != errs.AccessDenied {
		t.Errorf("response from another cluster: %v", err)
	}
	if _, err := reply.Check(a.Fingerprint(), must[ed25519.PrivateKey](t)(NewKey())); err == nil {
		t.Error("response for another key was accepted")
	}
	reply.Node = 5
	if _, err := reply.Check(a.Fingerprint(), priv); errs.KindOf(err) != errs.Corrupt {
		t.Errorf("certificate for another node ID: %v", err)
	}
	req.CSR[len(req.CSR)-1] ^= 1
	if _, _, err := req.Check(); errs.KindOf(err) != errs.Invalid {
		t.Errorf("certificate request with a bad signature: %v", err)
	}
}

// ID5: Check parses or rejects any token and certificate request.
func FuzzRequest(f *testing.F) {
	token, key := sampleToken(f, newAuthority(f, "photos")), must[ed25519.PrivateKey](f)(NewKey())
	valid := must[JoinRequest](f)(NewJoinRequest(token, key, "h:1"))
	f.Add(valid.Token, valid.CSR)
	f.Fuzz(func(t *testing.T, token string, csr []byte) {
		_, _, _ = (&JoinRequest{Build: valid.Build, Token: token, CSR: csr}).Check()
	})
}

// ID5: Check parses or rejects any certificates and keys.
func FuzzReply(f *testing.F) {
	a, key := newAuthority(f, "photos"), must[ed25519.PrivateKey](f)(NewKey())
	f.Add(a.Cert.Raw, a.Cert.Raw, must[[]byte](f)(EncodeAuthorityKey(a)))
	f.Fuzz(func(t *testing.T, certificate, authority, authorityKey []byte) {
		reply := JoinReply{Certificate: certificate, Authority: authority, AuthorityKey: authorityKey}
		_, _ = reply.Check(a.Fingerprint(), key)
	})
}
