package node

import (
	"bytes"
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"testing"

	"dfs/internal/errs"
	"dfs/internal/hint"
)

// eachTruncation calls check with the file cut at every length before the end of the last
// occurrence of upTo, and with the file removed. Then it restores the file.
func eachTruncation(t *testing.T, path, upTo string, check func(content []byte)) {
	t.Helper()
	must := func(err error) {
		if err != nil {
			t.Fatal(err)
		}
	}
	text, err := os.ReadFile(path)
	must(err)
	for n := bytes.LastIndex(text, []byte(upTo)) + len(upTo) - 1; n >= 0; n-- {
		must(os.Truncate(path, int64(n)))
		check(text[:n])
	}
	must(os.Remove(path))
	check(nil)
	must(os.WriteFile(path, text, 0o600))
}

// The error names the damaged file, and suggests replacing the node only if there are others.
func TestDamagedIdentityAndKeys(t *testing.T) {
	c := newMovingCluster(t, 1)
	check := func(suggestion string) {
		for name, upTo := range map[string]string{identityName: "'", filepath.Join(keysName, nodeCrtName): "-----BEGIN"} {
			eachTruncation(t, filepath.Join(c.config[1].Data, name), upTo, func(content []byte) {
				err := Run(t.Context(), *c.config[1], Options{Ready: func(Config) { t.Fatalf("serves with %q", content) }})
				if errs.KindOf(err) != errs.Corrupt || !strings.Contains(err.Error(), filepath.Base(name)) ||
					!strings.Contains(hint.Of(err), suggestion) {
					t.Fatalf("%s is %q: got %v, suggestion %q", name, content, err, hint.Of(err))
				}
			})
		}
	}
	c.stop(1)
	check("the only copy")
	c.start(1)
	c.awaitSettled()
	c.start(c.join())
	c.awaitSettled()
	c.stop(1, 2)
	check("dfs node replace 1")
}

// The suggestion for a damaged configuration contains one that works.
func TestDamagedConfig(t *testing.T) {
	made, err := Join(t.Context(), newDoorman(t, "photos").token(t, 0), joiner(t))
	if err != nil {
		t.Fatal(err)
	}
	data := made.Config.Data
	eachTruncation(t, filepath.Join(data, ConfigName), made.Config.Listen+"'", func(content []byte) {
		_, err := LoadConfig("", data, func(c *Config) error { c.Data = data; return nil })
		_, settings, _ := strings.Cut(hint.Of(err), "\n")
		suggested, _ := ParseConfig([]byte(settings))
		if err == nil || !strings.Contains(err.Error(), ConfigName) || !reflect.DeepEqual(suggested, forFile(made.Config)) {
			t.Fatalf("%q: got %v, suggestion %q", content, err, hint.Of(err))
		}
	})
}
