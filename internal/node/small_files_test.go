package node

import (
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"testing"
	"time"

	"dfs/internal/identity"
	"dfs/internal/leaf/hint"
	"dfs/internal/linux/clock"
	"dfs/internal/node/datadir"
	"dfs/internal/node/membership"
	"dfs/tests/testenv"
	"dfs/views"
)

// Whichever byte of a small file has a flipped bit, the node reads what it wrote, or what is safe to
// assume, or fails with an error that names the file and says what to do.
func TestFlipsInSmallFiles(t *testing.T) {
	t.Parallel()
	made, err := membership.Init(Config{Data: t.TempDir(), Listen: testenv.FreeAddress(t)})
	must(t, err)
	d, err := datadir.Open(made.Config.WithDefaults())
	must(t, err)
	defer d.Close()
	floor, _, err := d.OpenFloor()
	must(t, err)
	roster, err := d.LoadRoster()
	must(t, err)
	disks, err := d.OpenDisks(t.Context(), slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	g := disks.GroupDir(1)
	must(t, errors.Join(
		floor.Save(12345), floor.Close(),
		d.SaveClock(clock.State{Last: 7, Doubtful: []clock.Period{{From: 1, Until: 2}}}),
		roster.Accept(identity.Name{Cluster: made.Config.Cluster, Node: 2, AdmittedAt: 5}),
		g.Adopt(5, func(s views.PersistentState) views.PersistentState { return s }),
		g.SetRewind(5, 9),
	))
	keys := func() (any, error) {
		c, err := datadir.LoadCredentials(d.Path, time.Now)
		if err != nil {
			return nil, err
		}
		return []any{c.Name, c.Authority().Cert.Raw, c.Authority().Key}, nil
	}
	state := func() (any, error) { return g.State() }
	for name, read := range map[string]func() (any, error){
		"identity": func() (any, error) { return datadir.ReadIdentity(d.Path) },
		"floor": func() (any, error) {
			f, at, err := d.OpenFloor()
			return at, errors.Join(err, f.Close())
		},
		"node.state": func() (any, error) {
			r, err := datadir.LoadRoster(d.Path, 1, nil)
			if err != nil {
				return nil, err
			}
			return r.Knows(2), nil
		},
		"keys/authority.crt": keys, "keys/authority.key": keys, "keys/node.crt": keys, "keys/node.key": keys,
		"groups/1/replica.state": state,
	} {
		path := filepath.Join(d.Path, name)
		intact := readFile(t, path)
		want, err := read()
		must(t, err)
		f, err := os.OpenFile(path, os.O_WRONLY, 0)
		must(t, err)
		named := filepath.Join(d.Path, strings.Split(name, "/")[0])
		for at, b := range intact {
			_, err := f.WriteAt([]byte{b ^ 1}, int64(at)) // the lowest bit keeps most text valid
			must(t, err)
			if got, err := read(); err == nil && !reflect.DeepEqual(got, want) ||
				err != nil && (!strings.Contains(err.Error(), named) || !strings.Contains(hint.Of(err), "that ")) {
				t.Errorf("byte %d of %s: read %v, %v, hint %q", at, name, got, err, hint.Of(err))
				break
			}
			_, err = f.WriteAt([]byte{b}, int64(at))
			must(t, err)
		}
		must(t, errors.Join(f.Close(), os.WriteFile(path, intact, 0o600)))
	}
}

func readFile(t *testing.T, path string) []byte {
	b, err := os.ReadFile(path)
	must(t, err)
	return b
}

// removeNodeState makes a stopped node forget its roster and its clock.
func removeNodeState(data string) error {
	path := filepath.Join(data, "node.state")
	return errors.Join(os.Remove(path), os.Remove(path+".spare"))
}
