package clientlink

import (
	"bytes"
	"testing"

	"dfs/internal/identity"
	"dfs/internal/rpc"
)

func TestFingerprintIsNeitherPaddedNorCut(t *testing.T) {
	want := identity.Fingerprint{1, 2, 3}
	got, err := rpc.Unmarshal[identity.Fingerprint](rpc.Marshal(want))
	if err != nil || got != want {
		t.Errorf("got %v, %v; want %v", got, err, want)
	}
	for _, b := range [][]byte{want[:3], bytes.Repeat(want[:], 2)} {
		if _, err := rpc.Unmarshal[identity.Fingerprint](rpc.Marshal(b)); err == nil {
			t.Errorf("%d bytes are accepted as a fingerprint", len(b))
		}
	}
}
