package store_test

import (
	"errors"
	"os"
	"path/filepath"
	"testing"

	"dfs/internal/backup/store"
)

func TestMain(m *testing.M) {
	if os.Args[0] != store.HelperName {
		os.Exit(m.Run())
	}
	if err := store.HelperMain(os.Args[1:], func() {}); err != nil {
		os.Exit(1)
	}
}

func TestIsolated(t *testing.T) {
	empty := func(t *testing.T) store.Store {
		s, err := store.OpenIsolated(store.Location{Target: filepath.Join(t.TempDir(), "backup")})
		check(t, err)
		wantNoStore(t, s)
		check(t, s.Prepare(t.Context()))
		return s
	}
	conform(t, empty)

	s := empty(t)
	marked := s.Require(store.Marker{Names: []string{"marker"}, Contents: []byte("marker")})
	if err := marked.Create(t.Context(), "x", nil, nil); !errors.Is(err, store.ErrNoMarker) {
		t.Errorf("Create without the marker: %v", err)
	}
	create(t, s, "marker")
	check(t, store.LoseHelper())
	create(t, marked, "x")
	wantObjects(t, s, "", "marker", "x")
}
