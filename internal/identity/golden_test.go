package identity

import (
	"testing"
	"time"

	"dfs/tests/golden"
)

func TestGoldenTokens(t *testing.T) {
	client := Token{
		Client: true, Authority: Fingerprint{1}, ID: [16]byte{2}, Expires: time.Unix(3, 0), Cluster: "photos",
		Addresses: []string{"a:1", "b:2"},
	}
	node := client
	node.Client = false
	node.Replace = 4
	node.Signature[0] = 5
	tokens := []Token{client, node}
	golden.Check(t, "identity-tokens", tokens, func(t Token) []byte { return []byte(t.Encode()) },
		func(b []byte) (Token, error) { return ParseToken(string(b)) })

	// The registry stores the digests, and all nodes check the signatures.
	golden.Check(t, "identity-token-digests", tokens,
		func(t Token) []byte { return t.appendBody([]byte(t.Digest() + signingPrefix)) }, nil)
}
