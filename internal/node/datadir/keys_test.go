package datadir

import (
	"errors"
	"os"
	"path/filepath"
	"testing"
	"time"

	"dfs/internal/identity"
)

// A node has either all old keys or all new ones, whichever file an installation fails at.
func TestInterruptedInstallOfKeys(t *testing.T) {
	for _, failing := range []string{ringName, authorityCrtName, authorityKeyName, nodeCrtName, nodeKeyName} {
		d, name := &Dir{Path: t.TempDir()}, identity.Name{Cluster: "c", Node: 1, AdmittedAt: 1}
		key, err1 := LoadNodeKey(d.Path)
		newKey, err2 := identity.NewKey()
		old, err3 := identity.NewAuthority("c")
		next, err4 := old.Successor()
		cert, err5 := old.Issue(name, identity.PublicKey(key), time.Now())
		newCert, err6 := next.Issue(name, identity.PublicKey(newKey), time.Now())
		obstacle := filepath.Join(d.Path, keysName, failing+".tmp")
		err := errors.Join(err1, err2, err3, err4, err5, err6,
			SaveAuthority(d.Path, old), SaveCertificate(d.Path, cert.Raw), os.Mkdir(obstacle, 0o700))
		if err != nil {
			t.Fatal(err)
		}
		if d.InstallKeys(KeyState{Ring: new(identity.Ring)}, next, newKey, newCert) == nil {
			t.Fatalf("%s: no error", failing)
		}
		want := newKey
		if failing == ringName {
			want = key
		}
		check := func(when string) {
			if c, err := LoadCredentials(d.Path, time.Now); err != nil || !c.Key().Equal(want) {
				t.Errorf("%s, %s: wrong keys, or %v", failing, when, err)
			}
		}
		check("before the start")
		err = os.Remove(obstacle)
		if _, loaded := d.LoadKeyState(); errors.Join(err, loaded) != nil {
			t.Fatal(err, loaded)
		}
		_ = os.Remove(filepath.Join(d.Path, keysName, ringName))
		check("from the files alone")
	}
}
