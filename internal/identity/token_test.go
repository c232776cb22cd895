package identity

import (
	"bytes"
	"crypto/ed25519"
	"encoding/binary"
	"reflect"
	"strings"
	"testing"
	"time"

	"dfs/internal/leaf/errs"
	"dfs/internal/leaf/hint"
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
	if decoded, err := ParseToken(long.Encode()); err != nil || len(decoded.Addresses) != MaxAddresses {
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

// Join requests and responses survive a round trip, and Check detects tampering.
func TestJoin(t *testing.T) {
	a := newAuthority(t, "photos")
	priv := must[ed25519.PrivateKey](t)(NewKey())
	token := sampleToken(t, a)
	var wire bytes.Buffer
	if err := WriteMessage(&wire, must[JoinRequest](t)(NewJoinRequest(token, priv, "10.0.0.4:7940"))); err != nil {
		t.Fatal(err)
	}
	req := must[JoinRequest](t)(ReadJoinRequest(&wire))
	s, pub, err := req.Check()
	if err != nil || !reflect.DeepEqual(s, token) || !pub.Equal(priv.Public()) || req.Address != "10.0.0.4:7940" {
		t.Fatalf("request %+v, %v", req, err)
	}
	cert, err := a.Issue(Name{"photos", 4, noon.Unix()}, pub, noon)
	if err != nil {
		t.Fatal(err)
	}
	resp := Response{
		Format: Format, Cluster: "photos", Node: 4, Certificate: cert.Raw,
		Authority: a.Cert.Raw, AuthorityKey: must[[]byte](t)(EncodeAuthorityKey(a)),
		Nodes: []Peer{{1, "10.0.0.1:7940", false}, {4, "10.0.0.4:7940", true}}, Shards: 4, Replicas: 3,
	}
	if err := WriteMessage(&wire, resp); err != nil {
		t.Fatal(err)
	}
	decoded := must[Response](t)(ReadResponse(&wire))
	got, err := decoded.Check(a.Fingerprint(), priv)
	if err != nil || !reflect.DeepEqual(decoded, resp) || !got.Key.Equal(a.Key) {
		t.Errorf("response %+v, %v", decoded, err)
	}
	if _, err := decoded.Check(newAuthority(t, "photos").Fingerprint(), priv); errs.KindOf(err) != errs.AccessDenied {
		t.Errorf("response from another cluster: %v", err)
	}
	if _, err := decoded.Check(a.Fingerprint(), must[ed25519.PrivateKey](t)(NewKey())); err == nil {
		t.Error("response for another key was accepted")
	}
	decoded.Node = 5
	if _, err := decoded.Check(a.Fingerprint(), priv); errs.KindOf(err) != errs.Corrupt {
		t.Errorf("certificate for another node ID: %v", err)
	}
	failure := ErrorResponse(hint.Add(errs.New(errs.AccessDenied, "the token expired"), "dfs token create"))
	err = failure.Err()
	if errs.KindOf(err) != errs.AccessDenied || err.Error() != "the token expired" ||
		hint.Of(err) != "dfs token create" {
		t.Errorf("failure %v", err)
	}
	req.CSR[len(req.CSR)-1] ^= 1
	if _, _, err := req.Check(); errs.KindOf(err) != errs.Invalid {
		t.Errorf("certificate request with a bad signature: %v", err)
	}
}

// ID5: oversized, truncated and malformed messages are rejected.
func TestMessageLimits(t *testing.T) {
	for _, c := range []struct {
		b    []byte
		want errs.Kind
	}{
		{nil, errs.Unavailable},
		{binary.LittleEndian.AppendUint32(nil, maxRequest+1), errs.TooLarge},
		{append(binary.LittleEndian.AppendUint32(nil, maxRequest), "{}"...), errs.Unavailable},
		{append(binary.LittleEndian.AppendUint32(nil, 4), "{}{}"...), errs.Invalid},
		{append(binary.LittleEndian.AppendUint32(nil, 3), "{}]"...), errs.Invalid},
		{append(binary.LittleEndian.AppendUint32(nil, 9), `{"no": 1}`...), errs.Invalid},
	} {
		if _, err := ReadJoinRequest(bytes.NewReader(c.b)); errs.KindOf(err) != c.want {
			t.Errorf("ID5: %q: %v, want %v", c.b, err, c.want)
		}
	}
}

// A request in another format gets the version hint, even if it has unknown fields.
func TestOtherVersion(t *testing.T) {
	for _, text := range []string{`{"format": 3}`, `{"format": 3, "mood": "good"}`} {
		msg := append(binary.LittleEndian.AppendUint32(nil, uint32(len(text))), text...)
		req, err := ReadJoinRequest(bytes.NewReader(msg))
		if err == nil {
			_, _, err = req.Check()
		}
		if hint.Of(err) != versionHint {
			t.Errorf("%s: %v, hint %q", text, err, hint.Of(err))
		}
	}
}

func FuzzRequest(f *testing.F) {
	var b bytes.Buffer
	token, key := sampleToken(f, newAuthority(f, "photos")), must[ed25519.PrivateKey](f)(NewKey())
	_ = WriteMessage(&b, must[JoinRequest](f)(NewJoinRequest(token, key, "h:1")))
	f.Add(b.Bytes())
	f.Fuzz(func(t *testing.T, p []byte) {
		if req, err := ReadJoinRequest(bytes.NewReader(p)); err == nil {
			_, _, _ = req.Check()
		}
		if w, err := ReadMembershipRequest(bytes.NewReader(p)); err == nil {
			_ = w.Check()
		}
	})
}

func FuzzResponse(f *testing.F) {
	var b bytes.Buffer
	_ = WriteMessage(&b, ErrorResponse(errs.NotFound))
	f.Add(b.Bytes())
	priv := must[ed25519.PrivateKey](f)(NewKey())
	f.Fuzz(func(t *testing.T, p []byte) {
		if a, err := ReadResponse(bytes.NewReader(p)); err == nil && a.Err() == nil {
			_, _ = a.Check(Fingerprint{}, priv)
		}
	})
}
