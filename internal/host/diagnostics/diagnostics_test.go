package diagnostics

import (
	"bytes"
	"context"
	"encoding/base64"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"

	"dfs/internal/api/control"
	"dfs/internal/rpc"
)

// No part of a random secret survives, in any encoding and wherever a message quotes it.
func TestRedactRemovesSecrets(t *testing.T) {
	random := rand.NewChaCha8([32]byte{})
	for range 500 {
		key := make([]byte, 32)
		random.Read(key)
		for _, secret := range []string{
			hex.EncodeToString(key[:16]),
			base64.StdEncoding.EncodeToString(key[:30]), // S3
			"dfsc_" + base64.RawURLEncoding.EncodeToString(key),
		} {
			for _, message := range []string{"%s", "err=%q", `open /mnt/a-b/%s: no`, `"one\n%s\u003c"`, "KEY=%s,ro"} {
				got := string(Redact(fmt.Appendf(nil, message, secret)))
				if len(got) > len(message)+len(removed) || !strings.Contains(got, removed) {
					t.Fatalf("%q in %q became %q", secret, message, got)
				}
			}
		}
	}
}

func TestRedact(t *testing.T) {
	for text, want := range map[string]string{
		"dfs/internal/node.(*instance).serve(0xc000123, {0x6b6579, 0x20?})\n\tnode/serve.go:99 +0x1f": "" +
			"dfs/internal/node.(*instance).serve([removed], {[removed], [removed]?})\n\tnode/serve.go:99 +0x1f",
		`time=2027-01-03T10:05:25.123Z path=/var/lib/dfs-client/mnt-dfs/groups/1/segments peer=10.0.0.1:7940`: "",
		`{"all": 18446744073709551615, "at": 1798259304513193065}`:                                            "",
	} {
		if want == "" {
			want = text
		}
		if got := string(Redact([]byte(text))); got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}

func FuzzRedactKeepsJSON(f *testing.F) {
	f.Add("\n" + strings.Repeat("A", 50) + "<" + strings.Repeat("A", 50) + `\` + strings.Repeat("A", 50))
	f.Fuzz(func(t *testing.T, text string) {
		encoded, _ := json.Marshal(text)
		if got := Redact(encoded); !json.Valid(got) {
			t.Errorf("%s became %s", encoded, got)
		}
	})
}

// Both logs keep their latest lines, whole, and within the limit.
func TestLogsAreBounded(t *testing.T) {
	var recent Log
	var all bytes.Buffer
	log := recent.Tee(slog.New(slog.NewTextHandler(&all, nil)))
	for i := range 3000 {
		log.Info(strings.Repeat("long ", 200), "number", i)
	}
	data := t.TempDir()
	if err := os.WriteFile(filepath.Join(data, control.ClientLogName), all.Bytes(), 0o600); err != nil {
		t.Fatal(err)
	}
	stored, err := storedLog(t.Context(), data)
	if err != nil {
		t.Fatal(err)
	}
	for _, text := range [][]byte{recent.text(), stored} {
		whole := bytes.HasPrefix(text, []byte("time=")) && bytes.HasSuffix(text, []byte("number=2999\n"))
		if !whole || len(text) > maxLog || len(text) < maxLog/3 {
			t.Errorf("got %d bytes: %.40q ... %q", len(text), text, text[max(0, len(text)-40):])
		}
	}
}

// A source that hangs, fails or is too large costs only its own file.
func TestCollectSaysWhatIsMissing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		hanging := make(chan struct{})
		defer close(hanging)
		token := strings.Repeat("Token", 10)
		d := collect(t.Context(), map[string]source{
			"good.txt":   func(context.Context) ([]byte, error) { return []byte("has " + token), nil },
			"huge.pprof": func(context.Context) ([]byte, error) { return make([]byte, control.MaxResponse), nil },
			"fails.txt":  func(context.Context) ([]byte, error) { return nil, errors.New("no " + token) },
			"hangs.txt": func(context.Context) ([]byte, error) {
				<-hanging
				return nil, nil
			},
		}, Patience)
		if len(d.Files) != 1 || string(d.Files["good.txt"]) != "has [removed]" {
			t.Errorf("got the files %.40q", d.Files)
		}
		if len(d.Missing) != 3 || d.Missing["fails.txt"] != "no [removed]" {
			t.Errorf("missing: %q", d.Missing)
		}
		if err := rpc.CheckSize(rpc.Reply(d, nil), control.MaxResponse); err != nil {
			t.Error(err)
		}
	})
}
